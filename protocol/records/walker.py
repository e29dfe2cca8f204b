"""The owner of the walk over produced records: the form in which it runs, and what it costs."""

from collections.abc import Callable
from enum import IntEnum
from typing import Final, NamedTuple

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.budget import HEADER_COST, RECORD_COST, Budget
from kavka.protocol.records.walk import Malformed, Payload, Summary, walk

SHORT_PAYLOAD_BYTES: Final = 64 * 1024
_LARGE_RECORD_BYTES: Final = 2048  # copying it takes as long as reading its sizes through a view
_HEADERS: Final = 4  # an index into a Summary


class Form(NamedTuple):
    """The walk as CPython or numba runs it, and the charges for a record and for a header."""

    walk_short: Callable[[bytes, int, int], Summary]
    walk_long: Callable[[Payload, int, int], Summary]  # lets other threads run
    record_cost: int
    header_cost: int


def _interpret_long(payload: Payload, count: int, headers_max: int) -> Summary:
    has_large_records = len(payload) > count * _LARGE_RECORD_BYTES
    return walk(payload if has_large_records else bytes(payload), count, headers_max)


INTERPRETED: Final = Form(walk, _interpret_long, RECORD_COST, HEADER_COST)


class WalkState(IntEnum):
    """The progress towards the compiled form. DescribeStatistics sends these numbers."""

    INTERPRETED = 0  # without the extra, or in a test's broker
    WAITING = 1  # interpreted until the broker is busy, and the compiler has finished
    COMPILED = 2
    FAILED = 3  # interpreted for good


class Walker:
    """The entrance to the walk. Any thread may use it, also while its form is replaced."""

    __slots__ = ("form", "records", "state")

    def __init__(self) -> None:
        self.form = INTERPRETED
        self.state = WalkState.INTERPRETED
        self.records = 0  # walked so far; threads may lose some of the count

    def scan(self, payload: Payload, count: int, budget: Budget) -> Summary:
        """Check the lengths in ``count`` records. Raises KafkaError INVALID_RECORD.

        ``budget`` is charged only for the records' headers, whose number the caller cannot know.
        """
        form = self.form
        header_cost = form.header_cost
        try:
            if len(payload) > SHORT_PAYLOAD_BYTES:
                summary = form.walk_long(payload, count, budget.left // header_cost)
            else:
                content = payload if isinstance(payload, bytes) else payload.tobytes()
                summary = form.walk_short(content, count, budget.left // header_cost)
        except IndexError:
            raise KafkaError(ErrorCode.INVALID_RECORD, "a record is truncated") from None
        except Malformed as error:
            raise KafkaError(ErrorCode.INVALID_RECORD, str(error)) from None
        if headers := summary[_HEADERS]:
            budget.spend(headers * header_cost)  # raises if the walk has stopped early
        self.records += count
        return summary


walker: Final = Walker()
