"""The web console's broker connections, and request forwarding on behalf of console users.

A user's request is wrapped in an Envelope (KIP-590) with the user's principal and address. ACLs,
quotas and the audit log then apply as if the user's own client had sent the request.
:func:`cluster_for` hides the wrapping behind a normal :class:`ClusterClient`.

Metadata lists a dead broker as leader, coordinator or controller until the broker's ZooKeeper
session expires. Normal clients wait for the expiry, but the console must report the failure
promptly. The console therefore pings a broker with ApiVersions before each request. A ping can be
given a short timeout, whereas the real request may legitimately take long.
"""

import asyncio
import ipaddress
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.client.connection import BrokerUnresponsive, ClusterClient
from kavka.config.listeners import SCHEMA_REGISTRY_SETTING
from kavka.management.startup import CLIENT_ID, REQUEST_SECONDS, LocalBroker
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.headers import encode_request, parse_response_header
from kavka.protocol.keys import ADMIN_WRITES, PRIVATE
from kavka.protocol.messages.k01_fetch import FetchRequest
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.messages.k58_envelope import EnvelopeRequest, EnvelopeResponse, PrincipalData
from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
    ZooKeeperState,
)
from kavka.protocol.schema import Message
from kavka.runtime import resolver
from kavka.runtime.loggers import get_logger
from kavka.runtime.texts import tr
from kavka.wire_client import (
    BrokerAddress,
    BrokerClient,
    BrokerUnavailable,
    ClientSecurity,
    OnBody,
    OnFailure,
)

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.security.tls.live_context import ClientContext, LiveContext


ANONYMOUS = "ANONYMOUS"


class ConsoleUser(NamedTuple):
    """Authenticated user of the console, with the source address of the request."""

    name: str
    """Kafka user name, or ``ANONYMOUS`` if the console requires no login."""
    address: str
    by_token: bool = False
    credentials: tuple[str, ...] | None = None
    """Fingerprints from the login, which the user's new tokens and tasks inherit."""

    @property
    def principal(self) -> str:
        """Principal as it appears in ACLs."""
        return f"User:{self.name}"


log = get_logger("kavka.management")

_PING_SECONDS: Final = 5.0  # a dead process refuses connections at once, but a dead host is silent
PAGE_PING_SECONDS: Final = 1.5
"""The ping timeout while a console page is rendered.

It can be short, because a page that omits a slow broker's data tells the user so.
"""


class _Ping(NamedTuple):
    started: float
    result: asyncio.Task[bool]
    timed_out: bool = False


class LivenessChecker:
    """A checker that pings brokers to find out whether they respond.

    At most one ping per broker is in flight. Only one event loop may use the checker.
    """

    def __init__(
        self, ping: Callable[[int], Awaitable[None]], seconds: float = _PING_SECONDS
    ) -> None:
        """Create the checker.

        ``ping`` is a function that pings one broker and raises BrokerUnavailable or KafkaError on
        failure. The function needs no timeout, because the checker stops waiting after ``seconds``.
        """
        self._ping = ping
        self._seconds = seconds
        self._in_flight: dict[int, _Ping] = {}

    async def is_responsive(self, broker: int, seconds: float | None = None) -> bool:
        """Return whether a broker responds to a ping within ``seconds`` or the default timeout.

        A ping that times out is not cancelled. While that ping remains unanswered, later calls for
        the same broker return False immediately instead of waiting again.
        """
        loop = asyncio.get_running_loop()
        now = loop.time()
        last = self._in_flight.get(broker)
        if last is None:
            last = self._in_flight[broker] = _Ping(now, loop.create_task(self._try_ping(broker)))
        limit = 0 if last.timed_out else self._seconds if seconds is None else seconds
        await asyncio.wait([last.result], timeout=max(last.started + limit - now, 0))
        if last.result.done():
            return last.result.result()
        self._in_flight[broker] = last._replace(timed_out=True)
        return False

    async def hangs(self, broker: int) -> bool:
        """Ping a broker, and return True if the ping times out instead of succeeding or failing."""
        return not await self.is_responsive(broker) and broker in self._in_flight

    async def _try_ping(self, broker: int) -> bool:
        try:
            await self._ping(broker)
        except (BrokerUnavailable, KafkaError) as error:
            log.debug("Broker is not responding: %s broker=%d", error, broker)
            return False
        finally:
            del self._in_flight[broker]
        return True


