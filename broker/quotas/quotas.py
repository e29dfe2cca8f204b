"""Quota throttling of requests: the interface that the dispatcher and the handlers use.

The dispatcher calls :meth:`Quotas.on_request` before a handler and :meth:`Quotas.on_response` when
the response is ready. In between, the handlers of Fetch and of the APIs that create or delete
partitions check their own quotas. A client over its quota gets the response immediately, with
``throttle_time_ms`` set, and its connection is muted for that time (KIP-219).

Requests that would not be throttled may take a fast path (:meth:`Quotas.headroom`). It reserves
nothing: it records its usage before any other connection runs, so shared and changed quotas hold.
"""

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from struct import Struct
from typing import TYPE_CHECKING, Final, cast

from kavka.broker.network.writer import size_of as bytes_of
from kavka.broker.quotas.entities import (
    CONSUMER_BYTE_RATE,
    CONTROLLER_MUTATION_RATE,
    PRODUCER_BYTE_RATE,
    REQUEST_PERCENTAGE,
    ClientEntity,
)
from kavka.broker.quotas.meters import ClientQuota
from kavka.broker.quotas.rates import ByteRate, TokenBucket, exceeded
from kavka.broker.quotas.usage import QuotaWindow
from kavka.broker.requests.request import THROTTLE_EXEMPT, Raw
from kavka.protocol import codec, keys
from kavka.protocol.headers import PRODUCE
from kavka.replication.partitions.rate import Rate

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.broker.quotas.bandwidth import InstanceBandwidth
    from kavka.broker.requests.request import Part, Request, Response
    from kavka.protocol.schema import Message
    from kavka.runtime.clock import Clock


FIELD: Final = "throttle_time_ms"
MS_MAX: Final = 2**31 - 1
_INT32: Final = Struct(">i")


def with_throttle(key: int, version: int, response: "Response", ms: int) -> "Response":
    """Return ``response`` with a throttle time of at least ``ms``, if its version has the field."""
    if response is None:
        return None
    if isinstance(response, Raw):
        if not _comes_first(key, version):
            return response
        head, *rest = response.parts
        assert isinstance(head, bytes | bytearray), "the throttle time is in the first part"
        return Raw([_patched(head, ms), *rest])
    if isinstance(response, bytes):
        if _comes_first(key, version):
            return _patched(response, ms)
        message = codec.decode(keys.message_classes(key)[1], memoryview(response), version)
        return codec.encode(_set(message, ms), version)
    return _set(response, ms)


def _comes_first(key: int, version: int) -> bool:
    """Return whether the throttle time is the first field of this response version."""
    fields = keys.message_classes(key)[1].FIELDS
    first = next((each for each in fields if each.present(version) and each.tag is None), None)
    return first is not None and first.name == FIELD


def _patched(body: bytes | bytearray, ms: int) -> bytes:
    current = _INT32.unpack_from(body)[0]
    return _INT32.pack(max(current, ms)) + body[_INT32.size :]


def _set(message: "Message", ms: int) -> "Message":
    current = cast("int | None", getattr(message, FIELD, None))
    if current is not None:
        setattr(message, FIELD, max(current, ms))
    return message


EXEMPT_APIS: Final = frozenset((4, 5, 6, 7, 17, 27, 36, 58, *range(83, 88)))
"""The APIs exempt from quotas: inter-broker requests, SASL authentication and Envelope.

The request inside an Envelope is charged to its original sender.
"""

PERCENT_OF_SECOND: Final = 100.0  # request_percentage refers to the one request handler thread
_UNLIMITED: Final = 2**31 - 1  # the largest max_bytes of a Fetch
_SHORTEST: Final = 0.0005  # seconds; anything shorter rounds to 0 ms


