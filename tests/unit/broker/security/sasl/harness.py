"""Drives a SASL authenticator without sockets, with manual control of time and threads."""

import asyncio
import functools
from collections.abc import Callable, Mapping
from concurrent.futures import Executor
from struct import Struct
from typing import Any, cast

from kavka.audit.log import ANONYMOUS
from kavka.broker.embed import EmbeddedBroker
from kavka.broker.network.connection import Connection
from kavka.broker.requests.apis import offered_versions
from kavka.broker.requests.dispatch import Dispatcher
from kavka.broker.requests.request import Disconnect, Pending
from kavka.broker.security.sasl.authenticator import ListenerPolicy, SaslAuthenticator, SaslContext
from kavka.broker.security.sasl.exchange import Mechanism
from kavka.broker.security.sasl.plain import PlainMechanism
from kavka.broker.security.sasl.scram_server import ScramServer
from kavka.broker.security.tokens import DelegationTokenCache
from kavka.broker.security.users import CredentialCache
from kavka.broker.statistics.counters import ListenerTraffic
from kavka.config.limits import FRAME_BYTES_MAX_BEFORE_AUTHENTICATION, FRAME_BYTES_MIN
from kavka.config.listeners import Endpoint
from kavka.protocol import codec
from kavka.protocol.headers import encode_request, parse_request_header, parse_response_header
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest
from kavka.protocol.messages.k36_sasl_authenticate import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from kavka.protocol.sasl import scram
from kavka.protocol.sasl.client import PlainClient, SaslClient, ScramClient
from kavka.protocol.sasl.scram import MECHANISMS, ScramMechanism
from kavka.protocol.schema import Message
from kavka.runtime.clock import ManualClock
from tests.support.wire import WireClient
from tests.unit.broker.stub_broker import stub_broker

SERVED = b"served by the dispatcher"
DELAY = 0.1
MAX_FRAME = 1 << 20
SECRET = bytes(range(32))
SIZE = Struct(">i")

BOB_SHA_256 = scram.create_credential(ScramMechanism.SHA_256, "bob's", b"a salt", 4096)
BOB_SHA_512 = scram.create_credential(ScramMechanism.SHA_512, "bob's", b"a salt", 4096)
CAROL_SHA_512 = scram.create_credential(ScramMechanism.SHA_512, "carol's", b"another", 4096)


def sample_users() -> CredentialCache:
    """Return bob with both SCRAM mechanisms, and carol with SHA-512 only."""
    users = CredentialCache(SECRET)
    users.entity_changed(
        "bob",
        {
            "SCRAM-SHA-256": scram.render_credential(BOB_SHA_256),
            "SCRAM-SHA-512": scram.render_credential(BOB_SHA_512),
            "producer_byte_rate": "1024",
        },
    )
    users.entity_changed("carol%40x", {"SCRAM-SHA-512": scram.render_credential(CAROL_SHA_512)})
    return users


@functools.cache
def real_dispatcher() -> Dispatcher:
    return stub_broker().dispatcher


class FakeDispatcher:
    """Passes ApiVersions to the real dispatcher and returns ``SERVED`` for other requests."""

    def __init__(self) -> None:
        self._real = real_dispatcher()
        self.served: list[int] = []

    def serve(self, connection: Connection, frame: memoryview) -> Any:
        key = parse_request_header(frame)[0].api_key
        if key == 18:
            return self._real.serve(connection, frame)
        self.served.append(key)
        return SERVED

    def encode(self, pending: Pending) -> Any:
        raise AssertionError("this dispatcher never delays a response")