_IN_FLIGHT_MAX: Final = 16  # in-flight requests per broker
TAILS_MAX: Final = 32
"""The limit of live tails. Each keeps a fetch waiting at every broker that it reads from."""
_IDLE_MAX: Final = 4  # idle connections per broker, once the surplus has been closed
_SURPLUS_SECONDS: Final = 5.0
_ADDRESSES_SECONDS: Final = 5.0  # lifetime of the cached broker addresses
_REFRESH_SECONDS: Final = 1.0
_LOCAL_BROKER: Final = ("localhost", 0)
"""Placeholder bootstrap address that stands for the console's own broker."""
_SIZE: Final = 4
_ENVELOPE_VERSION: Final = 0
_VERSIONS_VERSION: Final = 0  # supported at every compatibility level
_PRINCIPAL_VERSION: Final = b"\0\0"


class BrokerPool:
    """Pool of the console's connections to the brokers of its cluster.

    A connection carries one request at a time, so that a waiting fetch blocks no other request.
    Waiting fetches also have their own limit, so that other requests do not queue behind them.
    """

    def __init__(self, own: LocalBroker, config: "BrokerConfig") -> None:
        self.own = own
        self._config = config
        self.shows_records = config.get_bool("management.records.visible")
        self.has_registry = bool(config.get_str(SCHEMA_REGISTRY_SETTING))
        self.contexts: list[LiveContext] = []
        """The TLS contexts used for connecting to other brokers.

        They are listed here so that they can be reloaded when their certificate files change.
        """
        self._idle: dict[int, list[BrokerClient]] = {}
        self._slots: dict[int, asyncio.Semaphore] = {}
        self._waiting_slots: dict[int, asyncio.Semaphore] = {}
        self._surplus_timer: asyncio.TimerHandle | None = None
        self._versions: dict[int, dict[int, tuple[int, int]]] = {}
        self._addresses: dict[int, BrokerAddress] = {}
        self._addresses_fetched = float("-inf")  # event loop time
        self._security: ClientSecurity | None = None
        self.liveness = LivenessChecker(self._ping)

    async def is_responsive(self, broker: int, seconds: float | None = None) -> bool:
        """Return whether a broker responds, regardless of what the metadata says."""
        return broker == self.own.broker_id or await self.liveness.is_responsive(broker, seconds)

    async def is_worth_trying(self, broker: int) -> bool:
        """Return False if a broker hangs, so that a request to it would only time out.

        A broker that fails at once, for example by refusing connections, is still worth trying. The
        request is then retried, and soon reaches the broker that has taken over.
        """
        return broker == self.own.broker_id or not await self.liveness.hangs(broker)

    async def lacks_zookeeper(self) -> bool:
        """Return whether ZooKeeper is failing to respond to the console's own broker."""
        if self._config.embedded:
            return False
        report = await self.send(DescribeHealthRequest(skip_disks=True), DescribeHealthResponse)
        return report.zookeeper in (ZooKeeperState.SLOW, ZooKeeperState.DISCONNECTED)

    async def _ping(self, broker: int) -> None:
        async with self.connection(broker) as client:
            await client.send(ApiVersionsRequest(), ApiVersionsResponse, _VERSIONS_VERSION)

    @asynccontextmanager
    async def connection(
        self, broker: int, *, fresh: bool = False, waits: bool = False
    ) -> AsyncIterator[BrokerClient]:
        """Borrow a connection for one request, a new one if ``fresh``. Raises BrokerUnavailable.

        ``waits`` marks a fetch that waits for new records.
        """
        slots, limit = (self._waiting_slots, TAILS_MAX) if waits else (self._slots, _IN_FLIGHT_MAX)
        async with slots.setdefault(broker, asyncio.Semaphore(limit)):
            idle = self._idle.setdefault(broker, [])
            client = idle.pop() if idle and not fresh else None
            if client is None or client.closed:
                client = await self.connect(broker)
            try:
                yield client
            except BaseException:
                client.close()  # a late response may still arrive
                raise
            self._give_back(client, idle)

    def _give_back(self, client: BrokerClient, idle: list[BrokerClient]) -> None:
        """Keep a connection for reuse. Beyond the usual few, keep it only for some seconds.

        One record ends the fetches of all tails on its topic, which then need connections again.
        """
        if client.closed or len(idle) >= _IN_FLIGHT_MAX + TAILS_MAX:
            client.close()
            return
        idle.append(client)
        if len(idle) > _IDLE_MAX and self._surplus_timer is None:
            loop = asyncio.get_running_loop()
            self._surplus_timer = loop.call_later(_SURPLUS_SECONDS, self._close_surplus)

    def _close_surplus(self) -> None:
        self._surplus_timer = None
        for idle in self._idle.values():
            while len(idle) > _IDLE_MAX:
                idle.pop(0).close()

    async def version(self, broker: int, client: BrokerClient, request: Message) -> int:
        """Return the highest request version that both sides support. Raises KafkaError."""
        if request.API_KEY in PRIVATE:
            return request.MAX_VERSION  # ApiVersions does not list private APIs
        offered = self._versions.get(broker)
        if offered is None:
            response = await client.send(
                ApiVersionsRequest(), ApiVersionsResponse, _VERSIONS_VERSION
            )
            offered = self._versions[broker] = {
                each.api_key: (each.min_version, each.max_version) for each in response.api_keys
            }
        assert request.API_KEY is not None
        low, high = offered.get(request.API_KEY, (0, -1))
        version = min(high, request.MAX_VERSION)
        if version < max(low, request.MIN_VERSION):
            raise KafkaError(
                ErrorCode.UNSUPPORTED_VERSION,
                tr(
                    "broker %(broker)s does not support %(request)s",
                    broker=broker,
                    request=type(request).__name__,
                ),
            )
        return version

    async def send[R: Message](
        self,
        request: Message,
        response_type: type[R],
        broker: int | None = None,
        *,
        timeout: float | None = None,
    ) -> R:
        """Send a request with the web console's own privileges, and return the response.

        By default, the request goes to the broker that the console belongs to. No ACLs apply, so
        use this method only for metrics and the console's stored data, never for a user's request.
        Raises BrokerUnavailable and KafkaError.
        """
        broker = self.own.broker_id if broker is None else broker
        if not await self.is_responsive(broker):
            raise BrokerUnresponsive(broker)
        async with self.connection(broker) as client:
            version = await self.version(broker, client, request)
            return await client.send(request, response_type, version, timeout)

    async def connect(self, broker: int) -> BrokerClient:
        """Open an unpooled connection with the console's own privileges.

        Raises BrokerUnavailable and KafkaError.
        """
        self._versions.pop(broker, None)  # the broker may have been upgraded
        try:
            if broker == self.own.broker_id:
                return await self.own.connect()
        except OSError as error:
            raise BrokerUnavailable(f"broker {broker}: {error.strerror or error}") from None
        if broker in self._addresses:
            await self.try_refresh()
        else:
            self._addresses_fetched = float("-inf")  # force a refresh: the broker may be new
            await self.alive()
        address = self._addresses.get(broker)
        if address is None:
            raise BrokerUnavailable(tr("broker %(broker)s is unavailable", broker=broker))
        return await BrokerClient.connect(
            address,
            CLIENT_ID,
            request_timeout=REQUEST_SECONDS,
            security=self._security or await asyncio.to_thread(self._client_security),
        )

    @property
    def others(self) -> list[BrokerAddress]:
        """The other brokers that were alive at the last refresh."""
        return [each for each in self._addresses.values() if each.node_id != self.own.broker_id]

    async def try_refresh(self, source: int | None = None) -> None:
        """Refresh the addresses as :meth:`alive` does, but keep the old ones if that is slow."""
        with suppress(BrokerUnavailable, KafkaError, TimeoutError):
            async with asyncio.timeout(_REFRESH_SECONDS):
                await self.alive(source)

    async def alive(self, source: int | None = None) -> dict[int, BrokerAddress]:
        """Return the live brokers by id, according to ``source`` or the console's own broker.

        Raises BrokerUnavailable and KafkaError.
        """
        now = asyncio.get_running_loop().time()
        if now - self._addresses_fetched > _ADDRESSES_SECONDS:
            response = await self.send(MetadataRequest(topics=[]), MetadataResponse, source)
            self._addresses = {
                each.node_id: BrokerAddress(each.node_id, each.host, each.port)
                for each in response.brokers
            }
            self._addresses_fetched = now
            for each in self.others:
                resolver.prefetch(each.host)
        return self._addresses

    def _client_security(self) -> ClientSecurity:
        """Return the inter-broker security settings. With TLS, the first call *blocks*."""
        if self._security is None:
            # Imported late, because a standalone broker never needs it.
            from kavka.security.credentials import client_security

            self._security = client_security(self._config, self._new_tls_context)
        return self._security

    def _new_tls_context(self, listener: str) -> "ClientContext":
        from kavka.security.tls.live_context import ClientContext

        context = ClientContext(self._config, listener)
        self.contexts.append(context)
        return context


