"""Cluster connection: broker discovery, API version negotiation and retries.

Works with Kafka 0.11 and later. Callers address a request to any broker, to a broker by id, or to
the controller. :class:`ClusterClient` looks up the address, connects on demand and picks the
highest request version that both sides support.

Requests travel over a :class:`BrokerConnection`, which is normally a
:class:`kavka.wire_client.BrokerClient`. The web console uses a different implementation, which
wraps each request in an Envelope to send the request on behalf of a user.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.keys import PRIVATE
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.schema import NEWEST, Message
from kavka.protocol.topics import TopicPartition
from kavka.runtime.addresses import format_address
from kavka.runtime.backoff import backoff
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerAddress, BrokerClient, BrokerUnavailable

DEFAULT_TIMEOUT: Final = 30.0
_FAST_RETRY_SECONDS: Final = 5.0  # enough for an election or a coordinator load
_BACKOFF: Final = 0.05
_BACKOFF_MAX: Final = 1.0
_IDENTITY_VERSION: Final = 4  # of Metadata, which every supported Kafka release accepts
_NO_API_VERSIONS: Final = tr(
    "no response: check that security.protocol matches the listener's TLS setting"
)
# Highest version, by API key, that identifies topics by name instead of by id.
_NEWEST_BY_NAME: Final = {0: 12, 1: 12, 8: 9, 9: 9}

RETRIABLE_ERRORS: Final = frozenset(
    {
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.REPLICA_NOT_AVAILABLE,
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.NOT_CONTROLLER,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.UNKNOWN_LEADER_EPOCH,
        ErrorCode.OFFSET_NOT_AVAILABLE,
    }
)
"""Errors that a retry can resolve, after a metadata refresh or a short backoff."""


class BrokerConnection(Protocol):
    """Transport to one broker."""

    @property
    def closed(self) -> bool:
        """Whether the connection is closed and must be replaced."""

    def exchange(
        self,
        request: Message,
        version: int,
        on_body: Callable[[memoryview], None],
        on_failure: Callable[[Exception], None],
        timeout: float | None = None,
    ) -> None:
        """Send a request, and report the outcome through a callback.

        ``on_body`` receives the response body. If the request fails, ``on_failure`` receives the
        error.
        """

    def close(self) -> None:
        """Close the connection."""


class RequestSender(Protocol):
    """A sender of requests that exist only in Kavka, not in Kafka, to individual brokers.

    These requests are privileged: only the web console itself and super users may send them.
    """

    async def send[R: Message](
        self, request: Message, response_type: type[R], broker: int | None = None, /
    ) -> R:
        """Send one request to a broker. Raises BrokerUnavailable and KafkaError."""


Connector = Callable[[BrokerAddress], Awaitable[BrokerConnection]]
"""A function that opens a connection to a broker.

The function raises BrokerUnavailable for a failure that may be temporary, and KafkaError for a
failure that a retry would not fix.
"""


class NoBrokersAvailable(BrokerUnavailable):
    """No bootstrap server or known broker is reachable."""


class ResponseLost(BrokerUnavailable):
    """A request was sent and may have taken effect, but no response arrived."""


class BrokerUnresponsive(BrokerUnavailable):
    """A broker failed the liveness check, so the request was not sent."""

    def __init__(self, broker: int) -> None:
        super().__init__(tr("Broker %(broker)s is not responding", broker=broker))


class WrongCluster(KafkaError):
    """An advertised address leads to another cluster than the bootstrap server's."""

    def __init__(self, address: BrokerAddress, found: str, expected: str) -> None:
        super().__init__(
            ErrorCode.INCONSISTENT_CLUSTER_ID,
            tr(
                "Cluster %(expected)s advertises %(address)s, which leads to another cluster from "
                "here (%(found)s). If the port is forwarded, set advertised.listeners to the "
                "address that clients use",
                expected=expected,
                address=format_address(address.host, address.port),
                found=found,
            ),
        )


_Endpoint = tuple[str, int]


class _Peer(NamedTuple):
    """Connection to a broker, with the API versions that the broker supports."""

    endpoint: _Endpoint
    connection: BrokerConnection
    versions: dict[int, tuple[int, int]]
    cluster_id: str | None  # None unless it was requested

    def version(self, request: type[Message], at_most: int = NEWEST) -> int | None:
        """Return the highest version of ``request`` that both sides support, or None."""
        key = request.API_KEY
        assert key is not None
        if key in PRIVATE:
            return request.MAX_VERSION  # ApiVersions does not list private APIs
        lowest, highest = self.versions.get(key, (0, -1))
        version = min(highest, at_most, request.MAX_VERSION, _NEWEST_BY_NAME.get(key, NEWEST))
        return version if version >= max(lowest, request.MIN_VERSION) else None


