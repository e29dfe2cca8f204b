"""The produce fast path gives the same responses and logs as the normal path."""

import random
from collections.abc import Iterator
from typing import Final

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.network.connection import Connection
from kavka.broker.requests import conversions
from kavka.protocol import headers
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
)
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.messages.k02_list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest
from kavka.protocol.messages.k20_delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from kavka.protocol.records.batch import Record, build_batch
from kavka.replication.controller import topic_admin
from tests.support.scale import scaled
from tests.support.wire import WireClient, produce_request

SEEDS: Final = scaled(30, default=12)
PARTITIONS: Final = 3
SETTINGS: Final = {"num.partitions": str(PARTITIONS), "max.connections.per.ip": "1000"}
TAKEN_LIMIT: Final = 64  # the most requests that are appended in one write
MAX_MESSAGE_BYTES: Final = 50_000
NOW: Final = 1_700_000_000_000


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker({**SETTINGS, "log.retention.ms": "-1"}) as broker:
        yield broker


def batch(count: int = 2, size: int = 50, **fields: int | bool) -> bytearray:
    records = (Record(n, NOW, b"k", bytes(size), ()) for n in range(count))
    return bytearray(build_batch(records, base_offset=0, **fields))  # type: ignore[arg-type]


def connect(broker: EmbeddedBroker) -> WireClient:
    return WireClient(int(broker.bootstrap.rpartition(":")[2]), client_id="fast")


def topic_ids(client: WireClient) -> dict[str, bytes]:
    topics = client.call(MetadataRequest(topics=None), MetadataResponse, 13).topics
    return {topic.name: topic.topic_id for topic in topics}


def with_id(request: ProduceRequest, topic_id: bytes) -> ProduceRequest:
    request.topic_data[0].topic_id = topic_id
    return request