class ForwardingConnection:
    """``BrokerConnection`` that forwards requests to one broker on behalf of a user."""

    def __init__(self, brokers: BrokerPool, user: "ConsoleUser", broker: int) -> None:
        principal = PrincipalData(type="User", name=user.name, token_authenticated=user.by_token)
        self._brokers = brokers
        self._broker = broker
        self._principal = _PRINCIPAL_VERSION + codec.encode(principal, 0)
        self._host = ipaddress.ip_address(user.address.partition("%")[0]).packed
        self._requests: set[asyncio.Task[None]] = set()
        self.closed = False

    def exchange(
        self,
        request: Message,
        version: int,
        on_body: OnBody,
        on_failure: OnFailure,
        timeout: float | None = None,
    ) -> None:
        """Send a request in an Envelope, and pass the inner response body to ``on_body``."""

        async def run() -> None:
            try:
                body = await self._forward(request, version, timeout)
            except Exception as error:
                on_failure(error)
            else:
                on_body(body)

        task = asyncio.get_running_loop().create_task(run())
        self._requests.add(task)
        task.add_done_callback(self._requests.discard)

    def close(self) -> None:
        """Close the connection and cancel the requests in flight."""
        self.closed = True
        for task in self._requests:
            task.cancel()

    async def _forward(self, request: Message, version: int, timeout: float | None) -> memoryview:
        key = request.API_KEY
        assert key is not None
        if isinstance(request, FetchRequest) and not self._brokers.shows_records:
            raise KafkaError(
                ErrorCode.TOPIC_AUTHORIZATION_FAILED,
                tr("This console does not show records, because management.records.visible=false"),
            )
        frame = encode_request(key, version, 0, CLIENT_ID, request)
        envelope = EnvelopeRequest(
            request_data=frame[_SIZE:],
            request_principal=self._principal,
            client_host_address=self._host,
        )
        # A broker that has registered again accepts no admin write on an older connection.
        fresh = key in ADMIN_WRITES
        waits = isinstance(request, FetchRequest) and request.max_wait_ms > 0
        async with self._brokers.connection(self._broker, fresh=fresh, waits=waits) as client:
            response = await client.send(envelope, EnvelopeResponse, _ENVELOPE_VERSION, timeout)
        if response.error_code != ErrorCode.NONE:
            raise KafkaError(
                ErrorCode(response.error_code),
                tr(
                    "Broker %(broker)s rejected a request that the console forwarded for a user",
                    broker=self._broker,
                ),
            )
        data = memoryview(response.response_data or b"")
        return data[parse_response_header(key, version, data)[1] :]


