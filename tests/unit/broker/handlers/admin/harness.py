"""A harness that sends request frames to the admin handlers, with a real store and controller."""

import asyncio
import struct
from collections.abc import Callable, Coroutine
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from kavka.broker.broker_overrides import BrokerOverrides
from kavka.broker.config_admin import ConfigAdmin
from kavka.broker.requests.apis import offered_versions
from kavka.broker.requests.request import Pending
from kavka.broker.requests.time_slicing import SlicedWork, run_slice
from kavka.broker.security.authentication import Authentication
from kavka.protocol import codec, headers
from kavka.protocol.schema import Message
from tests.unit.broker.stub_broker import stub_broker
from tests.unit.replication.harness import NODE, Harness

PROTOCOLS = {"SASL": "SASL_PLAINTEXT"}


def result_of[R](work: SlicedWork[R]) -> R:
    """Run time-sliced work to completion and return its result."""
    finished = run_slice(work, lambda: 0.0)
    assert finished is not None
    result: R = finished.value
    return result


class Connection:
    """A stub with the connection attributes that handlers use."""

    def __init__(self, listener: str) -> None:
        self.listener = listener
        self.endpoint = SimpleNamespace(name=listener, protocol=PROTOCOLS.get(listener, listener))
        self.client_id = ""
        self.client_id_bytes = b""
        self.client_host = "/127.0.0.1"
        self.principal = "User:ANONYMOUS"
        self.by_token = False

    def set_client_id(self, raw: bytes) -> None:
        self.client_id_bytes = raw
        self.client_id = raw.decode()

    def keep_frame(self) -> bool:
        return False

    def mute(self, seconds: float) -> None:
        """Do nothing: the tests' client is never delayed."""


class _Awaiter:
    def __init__(self) -> None:
        self.ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def response_ready(self, pending: Pending) -> None:
        self.ready.set_result(None)


class Admin:
    """One broker and a client for it."""

    def __init__(self, directory: Path, settings: dict[str, str] | None = None) -> None:
        self.harness = Harness(directory, settings)

    async def start(self, *others: int) -> None:
        harness = self.harness
        await harness.start(*others)
        config, clock, loop = harness.config, harness.clock, asyncio.get_running_loop()
        BrokerOverrides(config, NODE, harness.override_store)
        authentication = Authentication(config, clock, loop, offered_versions("latest"))
        authentication.watch_users(harness.override_store, connections=())
        await authentication.open_tokens(harness.store, lambda: harness.controller.active)
        self.broker = stub_broker(
            config=config,
            clock=clock,
            loop=loop,
            node_id=NODE,
            authentication=authentication,
            store=harness.store,
            override_store=harness.override_store,
            metadata=harness.metadata,
            controller=harness.controller,
        )
        # without listeners and encryption keys, which the broker's own would check changes against
        self.broker._config_admin = ConfigAdmin(
            config, NODE, harness.metadata, harness.override_store
        )
        self.dispatcher = self.broker.dispatcher

    async def stop(self) -> None:
        await self.broker.authentication.close_tokens()
        await self.harness.stop()

    async def call[M: Message](
        self,
        version: int,
        request: Message,
        response_class: type[M],
        listener: str = "PLAINTEXT",
        principal: str = "User:ANONYMOUS",
        by_token: bool = False,
    ) -> M:
        """Send a request and decode the response, which must have no trailing bytes."""
        key = request.API_KEY
        frame = headers.encode_request(key, version, 7, "me", request)[4:]
        connection: Any = Connection(listener)
        connection.principal, connection.by_token = principal, by_token
        reply = self.dispatcher.serve(connection, memoryview(bytearray(frame)))
        if isinstance(reply, Pending):
            if not reply.done:
                awaiter = _Awaiter()
                reply.await_with(awaiter)
                await awaiter.ready
            reply = self.dispatcher.encode(reply)
        assert isinstance(reply, bytes)
        assert struct.unpack(">i", reply[:4])[0] == len(reply) - 4
        correlation_id, at = headers.parse_response_header(key, version, reply, 4)
        assert correlation_id == 7
        response = codec.decode(response_class, reply, version, at)
        assert codec.encode(response, version) == reply[at:]
        return response


def run(admin: Admin, scenario: Callable[[], Coroutine[Any, Any, None]], *others: int) -> None:
    """Run a scenario against a started broker."""

    async def whole() -> None:
        await admin.start(*others)
        try:
            await scenario()
        finally:
            await admin.stop()

    asyncio.run(whole())