class FakeLoop:
    """An event loop whose timers run in :meth:`advance` and threads in :meth:`run_threads`."""

    def __init__(self, clock: ManualClock) -> None:
        self._clock = clock
        self.timers: list[tuple[float, Callable[..., Any], tuple[Any, ...]]] = []
        self.work: list[tuple[asyncio.Future[Any], Callable[[], Any]]] = []

    def call_later(self, delay: float, callback: Callable[..., Any], *args: Any) -> "FakeTimer":
        entry = (self._clock.monotonic() + delay, callback, args)
        self.timers.append(entry)
        return FakeTimer(self, entry)

    def run_in_executor(self, executor: Any, function: Callable[[], Any]) -> "FakeFuture":
        future = FakeFuture()
        self.work.append((cast("asyncio.Future[Any]", future), function))
        return future

    def run_threads(self) -> None:
        work, self.work = self.work, []
        for future, function in work:
            cast(FakeFuture, future).run(function)

    def advance(self, seconds: float) -> None:
        self._clock.advance(seconds)
        now = self._clock.monotonic()
        due = [timer for timer in self.timers if timer[0] <= now + 1e-9]
        self.timers = [timer for timer in self.timers if timer not in due]
        for _, callback, args in due:
            callback(*args)


class FakeTimer:
    def __init__(self, loop: FakeLoop, entry: Any) -> None:
        self._loop, self._entry = loop, entry

    def cancel(self) -> None:
        self._loop.timers = [each for each in self._loop.timers if each is not self._entry]


class FakeFuture:
    def __init__(self) -> None:
        self._callback: Callable[[Any], None] | None = None
        self._result: Any = None
        self._error: Exception | None = None

    def add_done_callback(self, callback: Callable[[Any], None]) -> None:
        self._callback = callback

    def run(self, function: Callable[[], Any]) -> None:
        try:
            self._result = function()
        except Exception as error:
            self._error = error
        assert self._callback is not None
        self._callback(self)

    def cancelled(self) -> bool:
        return False

    def result(self) -> Any:
        if self._error is not None:
            raise self._error
        return self._result


class FakeConnection:
    """A stand-in for ``Connection``. ``sent`` collects the responses."""

    def __init__(self, protocol: str = "SASL_PLAINTEXT") -> None:
        self.endpoint = Endpoint("SASL", protocol, "127.0.0.1", 9093)
        self.listener = self.endpoint.name
        self.traffic = ListenerTraffic()
        self.peer = "127.0.0.1:50000"
        self.client_host = "/127.0.0.1"
        self.principal = ANONYMOUS
        self.by_token = False
        self.is_credential_current: Callable[[], bool] | None = None
        self.client_id = ""
        self.client_id_bytes = b""
        self.client_software = ""
        self.max_frame = FRAME_BYTES_MAX_BEFORE_AUTHENTICATION
        self.min_frame = FRAME_BYTES_MIN
        self.service: Any = None
        self.closed = False
        self.sent: list[bytes] = []
        self.waiting: Pending | None = None

    def set_client_id(self, raw: bytes) -> None:
        self.client_id_bytes = raw

    def flush(self) -> None:
        assert not self.closed

    def note_rejection(self, text: str) -> None:
        pass

    def close(self, reason: str | None = None, level: int = 0) -> None:
        self.closed = True

    def response_ready(self, pending: Pending) -> None:
        assert pending is self.waiting
        self.waiting = None
        response = self.service.encode(pending)
        if response is not None:
            self.sent.append(response)


