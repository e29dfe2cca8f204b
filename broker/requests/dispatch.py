"""The table of supported APIs, and dispatch of request frames to their handlers (``KafkaApis``).

:data:`HANDLERS` lists the supported APIs and versions. :data:`NOT_SUPPORTED` lists Kafka's other
APIs, each with a reason. The ApiVersions response is computed from :data:`HANDLERS`, so the broker
offers exactly what it supports.
"""

import asyncio
import re
from collections.abc import Callable, Coroutine
from functools import cache, partial
from importlib import import_module
from inspect import iscoroutinefunction, isgeneratorfunction
from struct import Struct
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from kavka.audit.files import audit_files, audit_synced
from kavka.broker.network.disconnects import expects_response
from kavka.broker.network.lanes import lane_of
from kavka.broker.network.writer import size_of
from kavka.broker.requests import time_slicing
from kavka.broker.requests.deferred import respond_after, respond_in_task
from kavka.broker.requests.request import (
    Disconnect,
    Pending,
    Raw,
    Request,
    RequestFailed,
    RequestServices,
)
from kavka.broker.statistics.counters import has_error
from kavka.config.limits import REQUEST_BYTES_MAX
from kavka.protocol import codec, headers, keys
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.headers import API_VERSIONS, CONTROLLED_SHUTDOWN, PRODUCE
from kavka.protocol.keys import CONSOLE_CLIENT_ID
from kavka.protocol.schema import NEWEST
from kavka.runtime.tracebacks import without_frames

if TYPE_CHECKING:
    from types import ModuleType

    from kavka.broker.network.connection import Connection
    from kavka.broker.network.writer import EncodedResponse
    from kavka.broker.requests.admin_fence import AdminFence
    from kavka.broker.requests.request import Response
    from kavka.broker.statistics.counters import ApiCounter
    from kavka.config.broker import BrokerConfig
    from kavka.protocol.schema import Message

_HANDLER_PACKAGE: Final = "kavka.broker.handlers"
_HEADER: Final = Struct(">hhih")  # key, version, correlation id, length of the client id
_HEADER_V0_SIZE: Final = 8  # ControlledShutdown v0 has no client id
_END_TXN: Final = 26
_END_TXN_WITH_NEW_EPOCH: Final = 5
_CONSUMER_GROUP_HEARTBEAT: Final = 68
_SHARE_CONSUMER_APIS: Final = frozenset((76, 78, 79))

_LAST_WITH_TOPIC_NAMES: Final = {0: 12, 8: 9, 9: 9, 28: 5}
"""The highest versions of Produce and the offset APIs that identify topics by name.

A cluster whose topics may have no ids offers no higher version. Otherwise the Java producer would
use Produce v13 even for a topic without an id. Also, a commit by topic id would write records that
Kafka 2.3 cannot read.
"""

_SERVED_WHILE_STARTING: Final = frozenset((4, 5, 6, 7, 17, 18, 36))
"""The API keys that are served during startup, while client requests are held back.

These are the controller's requests, plus the SASL and ApiVersions requests that open its
connection. They arrive on the same listeners as client requests.
"""
AUDITED: Final = frozenset(
    (19, 20, 21, 30, 31, 33, 34, 37, 38, 39, 40, 42, 43, 44, 45, 47, 49, 51, 64, 92)
)
"""The API keys of administrative changes, whose responses wait for a sync of the audit log."""
_HOLD_SECONDS: Final = 10.0  # then the client is disconnected, and tries another broker


class HandlerEntry(NamedTuple):
    """A supported API: its key, its module in ``broker/handlers`` and its version range."""

    key: int
    module: str
    min_version: int
    max_version: int


def _table(*entries: tuple[int, str, int, int]) -> dict[int, HandlerEntry]:
    return {entry[0]: HandlerEntry(*entry) for entry in entries}


