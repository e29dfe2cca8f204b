"""Envelope requests, which the management process forwards on behalf of a user."""

import asyncio
import logging
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from kavka.broker.console_host.child import ManagementConnection
from kavka.broker.security.authorizer_factory import INTERNAL_PRINCIPAL
from kavka.broker.server import Server
from kavka.config.broker import BrokerConfig
from kavka.protocol import codec, headers
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import ProduceResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest
from kavka.protocol.messages.k49_alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    EntityData,
    EntryData,
    OpData,
)
from kavka.protocol.messages.k58_envelope import EnvelopeRequest, EnvelopeResponse, PrincipalData
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.schema import Message
from tests.support.wire import WireClient, fetch_request, produce_request

ALICE = b"\0\0" + codec.encode(PrincipalData(type="User", name="alice"), 0)
HOST = bytes((192, 0, 2, 7))


def envelope(request: Message, version: int) -> EnvelopeRequest:
    assert request.API_KEY is not None
    frame = headers.encode_request(request.API_KEY, version, 7, "console", request)
    return EnvelopeRequest(
        request_data=frame[4:], request_principal=ALICE, client_host_address=HOST
    )


class ForwardingClient(WireClient):
    """Client that wraps every request in an Envelope with alice as the principal."""

    def call[Response: Message](
        self, request: Message, response_type: type[Response], version: int
    ) -> Response:
        envelope_response = super().call(envelope(request, version), EnvelopeResponse, 0)
        assert envelope_response.error_code == ErrorCode.NONE, ErrorCode(
            envelope_response.error_code
        ).name
        data = bytearray(envelope_response.response_data or b"")
        assert response_type.API_KEY is not None
        number, body = headers.parse_response_header(response_type.API_KEY, version, data)
        assert number == 7
        return codec.decode(response_type, memoryview(data), version, body)


def run_with_broker(directory: Path, test: Callable[[ForwardingClient, WireClient], None]) -> None:
    """Run ``test`` with a forwarding client on an internal connection, and an external client."""

    async def run() -> None:
        settings = {"listeners": "PLAINTEXT://127.0.0.1:0", "log.dirs": str(directory)}
        server = Server(BrokerConfig(settings))
        await server.start()
        ours, theirs = socket.socketpair()
        theirs.setblocking(False)
        own = ManagementConnection(server.broker.network.manager, theirs, "127.0.0.1", "PLAINTEXT")
        own.principal = INTERNAL_PRINCIPAL
        try:
            with ForwardingClient.over(ours) as alice, WireClient(server.bound[0].port) as outside:
                assert isinstance(alice, ForwardingClient)
                await asyncio.to_thread(test, alice, outside)
        finally:
            await server.stop()

    asyncio.run(run())


def batch(size: int) -> bytes:
    return build_batch([Record(0, 1_700_000_000_000, None, b"v" * size, ())], base_offset=0)


def test_forwarded_requests_produce_fetch_and_are_audited(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "kavka.audit")

    def test(alice: ForwardingClient, outside: WireClient) -> None:
        alice.create_topics("t")
        for size in (100, 300_000):  # the small batch is copied; the large one uses sendfile
            records = batch(size)
            [topic] = alice.produce("t", records).responses
            [partition] = topic.partition_responses
            assert partition.error_code == ErrorCode.NONE
            offset = partition.base_offset
            for client in (alice, outside):
                [found] = client.fetch("t", offset).responses[0].partitions
                # skip the fields that the broker assigns
                assert bytes(found.records or b"")[16:] == records[16:]

    run_with_broker(tmp_path, test)
    [line] = [each for each in caplog.messages if each.startswith("CreateTopics")]
    assert "principal=User:alice host=192.0.2.7 listener=MANAGEMENT client_id=console" in line


def test_delayed_and_acks_0_requests_get_an_envelope_response(tmp_path: Path) -> None:
    def test(alice: ForwardingClient, outside: WireClient) -> None:
        alice.create_topics("t")
        alice.send(envelope(fetch_request("t", 0, max_wait_ms=60_000), 11), 0)
        outside.produce("t", batch(10))
        reply = alice.receive(EnvelopeResponse, 0)
        assert reply.response_data is not None
        assert b"v" * 10 in reply.response_data
        # With acks=0, the envelope itself still gets a response.
        alice.send(envelope(produce_request("t", batch(10), acks=0), 7), 0)
        assert alice.receive(EnvelopeResponse, 0) == EnvelopeResponse(response_data=None)

    run_with_broker(tmp_path, test)


def test_the_forwarded_users_quotas_apply(tmp_path: Path) -> None:
    def test(alice: ForwardingClient, outside: WireClient) -> None:
        outside.create_topics("t")
        entry = EntryData(
            entity=[EntityData(entity_type="user", entity_name="alice")],
            ops=[OpData(key="producer_byte_rate", value=20_000.0)],
        )
        request = AlterClientQuotasRequest(entries=[entry])
        reply = outside.call(request, AlterClientQuotasResponse, 0)
        assert reply.entries[0].error_code == ErrorCode.NONE
        big = batch(30_000)
        waits = [
            alice.call(produce_request("t", big), ProduceResponse, 7).throttle_time_ms
            for _ in range(3)
        ]
        assert max(waits) > 0
        assert outside.produce("t", big).throttle_time_ms == 0

    run_with_broker(tmp_path, test)


def test_invalid_or_unauthorized_envelopes_are_rejected(tmp_path: Path) -> None:
    good = envelope(ApiVersionsRequest(), 0)

    def test(alice: ForwardingClient, outside: WireClient) -> None:
        def code(client: WireClient, **changes: object) -> ErrorCode:
            fields = {name: getattr(good, name) for name in ("request_data",)}
            fields |= {"request_principal": ALICE, "client_host_address": HOST, **changes}
            response = WireClient.call(client, EnvelopeRequest(**fields), EnvelopeResponse, 0)
            return ErrorCode(response.error_code)

        itself = b"\0\0" + codec.encode(PrincipalData(type="Broker", name="itself"), 0)
        assert code(alice) == ErrorCode.NONE
        assert code(outside) == ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        unreadable = ErrorCode.PRINCIPAL_DESERIALIZATION_FAILURE
        assert code(alice, request_principal=None) == unreadable
        assert code(alice, request_principal=b"\0\0\xff") == unreadable
        assert code(alice, request_principal=itself) == unreadable
        assert code(alice, client_host_address=b"123") == ErrorCode.INVALID_REQUEST
        assert code(alice, request_data=b"\0") == ErrorCode.INVALID_REQUEST
        nested = envelope(good, 0).request_data
        assert code(alice, request_data=nested) == ErrorCode.INVALID_REQUEST
        private = b"\x75\x30" + good.request_data[2:] + b"\0"  # DescribeStatistics
        assert code(alice, request_data=private) == ErrorCode.UNSUPPORTED_VERSION

    run_with_broker(tmp_path, test)
