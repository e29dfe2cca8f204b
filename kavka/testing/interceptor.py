"""The layer between a test broker's connections and its request handlers.

It records requests and injects faults. It also shields clients from things that happen only in
tests: a reset, a jump of the clock and a frozen date.
"""

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from kavka.broker.requests.request import Disconnect, Pending
from kavka.protocol import codec, headers, keys
from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.batch import HEADER_SIZE, read_header
from kavka.testing.error_responses import error_response, fetch_error_response, share_error_response
from kavka.testing.fault_rules import (
    DELAY,
    DISCONNECT,
    ERROR,
    LOSE_RESPONSE,
    SILENCE,
    FaultRules,
    Release,
    Rule,
    release_all,
)
from kavka.testing.request_log import FIRST_PRIVATE_KEY, RequestLog

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.network.connection import Connection, Service
    from kavka.broker.network.writer import EncodedResponse
    from kavka.testing.environment import FixtureClock

INTER_BROKER_LISTENER: Final = "BROKERS"
"""The listener that cluster members use among themselves. Its requests are not intercepted."""

_PRODUCE: Final = 0
_FETCH: Final = 1
_OFFSET_COMMIT: Final = 8
_INCREMENTAL_ALTER_CONFIGS: Final = 44
_CONSUMER_GROUP_HEARTBEAT: Final = 68
_SHARE_GROUP_HEARTBEAT: Final = 76
_SHARE_FETCH: Final = 78
_SHARE_SESSION_APIS: Final = (78, 79)  # ShareFetch, ShareAcknowledge
_SASL_APIS: Final = (17, 36)  # SaslHandshake, SaslAuthenticate
_TOPIC_CREATING_APIS: Final = (3, 10, 78)  # Metadata, FindCoordinator, ShareFetch (its state topic)
_FIRST_COMMIT_WITH_MEMBER_EPOCH: Final = 9
_REASON: Final = "injected fault"


class Interceptor:
    """The state for recording requests and injecting faults, shared by a fixture's brokers.

    Thread-safe.
    """

    def __init__(self, clock: "FixtureClock") -> None:
        self.clock = clock
        self.faults = FaultRules()
        self.requests = RequestLog()
        self.delayed: dict[Pending, Release] = {}
        """Responses that a delay fault has not sent yet."""
        self.original_log_levels: dict[logging.Logger, int] = {}
        """The levels that loggers had before a client changed them (KIP-412)."""
        self._lock = threading.Lock()
        self._postponed: list[Release] | None = None  # None unless a reset is running

    def wrap(self, broker: "Broker", service: "Service") -> "Service":
        """Wrap a broker's request ``service`` so that requests are recorded and faults injected.

        The broker calls this method through its ``World.between`` hook.
        """
        return _InterceptedService(self, broker, service)

    @contextmanager
    def resetting(self) -> Iterator[None]:
        """Prepare for a reset of the test fixture, which the caller runs inside the ``with`` block.

        This removes all faults, sends delayed responses, restores log levels, and finally clears
        the request log. Requests that could auto-create a topic are postponed until the block ends.
        Otherwise a running client could recreate a topic before the reset has seen the topic
        disappear, and the reset would wait forever.
        """
        with self._lock:
            self._postponed = []
        try:
            self.faults.clear()
            release_all(self.delayed.copy().values())
            self.delayed.clear()
            while self.original_log_levels:
                logger, level = self.original_log_levels.popitem()
                logger.setLevel(level)
            yield
            self.requests.clear()
        finally:
            with self._lock:
                postponed, self._postponed = self._postponed, None
            release_all(postponed or ())

    def postpone(self, release: Release) -> bool:
        """Arrange for ``release`` to be called when the current reset of the fixture has finished.

        Return False, and do nothing, if no reset is in progress.
        """
        with self._lock:
            if self._postponed is not None:
                self._postponed.append(release)
            return self._postponed is not None