HANDLERS: Final[dict[int, HandlerEntry]] = _table(
    (0, "k00_produce", 0, 13),
    (1, "k01_fetch", 0, 18),
    (2, "k02_list_offsets", 0, 11),
    (3, "k03_metadata", 0, 13),
    (4, "k04_leader_and_isr", 0, 7),
    (5, "k05_stop_replica", 0, 4),
    (6, "k06_update_metadata", 0, 8),
    (7, "k07_controlled_shutdown", 0, 3),
    (8, "k08_offset_commit", 0, 10),
    (9, "k09_offset_fetch", 0, 10),
    (10, "k10_find_coordinator", 0, 6),
    (11, "k11_join_group", 0, 9),
    (12, "k12_heartbeat", 0, 4),
    (13, "k13_leave_group", 0, 5),
    (14, "k14_sync_group", 0, 5),
    (15, "k15_describe_groups", 0, 6),
    (16, "k16_list_groups", 0, 5),
    (17, "k17_sasl_handshake", 0, 1),
    (18, "k18_api_versions", 0, 5),
    (19, "k19_create_topics", 0, 7),
    (20, "k20_delete_topics", 0, 6),
    (21, "k21_delete_records", 0, 2),
    (22, "k22_init_producer_id", 0, 5),
    (23, "k23_offset_for_leader_epoch", 0, 4),
    (24, "k24_add_partitions_to_txn", 0, 5),
    (25, "k25_add_offsets_to_txn", 0, 4),
    (26, "k26_end_txn", 0, 5),
    (27, "k27_write_txn_markers", 0, 2),
    (28, "k28_txn_offset_commit", 0, 6),
    (29, "k29_describe_acls", 0, 3),
    (30, "k30_create_acls", 0, 3),
    (31, "k31_delete_acls", 0, 3),
    (32, "k32_describe_configs", 0, 4),
    (33, "k33_alter_configs", 0, 2),
    (34, "k34_alter_replica_log_dirs", 0, 2),
    (35, "k35_describe_log_dirs", 0, 5),
    (36, "k36_sasl_authenticate", 0, 2),
    (37, "k37_create_partitions", 0, 3),
    (38, "k38_create_delegation_token", 0, 3),
    (39, "k39_renew_delegation_token", 0, 2),
    (40, "k40_expire_delegation_token", 0, 2),
    (41, "k41_describe_delegation_token", 0, 3),
    (42, "k42_delete_groups", 0, 3),
    (43, "k43_elect_leaders", 0, 2),
    (44, "k44_incremental_alter_configs", 0, 1),
    (45, "k45_alter_partition_reassignments", 0, 1),
    (46, "k46_list_partition_reassignments", 0, 0),
    (47, "k47_offset_delete", 0, 0),
    (48, "k48_describe_client_quotas", 0, 1),
    (49, "k49_alter_client_quotas", 0, 1),
    (50, "k50_describe_user_scram_credentials", 0, 0),
    (51, "k51_alter_user_scram_credentials", 0, 0),
    (57, "k57_update_features", 0, 2),
    (60, "k60_describe_cluster", 0, 2),
    (61, "k61_describe_producers", 0, 0),
    (64, "k64_unregister_broker", 0, 0),
    (65, "k65_describe_transactions", 0, 0),
    (66, "k66_list_transactions", 0, 2),
    (68, "k68_consumer_group_heartbeat", 0, 1),
    (69, "k69_consumer_group_describe", 0, 1),
    (74, "k74_list_config_resources", 0, 1),
    (75, "k75_describe_topic_partitions", 0, 0),
    (76, "k76_share_group_heartbeat", 1, 1),
    (77, "k77_share_group_describe", 1, 1),
    (78, "k78_share_fetch", 1, 2),
    (79, "k79_share_acknowledge", 1, 2),
    (83, "k83_initialize_share_group_state", 0, 0),
    (84, "k84_read_share_group_state", 0, 0),
    (85, "k85_write_share_group_state", 0, 1),
    (86, "k86_delete_share_group_state", 0, 0),
    (87, "k87_read_share_group_state_summary", 0, 1),
    (90, "k90_describe_share_group_offsets", 0, 1),
    (91, "k91_alter_share_group_offsets", 0, 0),
    (92, "k92_delete_share_group_offsets", 0, 0),
)

PRIVATE_HANDLERS: Final[dict[int, HandlerEntry]] = _table(
    (58, "k58_envelope", 0, 0),
    (30_000, "k30000_describe_statistics", 0, 0),
    (30_001, "k30001_describe_connections", 0, 0),
    (30_002, "k30002_read_management_data", 0, 0),
    (30_003, "k30003_write_management_data", 0, 0),
    (30_004, "k30004_describe_rebalances", 0, 0),
    (30_005, "k30005_describe_machine", 0, 0),
    (30_006, "k30006_read_audit", 0, 0),
    (30_007, "k30007_describe_health", 0, 0),
    (30_008, "k30008_describe_listeners", 0, 0),
    (30_009, "k30009_describe_certificates", 0, 0),
    (30_010, "k30010_stage_certificates", 0, 0),
    (30_011, "k30011_read_export", 0, 0),
    (30_012, "k30012_append_schemas", 0, 0),
    (30_013, "k30013_check_access", 0, 0),
    (30_014, "k30014_append_copy", 0, 0),
    (30_015, "k30015_append_dead_letters", 0, 0),
    (30_016, "k30016_resume_dead_letters", 0, 0),
    (30_017, "k30017_trim_volume", 0, 0),
)
"""The APIs that only the cluster's own principals and its administrators may call.

ApiVersions does not list them. All of them except Envelope are specific to Kavka.
"""

