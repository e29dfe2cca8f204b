"""A minimal client for tests of a broker's startup and shutdown."""

import socket

from kavka.protocol import codec, headers
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from kavka.protocol.messages.k19_create_topics import (
    CreatableTopic,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kavka.protocol.records.batch import Record, build_batch, iter_records, read_header
from kavka.protocol.schema import Message

TIMEOUT_SECONDS = 30.0


class Client:
    """A client that sends one request at a time."""

    def __init__(self, bootstrap: str) -> None:
        host, _, port = bootstrap.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout=TIMEOUT_SECONDS)
        self.file = self.socket.makefile("rb")

    def call(self, version: int, request: Message, response_class: type[Message]) -> Message:
        key = request.API_KEY
        self.socket.sendall(headers.encode_request(key, version, 7, "tester", request))
        size = int.from_bytes(self.file.read(4), "big")
        frame = self.file.read(size)
        assert len(frame) == size, "the broker closed the connection"
        correlation_id, at = headers.parse_response_header(key, version, frame)
        assert correlation_id == 7
        return codec.decode(response_class, frame, version, at)

    def create_topic(self, name: str) -> None:
        topic = CreatableTopic(name=name, num_partitions=1, replication_factor=1)
        request = CreateTopicsRequest(topics=[topic], timeout_ms=10_000)
        response = self.call(2, request, CreateTopicsResponse)
        assert [result.error_code for result in response.topics] == [0]

    def produce(self, topic: str, value: bytes) -> int:
        batch = build_batch([Record(0, 1_700_000_000_000, None, value, ())], base_offset=0)
        partition = PartitionProduceData(index=0, records=batch)
        data = TopicProduceData(name=topic, partition_data=[partition])
        request = ProduceRequest(acks=-1, timeout_ms=10_000, topic_data=[data])
        [result] = self.call(7, request, ProduceResponse).responses[0].partition_responses
        assert result.error_code == 0
        return result.base_offset

    def fetch(self, topic: str, offset: int) -> list[bytes]:
        partition = FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20)
        request = FetchRequest(
            max_wait_ms=0,
            min_bytes=0,
            max_bytes=1 << 20,
            topics=[FetchTopic(topic=topic, partitions=[partition])],
        )
        [result] = self.call(4, request, FetchResponse).responses[0].partitions
        assert result.error_code == 0
        values, data, at = [], bytes(result.records or b""), 0
        while at < len(data):
            header = read_header(data, at)
            values += [bytes(r.value) for r in iter_records(data, at, header, 1 << 20)]
            at += header.size
        return values

    def close(self) -> None:
        self.file.close()
        self.socket.close()