class _InterceptedService:
    """A ``Service`` that forwards requests to the real one, unless a fault intervenes."""

    def __init__(self, shared: Interceptor, broker: "Broker", service: "Service") -> None:
        self._shared = shared
        self._broker = broker
        self._service = service

    def serve(self, connection: "Connection", frame: memoryview) -> "EncodedResponse | Pending":
        key = int.from_bytes(frame[:2], "big")
        if connection.listener == INTER_BROKER_LISTENER or not self._intercepts(key):
            return self._service.serve(connection, frame)
        node_id = self._broker.node_id
        if key < FIRST_PRIVATE_KEY:
            self._shared.requests.add_topics(self._broker.metadata.topics, node_id)
            self._shared.requests.add(frame, connection.peer, node_id)
        topics = partial(self._topics, frame)
        rule = self._shared.faults.choose(key, _client_id(frame), node_id, topics)
        if rule is None:
            return self._forward(key, connection, frame)
        return self._inject(rule, key, connection, frame)

    def encode(self, pending: Pending) -> "EncodedResponse":
        if pending.request is not None:
            return self._service.encode(pending)
        if pending.error is not None:
            raise pending.error
        return cast("EncodedResponse", pending.response)  # one of ours, encoded by _relay

    def _intercepts(self, key: int) -> bool:
        """Return whether this wrapper should record requests with API ``key`` and inject faults.

        A SASL connection has two such wrappers. The wrapper around the authenticator handles the
        SASL requests, and the wrapper around the request dispatcher handles all other requests.
        """
        expects_raw_token = getattr(
            self._service, "expects_raw_token", None
        )  # only authenticators have it
        return expects_raw_token is None or (key in _SASL_APIS and not expects_raw_token)

    # -- forwarding -----------------------------------------------------------------------------

    def _forward(
        self, key: int, connection: "Connection", frame: memoryview
    ) -> "EncodedResponse | Pending":
        if key == _PRODUCE:
            with self._shared.clock.not_before_real_date():
                return self._service.serve(connection, frame)
        if key in _TOPIC_CREATING_APIS:
            pending = Pending(exclusive=True)
            resume = partial(self._resume, pending, connection, memoryview(bytes(frame)))
            if self._shared.postpone(partial(self._broker.loop.call_soon_threadsafe, resume)):
                return pending
        elif key in (_CONSUMER_GROUP_HEARTBEAT, _SHARE_GROUP_HEARTBEAT, _OFFSET_COMMIT):
            if self._is_from_deleted_group(key, frame):
                return self._error(ErrorCode.UNKNOWN_MEMBER_ID, connection, frame)
        elif key == _INCREMENTAL_ALTER_CONFIGS:
            self._save_log_levels(key, frame)
        return self._service.serve(connection, frame)

    def _resume(self, pending: Pending, connection: "Connection", frame: memoryview) -> None:
        if pending.cancelled:
            return
        try:
            result = self._service.serve(connection, frame)
        except Exception as error:
            pending.fail(error)
        else:
            self._relay(result, pending, partial(_complete, pending))

    def _is_from_deleted_group(self, key: int, frame: memoryview) -> bool:
        """Return whether the request is from a KIP-848 or share consumer whose group was deleted.

        Kafka answers such a request with GROUP_ID_NOT_FOUND, which is fatal to the consumer. That
        is rare in production, where a group disappears only after minutes without heartbeats. In a
        test, however, a reset or a clock jump can delete the group between two heartbeats. The
        caller therefore answers with UNKNOWN_MEMBER_ID, which makes the consumer rejoin, as a
        classic consumer does.
        """
        first = _FIRST_COMMIT_WITH_MEMBER_EPOCH if key == _OFFSET_COMMIT else 0
        if not first <= _version(frame) <= self._max_version(key):
            return False
        _, request = _decode(frame)
        if key == _OFFSET_COMMIT:
            groups = self._broker.groups.registry
            return (
                request.generation_id_or_member_epoch >= 0
                and groups.status(request.group_id) is ErrorCode.NONE
                and groups.find(request.group_id) is None
            )
        if key == _SHARE_GROUP_HEARTBEAT:
            groups = self._broker.groups.registry
            return (
                request.member_epoch > 0
                and groups.status(request.group_id) is ErrorCode.NONE
                and (groups.find_share(request.group_id) or groups.find(request.group_id)) is None
            )
        error, _ = self._broker.groups.consumers.describe(request.group_id)
        return request.member_epoch != 0 and error is ErrorCode.GROUP_ID_NOT_FOUND

    def _save_log_levels(self, key: int, frame: memoryview) -> None:
        from kavka.broker.config_changes import ConfigResourceType
        from kavka.broker.logging import levels

        if not 0 <= _version(frame) <= self._max_version(key):
            return
        for resource in _decode(frame)[1].resources:
            if resource.resource_type == ConfigResourceType.BROKER_LOGGER:
                for name in levels.levels().keys() & {each.name for each in resource.configs}:
                    logger = logging.getLogger(name)
                    self._shared.original_log_levels.setdefault(logger, logger.level)

    def _max_version(self, key: int) -> int:
        return self._broker.offered_versions.get(key, (0, -1))[1]

    def _relay(
        self,
        result: "EncodedResponse | Pending",
        outer: Pending,
        deliver: "Callable[[EncodedResponse], None]",
    ) -> None:
        """Wait for the real service's ``result``, and call ``deliver`` with the encoded response.

        ``outer`` is the pending response that the client's connection is waiting for. If there is
        an error, ``outer`` fails and ``deliver`` is not called.
        """

        def ready(inner: Pending) -> None:
            try:
                response = self._service.encode(inner)
            except Exception as error:
                outer.fail(error)
            else:
                deliver(response)

        if not isinstance(result, Pending):
            deliver(result)
        elif result.done:
            ready(result)
        else:
            result.await_with(_Awaiter(ready))
            outer.on_disconnect(result.cancel)

    # -- injecting faults -----------------------------------------------------------------------

    def _inject(
        self, rule: Rule, key: int, connection: "Connection", frame: memoryview
    ) -> "EncodedResponse | Pending":
        action = rule.plan.action
        if action == DISCONNECT:
            raise Disconnect(_REASON)
        if action == ERROR:
            return self._error(rule.code, connection, frame)
        if action == SILENCE:
            pending = Pending(exclusive=True)
            close = partial(self._broker.loop.call_soon_threadsafe, _disconnect, pending)
            self._shared.faults.hold(rule, pending, close)
            return pending
        result = self._forward(key, connection, frame)
        pending = Pending(exclusive=getattr(result, "exclusive", False))
        if isinstance(result, Pending) and result.request is None:  # postponed by a reset
            return result
        self._relay(result, pending, partial(self._withhold, rule, pending))
        return pending

    def _withhold(self, rule: Rule, pending: Pending, response: "EncodedResponse") -> None:
        """Drop, delay or hold the response to a request that has been handled."""
        action, loop = rule.plan.action, self._broker.loop
        release = partial(loop.call_soon_threadsafe, _complete, pending, response)
        if action == LOSE_RESPONSE:
            loop.call_soon(_disconnect, pending)
        elif action == DELAY:
            self._shared.delayed[pending] = release
            loop.call_later(rule.plan.seconds, self._end_delay, pending, response)
        else:
            self._shared.faults.hold(rule, pending, release)

    def _end_delay(self, pending: Pending, response: "EncodedResponse") -> None:
        self._shared.delayed.pop(pending, None)
        _complete(pending, response)

    def _error(
        self, code: ErrorCode, connection: "Connection", frame: memoryview
    ) -> "EncodedResponse":
        header, request = _decode(frame)
        key, version = header.api_key, header.api_version
        if key == _PRODUCE and request.acks == 0:
            raise Disconnect(f"{_REASON}: {code.name} for a request with acks=0")
        if key == _PRODUCE:
            self._note_rejected(request, code)
        response: Any
        if key == _FETCH:
            response = fetch_error_response(self._broker.fetch_sessions, request, version, code)
        elif key in _SHARE_SESSION_APIS:
            sessions = self._broker.share_partitions.sessions
            response = share_error_response(sessions, connection, request, code)
        else:
            response = error_response(key, request, code)
        return headers.encode_response(header.correlation_id, response, version)

    def _note_rejected(self, request: Any, code: ErrorCode) -> None:
        """Report the batches of a Produce request to their partitions, as a failed append does."""
        for topic in request.topic_data:
            name = topic.name or self._broker.metadata.topic_name(topic.topic_id) or ""
            for data in topic.partition_data:
                partition = self._broker.replicas.find(name, data.index)
                if partition is not None and len(data.records or b"") >= HEADER_SIZE:
                    partition.log.producers.note_rejected(read_header(data.records), code)

    def _topics(self, frame: memoryview) -> frozenset[str]:
        """Return the names of the topics that a request refers to.

        This includes topics given by id, and the topics in the request's fetch session or share
        session.
        """
        header, request = _decode(frame)
        topic_name = self._broker.metadata.topic_name
        names: set[str] = set(getattr(request, "topic_names", None) or ())
        names.update(getattr(request, "subscribed_topic_names", None) or ())
        for each in getattr(request, "topic_data", None) or getattr(request, "topics", None) or ():
            name = getattr(each, "name", None) or getattr(each, "topic", None)
            name = name or getattr(each, "topic_name", None)
            names.add(name or topic_name(getattr(each, "topic_id", b"")) or "")
        if header.api_key == _FETCH:
            for session in self._broker.fetch_sessions:
                if session.id == request.session_id:
                    for partition in session.partitions.values():
                        names.update((partition.topic, topic_name(partition.topic_id) or ""))
        elif header.api_key == _SHARE_FETCH:
            for share in self._broker.share_partitions.sessions:
                if (share.group_id, share.member_id) == (request.group_id, request.member_id):
                    names.update(topic_name(topic_id) or "" for topic_id, _ in share.partitions)
        return frozenset(names)


class _Awaiter:
    """Adapter that calls a plain function when a :class:`Pending` response is ready."""

    __slots__ = ("response_ready",)

    def __init__(self, callback: Callable[[Pending], None]) -> None:
        self.response_ready = callback


def _complete(pending: Pending, response: Any) -> None:
    if not (pending.done or pending.cancelled):
        pending.complete(response)


def _disconnect(pending: Pending) -> None:
    if not (pending.done or pending.cancelled):
        pending.fail(Disconnect(_REASON))


def _decode(frame: memoryview) -> tuple[headers.RequestHeader, Any]:
    header, body_start = headers.parse_request_header(frame)
    request_class = keys.message_classes(header.api_key)[0]
    return header, codec.decode(request_class, frame, header.api_version, body_start)


def _version(frame: memoryview) -> int:
    return int.from_bytes(frame[2:4], "big", signed=True)


def _client_id(frame: memoryview) -> str:
    length = int.from_bytes(frame[8:10], "big", signed=True)
    return str(frame[10 : 10 + length], "utf-8", "replace") if length > 0 else ""