def cluster_for(
    brokers: BrokerPool,
    user: "ConsoleUser",
    is_responsive: Callable[[int], Awaitable[bool]] | None = None,
    *,
    accepts_partial: bool = False,
) -> ClusterClient:
    """Return a cluster client whose requests run with the permissions of ``user``.

    ``is_responsive`` optionally checks whether a broker is alive, so that requests to a dead broker
    fail quickly. With ``accepts_partial``, the client omits the data of unresponsive brokers from
    lists, and does not wait for leader elections.
    """
    own = brokers.own.broker_id

    async def connect(address: BrokerAddress) -> ForwardingConnection:
        return ForwardingConnection(brokers, user, own if address.node_id < 0 else address.node_id)

    return ClusterClient(
        [_LOCAL_BROKER],
        connect,
        is_responsive=is_responsive,
        accepts_partial=accepts_partial,
        has_registry=brokers.has_registry,
        no_response=tr("no response: if it runs Apache Kafka, use the kavka commands"),
    )


def console_cluster(brokers: BrokerPool) -> ClusterClient:
    """Return a client with the console's own privileges. Never use it for a user's request."""
    own = brokers.own.broker_id

    async def connect(address: BrokerAddress) -> BrokerClient:
        return await brokers.connect(own if address.node_id < 0 else address.node_id)

    return ClusterClient([_LOCAL_BROKER], connect, is_responsive=brokers.is_responsive)
