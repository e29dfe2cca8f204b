"""Requests to one chosen broker, which client libraries would route elsewhere."""

import ssl
from typing import NamedTuple

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k32_describe_configs as k32
from kavka.protocol.messages import k35_describe_log_dirs as k35
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from kavka.protocol.messages.k36_sasl_authenticate import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from kavka.protocol.records.batch import Record, crc_ok, iter_batches, iter_records, read_header
from kavka.protocol.sasl.client import ScramClient
from kavka.protocol.sasl.scram import MECHANISMS
from tests.histories.history import Partition
from tests.support.wire import WireClient, fetch_request

MECHANISM = "SCRAM-SHA-512"
TOPIC, BROKER = 2, 4  # the resource types of configs
_READ_COMMITTED = 1


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


class Probe(WireClient):
    """A connection to one listener of one broker."""

    def log_in(self, tls: ssl.SSLContext, user: str, password: str) -> None:
        """Start TLS and authenticate, or raise PermissionError."""
        self.socket = tls.wrap_socket(self.socket, server_hostname=self.socket.getpeername()[0])
        self.call(SaslHandshakeRequest(mechanism=MECHANISM), SaslHandshakeResponse, 1)
        scram = ScramClient(MECHANISMS[MECHANISM], user, password, "rehearsal")
        token = scram.first()
        while token is not None:
            request = SaslAuthenticateRequest(auth_bytes=token)
            response = self.call(request, SaslAuthenticateResponse, 1)
            if response.error_code:
                raise PermissionError(f"{user}: {response.error_message}")
            token = scram.next(bytes(response.auth_bytes))

    def metadata(self) -> MetadataResponse:
        return self.call(MetadataRequest(topics=None), MetadataResponse, 7)

    def configs(self, resource_type: int, name: object) -> dict[str, str | None]:
        """Return the settings in effect."""
        resource = k32.DescribeConfigsResource(
            resource_type=resource_type, resource_name=str(name), configuration_keys=None
        )
        request = k32.DescribeConfigsRequest(resources=[resource])
        (result,) = self.call(request, k32.DescribeConfigsResponse, 2).results
        assert not result.error_code, f"configs of {name}: {ErrorCode(result.error_code).name}"
        return {each.name: each.value for each in result.configs}

    def sizes(self) -> dict[Partition, int]:
        """Return the size of each replica on the broker."""
        request = k35.DescribeLogDirsRequest(topics=None)
        return {
            (topic.name, partition.partition_index): partition.partition_size
            for directory in self.call(request, k35.DescribeLogDirsResponse, 1).results
            for topic in directory.topics
            for partition in topic.partitions
        }

    def read(self, topic: str, index: int, offset: int = 0) -> list[Record]:
        """Return the committed records of this broker's replica, which must start at ``offset``."""
        records: list[Record] = []
        start = offset
        while True:
            request = fetch_request(topic, offset, index)
            request.isolation_level = _READ_COMMITTED
            response = self.call(request, FetchResponse, 11)
            if not response.responses:  # throttled; the broker delays the next request
                continue
            data = response.responses[0].partitions[0]
            assert not data.error_code, f"{ErrorCode(data.error_code).name} at offset {offset}"
            assert data.log_start_offset == start, f"the log starts at {data.log_start_offset}"
            assert data.last_stable_offset == data.high_watermark, "a transaction is still open"
            if offset >= data.high_watermark:
                return records
            assert data.records or response.throttle_time_ms, f"no records at offset {offset}"
            aborted = list(data.aborted_transactions or ())
            for position, size, _ in iter_batches(data.records):
                assert crc_ok(data.records, position, size), f"a wrong CRC at offset {offset}"
                header = read_header(data.records, position)
                offset = header.next_offset
                own = [each for each in aborted if each.producer_id == header.producer_id]
                begun = [each for each in own if each.first_offset < offset]
                if header.is_control:
                    aborted = [each for each in aborted if each not in begun]
                elif not begun:
                    records += iter_records(data.records, position, header, 1 << 24)
