"""The owner of the walk over produced records: the form in which it runs, and what it costs."""

from collections.abc import Callable
from enum import IntEnum
from typing import Final

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.budget import HEADER_COST, RECORD_COST, Budget
from kavka.protocol.records.walk import Malformed, Payload, Summary, walk

_SHORT_BYTES_MAX: Final = 512  # a copy of so few records does not pay
_LARGE_RECORD_BYTES: Final = 2048  # copying it takes as long as reading its sizes through a view
_HEADERS: Final = 4  # an index into a Summary

type Walk = Callable[[Payload, int, int], Summary]


class Form:
    """The walk as CPython or numba runs it, and the charges for a record and for a header.

    ``walk_short`` costs less to start, and takes payloads of up to ``short_bytes_max``.
    ``walk_long`` takes the others, and lets other threads run.
    """

    # A named tuple's fields would take ten times as long to read.
    __slots__ = ("header_cost", "record_cost", "short_bytes_max", "walk_long", "walk_short")

    def __init__(
        self,
        walk_short: Walk,
        walk_long: Walk,
        short_bytes_max: int,
        record_cost: int,
        header_cost: int,
    ) -> None:
        self.walk_short = walk_short
        self.walk_long = walk_long
        self.short_bytes_max = short_bytes_max
        self.record_cost = record_cost
        self.header_cost = header_cost


def _interpret_long(payload: Payload, count: int, headers_max: int) -> Summary:
    has_large_records = len(payload) > count * _LARGE_RECORD_BYTES
    return walk(payload if has_large_records else bytes(payload), count, headers_max)


INTERPRETED: Final = Form(walk, _interpret_long, _SHORT_BYTES_MAX, RECORD_COST, HEADER_COST)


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
        run = form.walk_long if len(payload) > form.short_bytes_max else form.walk_short
        try:
            summary = run(payload, count, budget.left // form.header_cost)
        except IndexError:
            raise KafkaError(ErrorCode.INVALID_RECORD, "a record is truncated") from None
        except Malformed as error:
            raise KafkaError(ErrorCode.INVALID_RECORD, str(error)) from None
        if headers := summary[_HEADERS]:
            budget.spend(headers * form.header_cost)  # raises if the walk has stopped early
        self.records += count
        return summary


walker: Final = Walker()