class Conversation:
    """A client connected to an authenticator."""

    def __init__(
        self,
        *,
        jaas_users: Mapping[str, str] | None = None,
        users: CredentialCache | None = None,
        tokens: DelegationTokenCache | None = None,
        mechanisms: Mapping[str, Callable[[], Mechanism]] | None = None,
        max_session_ms: int = 0,
    ) -> None:
        self.clock = ManualClock()
        self.loop = FakeLoop(self.clock)
        self.dispatcher = FakeDispatcher()
        self.users = sample_users() if users is None else users
        self.nonces = 0
        if mechanisms is None:
            mechanisms = {
                "PLAIN": lambda: PlainMechanism(
                    {"alice": "alice's", **(jaas_users or {})}, self.users
                ),
                **{
                    name: lambda each=each: ScramServer(
                        each, self.users, lambda: tokens, self.new_nonce
                    )
                    for name, each in MECHANISMS.items()
                },
            }
        context = SaslContext(
            offered_versions("latest"),
            self.clock,
            cast(asyncio.AbstractEventLoop, self.loop),
            lambda: cast(Executor, None),
            MAX_FRAME,
            lambda: DELAY,
        )
        self.connection = FakeConnection()
        self.authenticator = SaslAuthenticator(
            context, ListenerPolicy(mechanisms, lambda _: max_session_ms), self.dispatcher
        )
        self.connection.service = self.authenticator
        self.number = 0

    def new_nonce(self) -> str:
        self.nonces += 1
        return f"server-nonce-{self.nonces}"

    # -- frames -----------------------------------------------------------------------------

    def frame(self, frame: bytes) -> bytes | None:
        """Send a frame without its size prefix; return the response if it is immediate."""
        connection = self.connection
        assert not connection.closed, "the connection has been closed"
        assert connection.waiting is None, "an exclusive request is in progress"
        try:
            response = connection.service.serve(cast(Connection, connection), memoryview(frame))
        except Disconnect:
            connection.closed = True
            return None
        if isinstance(response, Pending):
            assert response.exclusive
            connection.waiting = response
            response.await_with(connection)
            return None
        if response is not None:
            connection.sent.append(response)
        return cast("bytes | None", response)

    def settle(self) -> bytes | None:
        """Run threads and timers; return the latest new response, if any."""
        before = len(self.connection.sent)
        self.loop.run_threads()
        if self.connection.waiting is not None:
            self.loop.advance(DELAY)
        assert self.connection.waiting is None
        sent = self.connection.sent
        return sent[-1] if len(sent) > before else None

    def request(self, message: Message, version: int) -> bytes | None:
        self.number += 1
        key = message.API_KEY
        assert key is not None
        return self.frame(encode_request(key, version, self.number, "me", message)[4:])

    def call(self, message: Message, response_type: type[Any], version: int) -> Any:
        """Send a request, wait, and return the decoded response or None."""
        response = self.request(message, version)
        if response is None:
            response = self.settle()
        if response is None:
            return None
        key = message.API_KEY
        assert key is not None
        assert SIZE.unpack_from(response)[0] == len(response) - 4
        number, at = parse_response_header(key, version, response, 4)
        assert number == self.number
        return codec.decode(response_type, memoryview(response), version, at)

    # -- steps ------------------------------------------------------------------------------

    def versions(self, version: int = 0) -> bytes | None:
        body = ApiVersionsRequest(client_software_name="lib", client_software_version="1.0")
        return self.request(body, version)

    def handshake(self, mechanism: str, version: int = 1) -> Any:
        body = SaslHandshakeRequest(mechanism=mechanism)
        return self.call(body, SaslHandshakeResponse, version)

    def token(self, token: bytes, version: int = 2) -> Any:
        body = SaslAuthenticateRequest(auth_bytes=token)
        return self.call(body, SaslAuthenticateResponse, version)

    def raw(self, token: bytes) -> bytes | None:
        """Send a raw token; return the server's token or None."""
        response = self.frame(token)
        if response is None:
            response = self.settle()
        if response is None:
            return None
        assert SIZE.unpack_from(response)[0] == len(response) - 4
        return response[4:]

    def authenticate(self, mechanism: str, client: SaslClient) -> Any:
        """Run a complete authentication and return the last response."""
        assert self.handshake(mechanism).error_code == 0
        token: bytes | None = client.first()
        response = None
        while token is not None:
            response = self.token(token)
            if response is None or response.error_code:
                return response
            token = client.next(response.auth_bytes)
        return response

    @property
    def principal(self) -> str:
        return self.connection.principal

    @property
    def authenticated(self) -> bool:
        return self.connection.principal != ANONYMOUS


def scram_client(mechanism: str, user: str, password: str, *, token: bool = False) -> ScramClient:
    return ScramClient(MECHANISMS[mechanism], user, password, "client-nonce", token=token)


def plain_client(user: str, password: str) -> PlainClient:
    return PlainClient(user, password)


def connect(broker: EmbeddedBroker, listener: str) -> WireClient:
    return WireClient(int(broker.addresses[listener].rpartition(":")[2]))