_KRAFT: Final = "KRaft only; metadata lives in ZooKeeper or the embedded store"
_FORWARDING: Final = "broker-to-controller forwarding; replicas write to the store themselves"
_TELEMETRY: Final = "client telemetry (KIP-714) needs a Java plug-in that receives the metrics"

NOT_SUPPORTED: Final[dict[int, str]] = {
    52: _KRAFT,
    53: _KRAFT,
    54: _KRAFT,
    55: _KRAFT,
    56: _FORWARDING,
    59: _KRAFT,
    62: _KRAFT,
    63: _KRAFT,
    67: _FORWARDING,
    70: _KRAFT,
    71: _TELEMETRY,
    72: _TELEMETRY,
    73: _KRAFT,
    **dict.fromkeys(range(80, 83), _KRAFT),
    **dict.fromkeys(range(88, 90), "streams groups (KIP-1071) are not implemented"),
}

COMPATIBILITY: Final = {
    "latest": keys.LATEST,
    "2.3.0": keys.RANGES_2_3,
    "1.1.0": keys.RANGES_1_1,
}
"""The values of the setting ``compatibility`` and the version ranges that each allows."""

_NO_VERSIONS: Final = (0, -1)
# The console, a replica fetcher, or a broker's id, which it uses for all its other requests.
_EXEMPT_CLIENT_IDS: Final = CONSOLE_CLIENT_ID.encode() + rb"|broker-\d+-fetcher-\d+|\d+"


def _reason(key: int) -> str:
    reason = NOT_SUPPORTED.get(key)
    return f" ({reason})" if reason else ""


def offered_versions(compatibility: str, topic_ids: bool = True) -> dict[int, tuple[int, int]]:
    """Return the lowest and highest supported version by API key, in key order."""
    ceiling = COMPATIBILITY[compatibility]
    offered = {}
    for key, entry in sorted(HANDLERS.items()):
        if key in ceiling:
            low, high = ceiling[key]
            low, high = max(low, entry.min_version), min(high, entry.max_version)
            if not topic_ids:
                high = min(high, _LAST_WITH_TOPIC_NAMES.get(key, high))
            if low <= high:
                offered[key] = (low, high)
    return offered


def has_topic_ids(config: "BrokerConfig") -> bool:
    """Return whether all topics have ids, which an old inter-broker protocol does not ensure."""
    return not config.has_fixed_protocol


def client_versions(config: "BrokerConfig") -> dict[int, tuple[int, int]]:
    """Return the API versions that are offered to applications."""
    return offered_versions(config.get_str("compatibility"), has_topic_ids(config))


def console_versions(config: "BrokerConfig") -> dict[int, tuple[int, int]]:
    """Return the API versions that are offered to requests with the console's client id.

    The ``compatibility`` setting limits applications to the API versions of an old Kafka release.
    The console is exempt, so that all its features keep working. Any client could use the console's
    client id, but that is harmless, because newer API versions grant no additional permissions.
    """
    return _latest_versions(has_topic_ids(config))


@cache
def _latest_versions(topic_ids: bool) -> dict[int, tuple[int, int]]:
    return offered_versions("latest", topic_ids)


def features(compatibility: str, newest_protocol: bool) -> dict[str, int]:
    """Return the feature levels to advertise (KIP-584), by feature name.

    ``newest_protocol`` is false if ``inter.broker.protocol.version`` is set to an older version.
    Transaction version 2 (KIP-890) and eligible leader replicas are then not advertised. With
    transaction version 2, clients rely on leaders to add partitions to transactions, and get a new
    epoch after each transaction.

    ``metadata.version`` and ``kraft.version`` are never advertised, because they describe the KRaft
    log, which Kavka does not have.
    """
    offered = offered_versions(compatibility)
    levels = {}
    if _CONSUMER_GROUP_HEARTBEAT in offered:
        levels["group.version"] = 1
    if offered.keys() >= _SHARE_CONSUMER_APIS:
        levels["share.version"] = 2
    if newest_protocol and offered[_END_TXN][1] >= _END_TXN_WITH_NEW_EPOCH:
        levels["eligible.leader.replicas.version"] = 1
        levels["transaction.version"] = 2
    return levels