class ClusterClient:
    """Client for one cluster, with cached metadata and connections. Owned by one event loop."""

    def __init__(
        self,
        servers: Sequence[tuple[str, int]],
        connect: Connector,
        *,
        timeout: float = DEFAULT_TIMEOUT,
        is_responsive: Callable[[int], Awaitable[bool]] | None = None,
        accepts_partial: bool = False,
        has_registry: bool = False,
        no_response: str = _NO_API_VERSIONS,
        choose_broker: Callable[[], Awaitable[BrokerAddress]] | None = None,
        verifies_cluster: bool = False,
    ) -> None:
        """Create a client without connecting.

        ``servers`` are the bootstrap servers. ``timeout`` is the time limit in seconds for each
        call, including retries.

        ``is_responsive`` is an optional function that checks whether a broker is alive. Pass it if
        a quick error is better than waiting for a dead broker. Requests to a broker that fails the
        check then raise :class:`BrokerUnresponsive`, and all retries use a shorter time limit.
        ``choose_broker`` optionally selects the broker for requests that any broker can handle.

        With ``verifies_cluster``, a request for an address at which another cluster responds raises
        :class:`WrongCluster` and is not sent.
        """
        self.cluster_id: str | None = None
        """The id in the latest metadata."""
        self._verifies_cluster = verifies_cluster
        self._bootstrap: _Endpoint | None = None  # the server that responded first
        self.accepts_partial = accepts_partial
        """Whether the caller prefers a quick, partial result to a complete one.

        If true, lists omit the data of unresponsive brokers, and requests do not wait for a leader
        to be elected.
        """
        self._no_response = no_response  # the error for an unanswered first request
        self.has_registry = has_registry
        """Whether the caller knows that a broker runs the built-in schema registry."""
        self.timeout = timeout
        self.retry_timeout = timeout if is_responsive is None else _FAST_RETRY_SECONDS
        """Seconds for which retriable errors are retried."""
        self._is_responsive = is_responsive
        self._choose_broker = choose_broker
        self._servers = [BrokerAddress(-1, host, port) for host, port in servers]
        self._connect = connect
        self._peers: dict[_Endpoint, asyncio.Task[_Peer]] = {}
        self._suspect: set[_Endpoint] = set()  # lost the last response, so tried last
        self._brokers: dict[int, BrokerAddress] = {}
        self._known: list[BrokerAddress] = []  # survives metadata invalidation
        self._controller = -1
        self.leaders: dict[TopicPartition, int] = {}
        """Leader cache; cleared by :meth:`invalidate_metadata`."""
        self.prefetched_coordinators: dict[tuple[int, str], int] = {}
        """Coordinators by key type and key. Each entry replaces one lookup."""
        # Until the first metadata arrives, connection errors are final: the address may be wrong.
        self._has_metadata = False

    async def close(self) -> None:
        """Close all connections."""
        peers, self._peers = self._peers, {}
        for task in peers.values():
            task.cancel()
        for peer in await asyncio.gather(*peers.values(), return_exceptions=True):
            if isinstance(peer, _Peer):
                peer.connection.close()

    async def __aenter__(self) -> "ClusterClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    # -- metadata ---------------------------------------------------------------------------

    @property
    def hosts(self) -> set[str]:
        """The hosts of the known brokers, or until there are any, of the bootstrap servers."""
        return {each.host for each in self._known or self._servers}

    async def brokers(self) -> dict[int, BrokerAddress]:
        """Return the live brokers by id."""
        if not self._brokers:
            await self._refresh_metadata()
        return self._brokers

    async def controller(self) -> int:
        """Return the controller's broker id. Raises KafkaError if there is no controller."""
        if self._controller < 0:
            await self._refresh_metadata()
        if self._controller < 0:
            raise KafkaError(
                ErrorCode.NOT_CONTROLLER, tr("The cluster currently has no controller")
            )
        return self._controller

    def invalidate_metadata(self) -> None:
        """Discard the cached brokers, controller and leaders, so that they are looked up again."""
        self.leaders.clear()
        self.prefetched_coordinators.clear()
        self._brokers = {}
        self._controller = -1

    def update_metadata(self, response: MetadataResponse) -> None:
        """Cache the brokers and the controller from a Metadata response."""
        self._has_metadata = True
        self.cluster_id = response.cluster_id or self.cluster_id
        self._controller = response.controller_id
        self._brokers = {
            broker.node_id: BrokerAddress(broker.node_id, broker.host, broker.port)
            for broker in response.brokers
        }
        self._known = list(self._brokers.values()) or self._known

    async def _refresh_metadata(self) -> None:
        request = MetadataRequest(topics=[], allow_auto_topic_creation=False)
        self.update_metadata(await self.send(request, MetadataResponse))

    # -- requests ---------------------------------------------------------------------------

    async def send[R: Message](
        self,
        request: Message,
        response_type: type[R],
        node: int | None = None,
        *,
        min_version: int = 0,
        max_version: int = NEWEST,
        timeout: float | None = None,
    ) -> R:
        """Send a request to broker ``node``, or to any broker, and return the response.

        Does not retry. The versions from ``min_version`` to ``max_version`` can express the
        request. Raises BrokerUnavailable, and KafkaError UNSUPPORTED_VERSION if the broker supports
        none of them.
        """
        peer = await self._peer(node)
        version = peer.version(type(request), max_version)
        if version is None or version < min_version:
            api_name = type(request).__name__.removesuffix("Request")
            raise KafkaError(
                ErrorCode.UNSUPPORTED_VERSION,
                tr("The broker version does not support %(api)s requests", api=api_name),
            )
        limit = self.timeout if timeout is None else timeout
        try:
            body = await _exchange(peer.connection, request, version, limit)
        except ResponseLost:
            self._suspect.add(peer.endpoint)
            raise
        self._suspect.discard(peer.endpoint)
        response = codec.decode(response_type, body, version)
        throttle_ms = getattr(response, "throttle_time_ms", 0)
        if throttle_ms and isinstance(peer.connection, BrokerClient):
            peer.connection.note_throttle(throttle_ms / 1000)
        return response

    async def version(self, request: type[Message], node: int | None = None) -> int | None:
        """Return the version that a request would use, or None if the broker lacks the API."""
        return (await self._peer(node)).version(request)

    async def with_retries[T](
        self, attempt: Callable[[], Awaitable[T]], *, idempotent: bool = True
    ) -> T:
        """Call ``attempt`` and return its result, retrying retriable errors with backoff.

        Retries end after :attr:`retry_timeout` seconds. If ``idempotent`` is false, a request whose
        response was lost is not repeated, because it may have taken effect. ResponseLost is raised
        instead.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.retry_timeout
        attempts = 0
        while True:
            attempts += 1
            delay = backoff(attempts, _BACKOFF, _BACKOFF_MAX)
            try:
                return await attempt()
            except KafkaError as error:
                if error.code not in RETRIABLE_ERRORS or loop.time() + delay > deadline:
                    raise
            except BrokerUnavailable as error:
                lost = isinstance(error, ResponseLost) and not idempotent
                final = (
                    lost
                    or isinstance(error, NoBrokersAvailable | BrokerUnresponsive)
                    or not self._has_metadata
                )
                if final or loop.time() + delay > deadline:
                    raise
            self.invalidate_metadata()
            await asyncio.sleep(delay)

    async def send_to_controller[R: Message](
        self,
        request: Message,
        response_type: type[R],
        *,
        min_version: int = 0,
        timeout: float | None = None,
    ) -> R:
        """Send a request to the controller, without retries."""
        return await self.send(
            request,
            response_type,
            await self.controller(),
            min_version=min_version,
            timeout=timeout,
        )

    # -- connections ------------------------------------------------------------------------

    async def _peer(self, node: int | None) -> _Peer:
        if node is None:
            return await self._any_peer()
        address = (await self.brokers()).get(node)
        if address is None:
            raise KafkaError(
                ErrorCode.BROKER_NOT_AVAILABLE, tr("Broker %(node)s is not running", node=node)
            )
        if self._is_responsive is not None and not await self._is_responsive(node):
            raise BrokerUnresponsive(node)
        return await self._peer_at(address)

    async def _any_peer(self) -> _Peer:
        """Return an open connection, or connect to the first reachable broker.

        Brokers that failed to respond to their last request are tried last.
        """
        if self._choose_broker is not None:
            return await self._peer_at(await self._choose_broker())
        for endpoint, task in list(self._peers.items()):
            if endpoint not in self._suspect and task.done() and not _is_unusable(task):
                return task.result()
        addresses = {(each.host, each.port): each for each in [*self._known, *self._servers]}
        reasons, cause = [], None
        for endpoint in sorted(addresses, key=self._suspect.__contains__):
            try:
                return await self._peer_at(addresses[endpoint])
            except BrokerUnavailable as error:
                reasons.append(describe_connection_error(addresses[endpoint], error))
                cause = error
        raise NoBrokersAvailable("; ".join(reasons)) from cause

    async def _peer_at(self, address: BrokerAddress) -> _Peer:
        endpoint = address.host, address.port
        task = self._peers.get(endpoint)
        if task is None or _is_unusable(task):
            task = self._peers[endpoint] = asyncio.ensure_future(self._new_peer(address))
        return await asyncio.shield(task)  # other callers may be waiting for the same task

    async def _new_peer(self, address: BrokerAddress) -> _Peer:
        endpoint = address.host, address.port
        needs_check = (
            self._verifies_cluster and bool(self.cluster_id) and endpoint != self._bootstrap
        )
        peer = await self._open(address, with_cluster_id=needs_check)
        self._bootstrap = self._bootstrap or endpoint
        if peer.cluster_id and peer.cluster_id != self.cluster_id:
            try:
                # An ephemeral broker has a new id after each restart.
                current = await self._current_cluster_id()
                if current and current != peer.cluster_id:
                    raise WrongCluster(address, peer.cluster_id, current)
            except BaseException:
                peer.connection.close()
                raise
        return peer

    async def _current_cluster_id(self) -> str | None:
        """Request the id from the first bootstrap server that responds, on a new connection."""
        for server in self._servers:
            with suppress(BrokerUnavailable):
                peer = await self._open(server, with_cluster_id=True)
                peer.connection.close()
                return peer.cluster_id
        raise BrokerUnavailable(tr("the cluster id has changed, and no bootstrap server responds"))

    async def _open(self, address: BrokerAddress, *, with_cluster_id: bool) -> _Peer:
        """Connect, and learn the API versions and optionally the cluster id in one round trip."""
        connection = await self._connect(address)
        try:
            versions = _exchange(connection, ApiVersionsRequest(), 0, self.timeout)
            cluster_id = None
            if with_cluster_id:
                body, cluster_id = await asyncio.gather(versions, self._cluster_id_at(connection))
            else:
                body = await versions
            response = codec.decode(ApiVersionsResponse, body, 0)
            if response.error_code != ErrorCode.NONE:
                raise BrokerUnavailable(
                    tr("broker %(address)s did not report its API versions", address=address)
                )
        except BaseException as error:
            connection.close()
            if isinstance(error, MalformedFrame):
                raise BrokerUnavailable(
                    tr("the server is not a Kafka broker: %(error)s", error=error)
                ) from None
            if isinstance(error, ResponseLost):  # nothing was changed, so a retry is safe
                raise BrokerUnavailable(self._no_response) from None
            raise
        return _Peer(
            (address.host, address.port),
            connection,
            {each.api_key: (each.min_version, each.max_version) for each in response.api_keys},
            cluster_id,
        )

    async def _cluster_id_at(self, connection: BrokerConnection) -> str | None:
        request = MetadataRequest(topics=[], allow_auto_topic_creation=False)
        body = await _exchange(connection, request, _IDENTITY_VERSION, self.timeout)
        return codec.decode(MetadataResponse, body, _IDENTITY_VERSION).cluster_id


def _is_unusable(task: "asyncio.Task[_Peer]") -> bool:
    if not task.done():
        return False
    return task.cancelled() or task.exception() is not None or task.result().connection.closed


def describe_connection_error(address: BrokerAddress, error: Exception) -> str:
    """Return a message with the address and the reason why connecting failed."""
    cause = error.__cause__
    reason = describe_os_error(cause) if isinstance(cause, OSError) else str(error)
    endpoint = format_address(address.host, address.port)
    return tr("%(address)s: %(reason)s", address=endpoint, reason=reason)


def describe_os_error(error: OSError) -> str:
    """Return the reason for an OSError as a message, omitting the address that asyncio includes."""
    import os
    from ssl import SSLCertVerificationError, SSLError

    if isinstance(error, SSLCertVerificationError):
        return tr(
            "certificate verify failed: %(verify_message)s", verify_message=error.verify_message
        )
    if isinstance(error, SSLError):  # its errno is an OpenSSL code
        return tr("TLS failed: %(reason)s", reason=error.reason)
    if error.errno and error.errno > 0:
        refused = isinstance(error, ConnectionRefusedError)
        return tr("Connection refused") if refused else os.strerror(error.errno)
    # Typical of a TLS handshake with a plaintext listener.
    return str(error) or tr("the connection was closed immediately")


async def _exchange(
    connection: BrokerConnection, request: Message, version: int, timeout: float
) -> bytes:
    """Send a request and return a copy of the response body.

    The connection's buffer is valid only briefly. A copy is needed because records that are decoded
    from the body keep referring to the body's memory.
    """
    future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def on_body(body: memoryview) -> None:
        if not future.done():
            future.set_result(bytes(body))

    def on_failure(error: Exception) -> None:
        if not future.done():
            future.set_exception(error)

    connection.exchange(request, version, on_body, on_failure, timeout)
    try:
        return await future
    except BrokerUnavailable as error:
        raise ResponseLost(str(error)) from error