class Quotas:
    """The client quotas and bandwidth limits of one broker. Owned by the event loop."""

    def __init__(
        self,
        clock: "Clock",
        window: QuotaWindow,
        *,
        burst: float | None = None,
        is_replica: Callable[[int], bool] = lambda broker_id: broker_id >= 0,
        producer_default: float | None = None,
        consumer_default: float | None = None,
    ) -> None:
        """Create the quotas.

        ``producer_default`` and ``consumer_default`` are the bytes per second allowed to clients
        without a quota. ``burst`` is how many seconds' worth of its quota a client may use at once;
        None allows a whole quota window.

        ``is_replica`` returns whether a replica id belongs to another live broker. Only those
        brokers' fetches are exempt from quotas. A Fetch with any other replica id is treated as a
        client's.
        """
        self._now = clock.monotonic
        self._window = window
        self._burst = burst
        self._is_replica = is_replica
        byte_rate = partial(ByteRate, window, burst)
        self.produce_quota = ClientQuota[ByteRate](byte_rate, window, producer_default)
        self.fetch_quota = ClientQuota[ByteRate](byte_rate, window, consumer_default)
        self.request_quota = ClientQuota[Rate](window.rate, window)
        self.mutation_quota = ClientQuota[TokenBucket](lambda now: TokenBucket(window, now), window)
        self.instance: InstanceBandwidth | None = None
        self._timing = False

    @property
    def has_limits(self) -> bool:
        return self.instance is not None or any(
            quota.has_limits
            for quota in (
                self.produce_quota,
                self.fetch_quota,
                self.request_quota,
                self.mutation_quota,
            )
        )

    def set(self, entity: ClientEntity, key: str, limit: float | None) -> None:
        """Set or remove one limit of an entity."""
        if key == PRODUCER_BYTE_RATE:
            self.produce_quota.set(entity, limit)
        elif key == CONSUMER_BYTE_RATE:
            self.fetch_quota.set(entity, limit)
        elif key == CONTROLLER_MUTATION_RATE:
            self.mutation_quota.set(entity, limit)
        else:
            assert key == REQUEST_PERCENTAGE, key
            self.request_quota.set(entity, limit)
            self._timing = self.request_quota.has_limits

    # -- request lifecycle ----------------------------------------------------------------------

    def on_request(self, request: "Request", size: int) -> None:
        """Start accounting for a request of ``size`` bytes, before its handler runs."""
        request.size = size
        request.throttle = 0.0
        request.started = self._now() if self._timing else 0.0

    def on_delayed(self, request: "Request") -> None:
        """Record the handler time of a request whose response is delayed."""
        if self._timing and request.key not in EXEMPT_APIS and request.throttle >= 0.0:
            self._count_time(request, self._now())

    def on_response(self, request: "Request", response: "Response") -> "Response":
        """Record the request's usage, and throttle the client if it is over a quota.

        Returns the response, with the throttle time set if the connection was muted.
        """
        try:
            wait = request.throttle
        except AttributeError:
            return response  # the request arrived before any quota was set
        key = request.key
        if wait < 0.0 or key in EXEMPT_APIS:
            return response
        now = self._now()
        connection = request.connection
        if key == PRODUCE:
            meter = self.produce_quota.meter(connection.principal, request.client_id, now)
            if meter and (excess := meter.usage.counter.count(request.size, meter.limit, now)):
                wait = max(wait, excess)
        if self._timing and (excess := self._count_time(request, now)):
            wait = max(wait, excess)
        if self.instance is not None:
            wait = max(wait, self.instance.take(connection, request.size, size_of(response), now))
        if wait < _SHORTEST:
            return response
        ms = min(round(wait * 1000), MS_MAX)
        connection.mute(ms / 1000)
        return with_throttle(key, request.version, response, ms)

    def _count_time(self, request: "Request", now: float) -> float:
        """Record a request's handler time, and return the throttle time for ``request_percentage``.

        The result is at most ``quota.window.size.seconds``.
        """
        started, request.started = request.started, 0.0
        meter = self.request_quota.meter(request.connection.principal, request.client_id, now)
        if meter is None:
            return 0.0
        rate = meter.usage.counter
        if started:
            rate.record((now - started) * PERCENT_OF_SECOND, now)
        excess = rate.excess(meter.limit, now)
        return excess and min(excess, self._window.seconds)

    # -- fast paths -----------------------------------------------------------------------------

    def is_unthrottled(self, connection: "Connection") -> bool:
        """Return whether a connection's empty Fetch responses can skip :meth:`charge_fetch`."""
        principal, client_id, now = connection.principal, connection.client_id, self._now()
        if self.fetch_quota.meter(principal, client_id, now):
            return False
        time = self.request_quota.meter(principal, client_id, now)
        return time is None or not time.usage.counter.excess(time.limit, now)

    def headroom(self, connection: "Connection", now: float) -> float:
        """Return how many bytes of Produce requests a fast path may handle without throttling.

        Their handler time is not known yet. If it exceeds the quota, the next request is throttled.
        """
        principal, client_id = connection.principal, connection.client_id
        time = self._timing and self.request_quota.meter(principal, client_id, now)
        if time and time.usage.counter.headroom(time.limit, now) <= 0.0:
            return 0.0
        meter = self.produce_quota.meter(principal, client_id, now)
        headroom = meter.usage.counter.headroom(meter.limit, now) if meter else inf
        if self.instance is None:
            return headroom
        return min(headroom, self.instance.headroom(connection, now))

    def record_fast_path(self, connection: "Connection", size: int, started: float) -> None:
        """Record ``size`` bytes of Produce requests, and the handler time since ``started``.

        The responses do not count against the bandwidth limit, because they are small.
        """
        principal, client_id, now = connection.principal, connection.client_id, self._now()
        if meter := self.produce_quota.meter(principal, client_id, now):
            meter.usage.counter.record(size, meter.limit, now)
        if self._timing and (time := self.request_quota.meter(principal, client_id, now)):
            time.usage.counter.record((now - started) * PERCENT_OF_SECOND, now)
        if self.instance is not None:
            self.instance.take(connection, size, 0, now)

    # -- Fetch ----------------------------------------------------------------------------------

    def fetch_limit(self, request: "Request", replica_id: int) -> int | None:
        """Return the most bytes that a Fetch response may have under the client's quota.

        Return None if the request is exempt from quotas, as a follower's fetch is. Otherwise the
        caller must pass the response to :meth:`charge_fetch`.
        """
        if not _is_tracked(request):
            return None
        if self._is_replica(replica_id):
            request.throttle = THROTTLE_EXEMPT
            return None
        meter = self.fetch_quota.meter(request.connection.principal, request.client_id, self._now())
        if meter is None:
            return _UNLIMITED
        # Kafka allows a whole window's worth (KAFKA-9677), since more would be throttled even
        # after a long pause. A fraction of that gives a smoother flow.
        seconds = self._window.burst if self._burst is None else self._window.seconds
        return max(int(meter.limit * seconds), 0)

    def charge_fetch(self, request: "Request", parts: "Sequence[Part]") -> bool:
        """Count a Fetch response against the client's quotas, and return whether it may be sent.

        If the client is over its quota, nothing is counted and the result is False. The caller must
        then send an empty response.
        """
        principal, client_id, now = request.connection.principal, request.client_id, self._now()
        time = self._timing and self.request_quota.meter(principal, client_id, now)
        if time and (excess := time.usage.counter.excess(time.limit, now)):
            passes, wait = False, min(excess, self._window.seconds)
        elif meter := self.fetch_quota.meter(principal, client_id, now):
            passes, wait = meter.usage.counter.try_count(bytes_of(parts), meter.limit, now)
        else:
            return True
        if wait:
            request.throttle = max(request.throttle, wait)
        return passes

    # -- controller mutations ---------------------------------------------------------------------

    def mutations(self, request: "Request", *, strict: bool) -> Callable[[int], None] | None:
        """Return a callback that enforces the client's controller mutation quota, if it has one.

        The caller passes the callback the number of partitions that are about to be created or
        deleted. With ``strict``, the callback raises THROTTLING_QUOTA_EXCEEDED once the quota is
        used up. Set ``strict`` only for request versions that support that error. Without
        ``strict``, the request succeeds and the client is throttled afterwards.
        """
        if not self.mutation_quota.has_limits or not _is_tracked(request):
            return None
        meter = self.mutation_quota.meter(request.principal, request.client_id, self._now())
        if meter is None:
            return None
        bucket, limit = meter.usage.counter, meter.limit

        def count(partitions: int) -> None:
            now = self._now()
            if strict:
                debt = bucket.debt(limit, now)
                if debt <= 0:
                    bucket.take(partitions, limit, now)
                    return
            else:
                bucket.take(partitions, limit, now)
                debt = bucket.debt(limit, now)
            request.throttle = max(request.throttle, debt)
            if strict:
                raise exceeded()

        return count


def _is_tracked(request: "Request") -> bool:
    """Return whether quotas were already set when the request arrived."""
    return hasattr(request, "throttle")


def size_of(response: "Response") -> int:
    """Return the size of an encoded response. Message objects are small and count as 0."""
    if isinstance(response, bytes):
        return len(response)
    return bytes_of(response.parts) if isinstance(response, Raw) else 0