class Route:
    """The handler of one API. Its module is imported on the first request."""

    __slots__ = (
        "_module",
        "counter",
        "error_response",
        "flexible_since",
        "handle",
        "handle_raw",
        "is_coroutine",
        "is_generator",
        "key",
        "lane",
        "loaded",
        "max_version",
        "min_version",
        "name",
        "request_class",
        "unsupported_version",
    )

    request_class: "type[Message]"

    def __init__(
        self, entry: HandlerEntry, min_version: int, max_version: int, counter: "ApiCounter"
    ) -> None:
        self.key = entry.key
        self.counter = counter
        self.lane = lane_of(entry.key)
        self.min_version = min_version
        self.max_version = max_version
        self.name = keys.api_name(entry.key)
        self.flexible_since = keys.FLEXIBLE_SINCE.get(entry.key, NEWEST + 1)
        self.loaded = False
        self.handle_raw: Callable[[Any, Request], Response | Pending] | None = None
        self.handle: Callable[[Any, Request, Any], Any] | None = None
        self.is_coroutine = False
        self.is_generator = False
        self.error_response: Callable[[ErrorCode, Any], Message] | None = None
        self.unsupported_version: Callable[[int, int], Message] | None = None
        self._module = f"{_HANDLER_PACKAGE}.{entry.module}"

    def load(self) -> None:
        """Import the handler's module, and determine how the handler must be called."""
        module: ModuleType = import_module(self._module)
        self.request_class = keys.message_classes(self.key)[0]
        self.handle_raw = getattr(module, "handle_raw", None)
        self.handle = getattr(module, "handle", None)
        assert self.handle_raw or self.handle, f"{self._module} has no handler"
        self.is_coroutine = self.handle_raw is None and iscoroutinefunction(self.handle)
        self.is_generator = self.handle_raw is None and isgeneratorfunction(self.handle)
        self.error_response = getattr(module, "error_response", None)
        self.unsupported_version = getattr(module, "unsupported_version", None)
        self.loaded = True


class _Encoded(Raw):
    """A response that already has its size and header."""

    __slots__ = ("frame",)

    def __init__(self, frame: "EncodedResponse") -> None:
        super().__init__(())
        self.frame = frame


