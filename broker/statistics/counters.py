"""Counters for requests per API, traffic per listener, and garbage collection pauses.

Every request is counted, but processing time is sampled: a timed request represents all requests
since the previous sample. The sampling rate depends on the load: every request when requests are
rare or come in short bursts, about one in 32 normally, and one in 270 at thousands of requests per
second. A request that waits (for records, replicas or a coordinator) always has its delay measured,
because delays vary the most.

Like Kafka's ``TotalTimeMs``, a request's time includes all waiting. That time runs from dispatch
until the response is ready, and excludes network time.
"""

import gc
import time
from collections import deque
from collections.abc import Iterator
from functools import cache
from itertools import cycle
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kavka.protocol.schema import Struct


_CODE: Final = "error_code"


def has_error(response: "Struct") -> bool:
    """Return whether a response contains an error code at any level."""
    has_code, inner = _error_fields(type(response))
    if has_code and getattr(response, _CODE):
        return True
    for name in inner:
        value = getattr(response, name)
        if value.__class__ is list:
            if any(map(has_error, value)):
                return True
        elif value is not None and has_error(value):
            return True
    return False


@cache
def _error_fields(cls: "type[Struct]") -> tuple[bool, tuple[str, ...]]:
    """Return where error codes can occur in the struct class ``cls``.

    The first result says whether the struct has an error code field of its own. The second result
    names the fields whose nested structs can contain an error code.
    """
    inner = tuple(
        field.name
        for field in cls.FIELDS
        if isinstance(field.element, type) and any(_error_fields(field.element))
    )
    return any(field.name == _CODE for field in cls.FIELDS), inner


BUCKETS: Final = 28
"""The number of buckets in the latency histogram.

Bucket n counts times from 2ⁿ⁻¹ to 2ⁿ µs. The first bucket counts times below 1 µs, and the last
bucket counts all times above about a minute.
"""

_GAPS: Final = (32, 11, 53, 23, 44, 3, 37, 57, 19, 41, 7, 49, 28, 61, 15, 29)
"""The numbers of requests from one timed request to the next. They average about 32.

The gaps vary, and their sum is prime, so that the sampling does not fall into step with a client
that repeats the same sequence of requests.
"""

_BUSY_GAP: Final = 240  # added to each gap under load; the sum stays prime
_BUSY_SECONDS: Final = 0.0005  # mean request interval below which an API is busy
_RARE_SECONDS: Final = 0.01
_BURST_REQUESTS: Final = 8  # fewer requests in quick succession are no sign of load
_MICROSECONDS: Final = 1_000_000


class ApiCounter:
    """The request metrics of one API. All counters are monotonic."""

    __slots__ = (
        "_accounted",
        "_accounted_immediate",
        "_burst_start",
        "_gaps",
        "_latest",
        "_recent_seconds",
        "count",
        "due",
        "errors",
        "histogram",
        "seconds",
        "waited",
    )

    def __init__(self) -> None:
        self.count = 0  # requests dispatched
        self.errors = 0  # requests that got an error code or no response
        self.seconds = 0.0  # total request time, estimated from samples
        self.histogram = [0] * BUCKETS  # request times
        self.waited = 0  # requests with a delayed response
        self.due = 1  # value of `count` at which the next sample is taken
        self._accounted = 0  # requests whose time is included in `seconds`
        self._accounted_immediate = 0  # immediate responses that are included in the histogram
        self._gaps: Iterator[int] = cycle(_GAPS)
        self._latest = float("-inf")
        self._recent_seconds: deque[float] = deque(maxlen=2)  # times of the latest samples
        self._burst_start = 0  # value of `count` when requests were last rare

    def record_sample(self, began: float, ended: float, *, immediate: bool = True) -> None:
        """Record the processing time of a request that was chosen as a sample.

        ``began`` and ``ended`` are monotonic times in seconds. The caller has already added the
        request to ``count``.
        """
        count = self.count
        weight = count - self._accounted
        seconds = ended - began
        self._recent_seconds.append(seconds)
        self._account(seconds, immediate=immediate)
        passed, self._latest = began - self._latest, began
        if passed > _RARE_SECONDS * weight:
            self._burst_start = count
        if count - self._burst_start < _BURST_REQUESTS:
            self.due = count + 1
        else:
            is_busy = passed < _BUSY_SECONDS * weight
            self.due = count + next(self._gaps) + (_BUSY_GAP if is_busy else 0)

    def settle(self) -> None:
        """Prepare the counters for a reading, so that ``seconds`` covers all of ``count``.

        Otherwise the mean between two readings would be 0 without a sample, and too high after the
        next one. The load may have ended since the gap was chosen, so a new sample is due.
        """
        # The shorter time, so that an outlier, such as compiling a codec, is not multiplied.
        self._account(min(self._recent_seconds, default=0.0), immediate=True)
        self.due = min(self.due, self.count + 1)

    def _account(self, seconds: float, *, immediate: bool) -> None:
        """Count ``seconds`` for each request that has no time yet."""
        self.seconds += seconds * (self.count - self._accounted)
        self._accounted = self.count
        responded = self.count - self.waited
        # The request that reads the counters may start to wait after it was taken for immediate.
        if immediate and responded > self._accounted_immediate:
            self.histogram[_bucket(seconds)] += responded - self._accounted_immediate
            self._accounted_immediate = responded

    def record_delay(self, seconds: float) -> None:
        """Record how long a delayed response waited."""
        self.seconds += seconds
        self.histogram[_bucket(seconds)] += 1


def _bucket(seconds: float) -> int:
    return min(int(seconds * _MICROSECONDS).bit_length(), BUCKETS - 1)


class ListenerTraffic:
    """Monotonic counters for all connections that one listener has had.

    Bytes are those of requests and responses, including size prefixes but not TLS overhead.
    """

    __slots__ = ("accepted", "bytes_in", "bytes_out", "failed_logins", "misdirected", "throttled")

    def __init__(self) -> None:
        self.bytes_in = 0
        self.bytes_out = 0
        self.accepted = 0  # connections accepted
        self.failed_logins = 0  # failed SASL authentications and TLS handshakes
        self.misdirected = 0  # connections that sent TLS or HTTP to a listener that expects neither
        self.throttled = 0  # requests throttled by a quota


class GcStatistics:
    """The number and total duration of garbage collections since :meth:`watch` was called."""

    def __init__(self) -> None:
        self.count = 0
        self.seconds = 0.0
        self._began = 0.0

    def watch(self) -> None:
        """Start counting."""
        gc.callbacks.append(self._note)

    def _note(self, phase: str, about: dict[str, int]) -> None:
        if phase == "start":
            self._began = time.perf_counter()
        else:
            self.count += 1
            self.seconds += time.perf_counter() - self._began


collections = GcStatistics()
"""The process-wide garbage collection metrics. Only ``kavka serve`` enables them."""