class Script:
    """A random sequence of request frames for one topic."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self.version = self._random.choice([4, 5, 7, 8, 9, 12, 13, 13])
        self.acks = self._random.choice([1, 1, -1, 0])
        self._sequence: dict[tuple[int, int], int] = {}
        self._refused: set[tuple[int, int]] = set()
        self.frames: list[bytes] = []
        self.responses = 0

    def build(self, topic: str, topic_id: bytes) -> None:
        for number in range(self._random.randint(5, 150)):
            kind = self._random.choice(["plain"] * 12 + ["idempotent"] * 6 + ["invalid"])
            partition = self._random.randrange(PARTITIONS)
            acks = self.acks
            if kind == "plain":
                shape = self._random.randint(1, 4), self._random.choice([20, 900, 9000])
                records = batch(*shape, codec=number % 5 if self.version >= 7 else 0)
            elif kind == "idempotent":
                records = self._idempotent_batch(partition)
            elif acks == 0:
                continue  # with acks=0 an error closes the connection
            else:
                records, partition = self._invalid(partition)
                if not records:
                    self._list_end_offsets(topic, number)
                    continue
            if acks == 0 and kind != "plain":
                continue
            request = with_id(produce_request(topic, bytes(records), partition, acks), topic_id)
            self._add(request, self.version, number, 0 if acks == 0 else 1)
        self._list_end_offsets(topic, 1000)

    def _idempotent_batch(self, partition: int) -> bytearray:
        """Return an idempotent producer's next batch, a duplicate, or one after a gap.

        Some are too large, and the producer then sends a later one before it goes back.
        """
        producer = self._random.randint(100, 101)
        following = self._sequence.get((producer, partition), 0)
        sequence = following + self._random.choice([0] * 12 + [-2, -4, 2])
        is_large = self._random.random() < 0.1
        if (producer, partition) in self._refused:
            self._refused.remove((producer, partition))
            sequence = following + 2
        if is_large:
            self._refused.add((producer, partition))
        elif sequence == following:
            self._sequence[producer, partition] = following + 2
        fields = {"producer_id": producer, "producer_epoch": 0, "base_sequence": max(sequence, 0)}
        return batch(2, MAX_MESSAGE_BYTES if is_large else 50, **fields)

    def _invalid(self, partition: int) -> tuple[bytearray, int]:
        records = batch()
        match self._random.randrange(5):
            case 0:
                records[-1] ^= 1  # the checksum is wrong
            case 1:
                records = batch(
                    producer_id=7, producer_epoch=0, base_sequence=0, transactional=True
                )
            case 2:
                partition = PARTITIONS + 5
            case 3:
                records = batch(1, 11_000_000)  # more than message.max.bytes
            case _:
                records = bytearray()
        return records, partition

    def _list_end_offsets(self, topic: str, number: int) -> None:
        partitions = [
            ListOffsetsPartition(partition_index=n, timestamp=-1) for n in range(PARTITIONS)
        ]
        request = ListOffsetsRequest(topics=[ListOffsetsTopic(name=topic, partitions=partitions)])
        self._add(request, 1, number, 1)

    def _add(
        self,
        request: ProduceRequest | ListOffsetsRequest,
        version: int,
        number: int,
        responses: int,
    ) -> None:
        key = request.API_KEY
        assert key is not None
        self.frames.append(headers.encode_request(key, version, number, "fast", request))
        self.responses += responses

    def play(self, client: WireClient, together: bool) -> list[bytes]:
        """Send the requests, pipelined or one at a time, and return the responses."""
        if together:
            client.socket.sendall(b"".join(self.frames))
            return [client.receive_frame() for _ in range(self.responses)]
        responses = []
        for frame in self.frames:
            client.socket.sendall(frame)
            if self.acks != 0 or frame is self.frames[-1]:
                responses.append(client.receive_frame())
        return responses


def log_of(client: WireClient, topic: str) -> list[bytes]:
    responses: list[FetchResponse] = [
        client.fetch(topic, 0, partition=index) for index in range(PARTITIONS)
    ]
    return [bytes(response.responses[0].partitions[0].records or b"") for response in responses]


def test_pipelined_requests_get_the_same_result_on_both_paths(
    broker: EmbeddedBroker, runs: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    with connect(broker) as client:
        names = (f"{how}{n:04}" for how in ("together", "onebyone") for n in range(SEEDS))
        limit = str(MAX_MESSAGE_BYTES)
        client.create_topics(*names, partitions=PARTITIONS, max_message_bytes=limit)
        ids = topic_ids(client)
    for seed in range(SEEDS):
        fast_id, normal_id = ids[f"together{seed:04}"], ids[f"onebyone{seed:04}"]
        with connect(broker) as client:
            together = Script(seed)
            together.build(f"together{seed:04}", fast_id)
            responses = together.play(client, True)
            log = log_of(client, f"together{seed:04}")
        with monkeypatch.context() as patch, connect(broker) as client:
            patch.setattr(Connection, "allows_fast_path", False)
            patch.setattr(conversions, "INLINE_BYTES_MAX", 0)
            one_by_one = Script(seed)
            one_by_one.build(f"onebyone{seed:04}", normal_id)
            expected = one_by_one.play(client, False)
            expected_log = log_of(client, f"onebyone{seed:04}")
        expected = [
            response.replace(b"onebyone", b"together").replace(normal_id, fast_id)
            for response in expected
        ]
        assert responses == expected, f"seed {seed}, version {together.version}"
        assert log == expected_log, f"seed {seed}"
    assert sum(runs) > 17 * SEEDS
    assert sum(size > 1 for size in runs) > 1.7 * SEEDS


# The lengths are those around which a compact string's length field grows.
TOPICS: Final = ("a", "b", "c" * 126, "d" * 127, "e" * 249, "synced")
TOPIC_IDS: Final = {name: name[:15].encode().ljust(16, b"#") for name in TOPICS}
LAST_CORRELATION_ID: Final = 0x7F7F7F7F


def random_frames(rng: random.Random) -> list[bytes]:
    """Return similar Produce requests, some of which differ in one field or in one byte."""
    version, acks = rng.choice([*range(5, 14), 13, 13]), rng.choice([1, -1])
    transactional_id = rng.choice([None, None, "", "идент", "t" * 200])
    topics = rng.sample(TOPICS, 2)
    frames = []
    for number in range(12):
        topic = rng.choice(topics)
        records = bytes(batch(2, rng.choice([0, 20, 23, 24, 25, 900])))
        request = with_id(produce_request(topic, records, rng.randrange(2), acks), TOPIC_IDS[topic])
        request.transactional_id = transactional_id
        change = rng.randrange(16) if number > 3 else None
        if change == 0:
            request.topic_data[0].partition_data.append(PartitionProduceData(records=records))
        elif change == 1:
            request.topic_data[0].partition_data[0].records = rng.choice([None, b"", records * 2])
        elif change == 2:
            request.timeout_ms += 1
        frame = bytearray(headers.encode_request(0, version, number, "fast", request))
        if change == 3:
            frame += bytes(rng.randint(1, 3))
        elif change == 4 and version >= 9:
            at = len(frame) - rng.randint(1, 3)
            frame[at : at + 1] = b"\1\x09\0"  # an unknown tagged field
        elif change in (5, 6) and topic != "synced":  # where a shorter timeout would be a race
            in_headers = range(6, frame.find(records) + 61)  # from the version to the first record
            at = rng.choice(in_headers if change == 5 else [-3, -2, -1])
            frame[at] ^= 1 << rng.randrange(8)
        frame[:4] = (len(frame) - 4).to_bytes(4, "big")
        frames.append(bytes(frame))
    return frames


def exchange_random_frames(monkeypatch) -> tuple[list[list[bytes]], list[list[bytes]]]:
    """Return the responses on each of many connections, and the resulting logs."""
    last = headers.encode_request(18, 0, LAST_CORRELATION_ID, "fast", ApiVersionsRequest())
    rng, responses = random.Random(1), []
    ids = iter(TOPIC_IDS.values())
    monkeypatch.setattr(topic_admin, "new_topic_id", lambda _: next(ids))
    with EmbeddedBroker({**SETTINGS, "log.retention.ms": "-1"}) as broker, connect(broker) as admin:
        admin.create_topics(*TOPICS[:-1], partitions=PARTITIONS)
        admin.create_topics("synced", partitions=PARTITIONS, flush_messages="1")
        assert topic_ids(admin) == TOPIC_IDS
        for _ in range(200):
            frames = random_frames(rng)
            if any(b"synced" in frame for frame in frames):
                # A malformed request closes the connection, and drops the responses that wait.
                frames = [frame for frame in frames if b"synced" in frame]
            with connect(broker) as client:
                client.socket.sendall(b"".join(frames) + last)
                responses.append([])
                while (frame := client.receive_frame()) and frame[:4] != last[8:12]:
                    responses[-1].append(frame)
        return responses, [log_of(admin, topic) for topic in TOPICS]


def test_unusual_and_malformed_requests_get_the_same_result_on_both_paths(
    runs, monkeypatch
) -> None:
    fast = exchange_random_frames(monkeypatch)
    taken = sum(runs)
    monkeypatch.setattr(Connection, "allows_fast_path", False)
    assert fast == exchange_random_frames(monkeypatch)
    assert sum(runs) == taken > 400


@pytest.mark.parametrize("version", range(5, 13))
def test_every_version_and_topic_name_length_takes_the_fast_path(broker, runs, version) -> None:
    topics = [f"{version:x}".ljust(length, "x") for length in (1, 126, 127, 249)]
    with connect(broker) as client:
        client.create_topics(*topics)
        for number in range(3):
            for topic in topics:
                response = client.produce(topic, bytes(batch(2, 10**number)), version=version)
                assert response.responses[0].name == topic
                assert response.responses[0].partition_responses[0].base_offset == 2 * number
    assert sum(runs) == 2 * len(topics)


def test_topic_ids_take_the_fast_path_until_their_topic_is_recreated(broker, runs) -> None:
    def produce(topic_id):
        request = with_id(produce_request("", bytes(batch())), topic_id)
        (topic,) = client.call(request, ProduceResponse, 13).responses
        assert topic.topic_id == topic_id
        return topic.partition_responses[0].error_code, topic.partition_responses[0].base_offset

    names = ["by-id-1", "by-id-2"]
    with connect(broker) as client:
        client.create_topics(*names)
        old = topic_ids(client)
        for number in range(3):
            assert [produce(old[name]) for name in names] == [(0, 2 * number)] * 2
        assert sum(runs) == 4
        delete = DeleteTopicsRequest(topic_names=names[:1], timeout_ms=10_000)
        assert not client.call(delete, DeleteTopicsResponse, 1).responses[0].error_code
        client.create_topics(names[0])
        new = topic_ids(client)[names[0]]
        for number in range(2):
            assert produce(old[names[0]]) == (ErrorCode.UNKNOWN_TOPIC_ID, -1)
            assert produce(new) == (0, 2 * number)


def test_the_requests_per_append_are_bounded(broker: EmbeddedBroker, runs: list[int]) -> None:
    with connect(broker) as client:
        script = Script(0)
        topic = "many"
        client.create_topics(topic, partitions=PARTITIONS)
        script.acks = 1
        for number in range(3 * TAKEN_LIMIT):
            script._add(produce_request(topic, bytes(batch(1)), 0, 1), 7, number, 1)
        script.play(client, True)
        assert client.fetch(topic, 0).responses[0].partitions[0].high_watermark == 3 * TAKEN_LIMIT
    assert max(runs) == TAKEN_LIMIT


def test_requests_before_a_malformed_frame_are_appended(broker: EmbeddedBroker) -> None:
    with connect(broker) as client:
        topic = "before"
        client.create_topics(topic, partitions=PARTITIONS)
        client.produce(topic, bytes(batch(1)), acks=1)
        request = produce_request(topic, bytes(batch(1)), 0, 1)
        frame = headers.encode_request(0, 7, 5, "wire", request)
        client.socket.sendall(frame * 2 + b"\x7f\xff\xff\xff" + frame)
        while client.receive_frame():
            pass
    with connect(broker) as client:
        assert client.fetch(topic, 0).responses[0].partitions[0].high_watermark == 3


def test_a_recreated_topic_replaces_the_cached_partition(broker: EmbeddedBroker) -> None:
    with connect(broker) as client, connect(broker) as other:
        topic = "recreated"
        client.create_topics(topic, partitions=PARTITIONS)
        for _ in range(2):
            client.produce(topic, bytes(batch(1)), acks=1)
        delete = DeleteTopicsRequest(topic_names=[topic], timeout_ms=10_000)
        assert not other.call(delete, DeleteTopicsResponse, 1).responses[0].error_code
        other.create_topics(topic, partitions=PARTITIONS)
        response = client.produce(topic, bytes(batch(1)), acks=1)
        assert response.responses[0].partition_responses[0].base_offset == 0