class Dispatcher:
    """The network layer's ``Service``: it calls a frame's handler and encodes the response."""

    def __init__(
        self, broker: RequestServices, compatibility: str = "latest", topic_ids: bool = True
    ) -> None:
        self.admin_fence: AdminFence | None = None  # None on a standalone broker
        self._broker = broker
        self._now = broker.clock.monotonic
        self._starting: asyncio.Event | None = None  # set when held requests may be served
        offered = offered_versions(compatibility, topic_ids)
        self._console_versions = _latest_versions(topic_ids)
        self._routes = {
            key: Route(HANDLERS[key], *offered.get(key, _NO_VERSIONS), broker.apis[key])
            for key in self._console_versions
        }
        for key, entry in PRIVATE_HANDLERS.items():
            self._routes[key] = Route(entry, entry.min_version, entry.max_version, broker.apis[key])

    def hold_clients(self) -> None:
        """Delay client requests until :meth:`release_clients` is called.

        This is used during startup, because a broker that has not loaded its metadata and replicas
        would report every topic and group as unknown.
        """
        self._starting = asyncio.Event()

    def release_clients(self) -> None:
        """Serve the held requests, and stop holding new ones."""
        if self._starting is not None:
            self._starting.set()
            self._starting = None

    def serve(self, connection: "Connection", frame: memoryview) -> "EncodedResponse | Pending":
        """Handle one request frame, and return its encoded response or a ``Pending``."""
        size = len(frame)
        if size < _HEADER.size:
            raise MalformedFrame(f"a request of {size} bytes has no whole header")
        key, version, correlation_id, length = _HEADER.unpack_from(frame)
        route = self._routes.get(key)
        if route is None:
            raise MalformedFrame(f"unknown API key {key}{_reason(key)}")
        if not (route.min_version <= version <= route.max_version or self._is_exempt(frame)):
            if key == API_VERSIONS:
                return self._unsupported_api_versions(correlation_id)
            if route.max_version < 0:
                raise MalformedFrame(f"unknown API key {key}")
            raise MalformedFrame(
                f"{route.name} version {version} is not supported, "
                f"{route.min_version} to {route.max_version} are"
            )
        if size > REQUEST_BYTES_MAX and key not in (PRODUCE, keys.APPEND_COPY):
            raise MalformedFrame(
                f"a {route.name} request of {size} bytes exceeds {REQUEST_BYTES_MAX}"
            )
        at = _HEADER.size
        if key == CONTROLLED_SHUTDOWN and version == 0:
            at = _HEADER_V0_SIZE
        else:
            if length > 0:
                at += length
                client_id = frame[_HEADER.size : at].tobytes()
                if client_id != connection.client_id_bytes:
                    connection.set_client_id(client_id)
            elif length < -1:
                raise MalformedFrame(f"a client id of {length} bytes")
            elif connection.client_id_bytes:
                connection.set_client_id(b"")
            if version >= route.flexible_since:
                if at < size and not frame[at]:
                    at += 1  # no tagged fields: the common case
                else:
                    at = headers.parse_request_header(frame, 0)[1]
            if at > size:
                raise MalformedFrame("the client id is longer than the request")
        connection.lane = route.lane
        body = frame[at:]
        request = Request(key, version, correlation_id, connection.client_id, body, connection)
        quotas = self._broker.quotas
        if quotas is not None:
            quotas.on_request(request, size)
        counter = route.counter
        counter.count += 1
        started_at = self._now() if counter.count >= counter.due else 0.0
        try:
            if not route.loaded:
                route.load()
            if self._starting is not None and key not in _SERVED_WHILE_STARTING:
                response: Response | Pending = self._hold(route, request, self._starting)
            else:
                response = self._call(route, request)
            if response.__class__ is Pending:
                response.request = request
                if quotas is not None:
                    quotas.on_delayed(request)
                counter.waited += 1
                if not response.since:
                    response.since = self._now()
                if started_at:
                    counter.record_sample(started_at, response.since, immediate=False)
                return response
            encoded = self._encode(request, cast("Response", response))
        except Exception as error:
            encoded = self._encode_error(route, request, error)
        if started_at:
            counter.record_sample(started_at, self._now())
        return encoded

    def _is_exempt(self, frame: memoryview) -> bool:
        """Return whether a request may use a version that the ``compatibility`` setting hides.

        The console and other brokers may: replication and the verification of transactions have
        fixed request versions.
        """
        key, version, _, length = _HEADER.unpack_from(frame)
        low, high = self._console_versions.get(key, _NO_VERSIONS)
        client_id = frame[_HEADER.size : _HEADER.size + max(length, 0)]
        return low <= version <= high and re.fullmatch(_EXEMPT_CLIENT_IDS, client_id) is not None

    def encode(self, pending: Pending) -> "EncodedResponse":
        """Return the encoded response of a completed :class:`Pending`."""
        request = pending.request
        assert request is not None
        route = self._routes[request.key]
        try:
            if pending.error is not None:
                raise pending.error
            response = pending.response
            if isinstance(response, _Encoded):
                encoded: EncodedResponse = response.frame
            else:
                encoded = self._encode(request, response)
        except Exception as error:
            encoded = self._encode_error(route, request, error)
        route.counter.record_delay(self._now() - pending.since)
        return encoded

    async def drain(self, timeout: float) -> None:
        """Wait up to ``timeout`` seconds for background tasks, then cancel the rest."""
        if self._starting is not None:
            timeout = 0  # held requests will never be served
        if self._broker.background_tasks:
            _, unfinished = await asyncio.wait(self._broker.background_tasks, timeout=timeout)
            for task in unfinished:
                task.cancel()
            if unfinished:
                await asyncio.wait(unfinished)

    def _hold(self, route: Route, request: Request, started: asyncio.Event) -> Pending:
        """Call the handler once the broker has started; the connection is paused meanwhile."""
        if not request.connection.keep_frame():
            request.body = memoryview(bytearray(request.body))

        async def serve_later() -> "Response | Pending":
            try:
                async with asyncio.timeout(_HOLD_SECONDS):
                    await started.wait()
            except TimeoutError:
                raise Disconnect("the broker has no metadata from a controller yet") from None
            if request.connection.closed and expects_response(
                route.key, request.version, request.body
            ):
                return None
            response = self._call(route, request)
            if isinstance(response, Pending):
                response.request = request
            return response

        return respond_in_task(self._broker, serve_later())

    def _call(self, route: Route, request: Request) -> "Response | Pending":
        """Call the API's handler, and return its response or a ``Pending``.

        The handler may take the undecoded bytes or the decoded request. A handler of decoded
        requests may be a function, a generator or a coroutine.
        """
        if route.handle_raw is not None:
            return route.handle_raw(self._broker, request)
        response = self._call_decoded(route, request)
        if route.key in AUDITED and audit_files():
            if isinstance(response, Pending):
                response.request = request
            return respond_after(self._broker, response, audit_synced)
        return response

    def _call_decoded(self, route: Route, request: Request) -> "Response | Pending":
        request.message = body = codec.decode(route.request_class, request.body, request.version)
        assert route.handle is not None
        if self.admin_fence is not None and route.key in keys.ADMIN_WRITES:
            self.admin_fence.check_age(request.connection.since)
            if route.is_coroutine:  # the others do not use the metadata store
                handle = partial(route.handle, self._broker, request, body)
                guarded = self.admin_fence.guard(request.connection, handle)
                return respond_in_task(self._broker, self._encode_later(request, guarded))
        result = route.handle(self._broker, request, body)
        if route.is_generator:
            finished = time_slicing.run_slice(result, self._now)
            if finished is not None:
                return cast("Response | Pending", finished.value)
            result = self._broker.scheduler.complete(result)
        elif not route.is_coroutine:
            return cast("Response | Pending", result)
        return respond_in_task(self._broker, self._encode_later(request, result))

    async def _encode_later(
        self, request: Request, work: "Coroutine[Any, Any, Response | Pending]"
    ) -> "Response | Pending":
        """Await the response of ``work``, and encode it in steps that let other requests run."""
        response = await work
        if response is None or isinstance(response, Pending | Raw | bytes):
            return response
        if self._broker.quotas is not None:
            response = self._broker.quotas.on_response(request, response)
        message = cast("Message", response)
        self._count_errors(request, message)
        key, version, correlation_id = request.key, request.version, request.correlation_id
        parts = await self._broker.scheduler.complete(time_slicing.encode_parts(message, version))
        prefix = headers.response_prefix(key, version, correlation_id, size_of(parts))
        return _Encoded(prefix + parts[0] if len(parts) == 1 else [prefix, *parts])

    def _count_errors(self, request: Request, message: "Message") -> None:
        if has_error(message):
            self._broker.apis[request.key].errors += 1

    def _encode(self, request: Request, response: "Response") -> "EncodedResponse":
        if self._broker.quotas is not None:
            response = self._broker.quotas.on_response(request, response)
        key, version, correlation_id = request.key, request.version, request.correlation_id
        if response.__class__ is bytes:
            return headers.response_prefix(key, version, correlation_id, len(response)) + response
        if response.__class__ is Raw:
            parts = response.parts
            return [headers.response_prefix(key, version, correlation_id, size_of(parts)), *parts]
        if response is None:
            return None
        message = cast("Message", response)
        self._count_errors(request, message)
        return headers.encode_response(correlation_id, message, version)

    def _encode_error(self, route: Route, request: Request, error: Exception) -> "EncodedResponse":
        """Return the encoded error response for a handler's ``error``.

        If the API's response cannot report the error, raise an exception that closes the
        connection.
        """
        if isinstance(error, KafkaError) and route.error_response and request.message is not None:
            response = route.error_response(without_frames(error).code, request.message)
            return self._encode(request, response)
        route.counter.errors += 1
        name = f"{route.name} v{request.version}"
        if isinstance(error, MalformedFrame | Disconnect):
            raise type(error)(f"{name}: {error}") from without_frames(error)
        raise RequestFailed(f"{name} failed") from error

    def _unsupported_api_versions(self, correlation_id: int) -> bytes:
        """Return the response to an ApiVersions request whose version is not supported.

        The response is encoded in version 0, which every client can read (KIP-511).
        """
        route = self._routes[API_VERSIONS]
        if not route.loaded:
            route.load()
        assert route.unsupported_version is not None
        response = route.unsupported_version(route.min_version, route.max_version)
        return headers.encode_response(correlation_id, response, 0)
