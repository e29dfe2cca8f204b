"""The data model of a history: client operations and their outcomes.

Values are unique: no two sends in a history carry the same value to the same partition. Timestamps
are numbers that increase with real time. Each operation has one for its start and one for the
moment when its outcome was known.
"""

from collections.abc import Mapping, Sequence
from enum import Enum
from typing import NamedTuple

type Partition = tuple[str, int]
type Value = int | str


class Outcome(Enum):
    """The outcome of an operation, as known to its client."""

    OK = "ok"
    FAIL = "fail"  # definitely had no effect: rejected or aborted
    INFO = "info"  # unknown: a timeout, a lost connection or a client crash


class Send(NamedTuple):
    """One produced record, with its offset if the broker returned one."""

    partition: Partition
    value: Value
    offset: int | None = None


class Poll(NamedTuple):
    """The records of one poll, in order of arrival. ``at`` is the time when the poll returned."""

    records: Mapping[Partition, Sequence[tuple[int, Value]]]
    at: int | None = None


type Step = Send | Poll


class Op(NamedTuple):
    """One client operation: a send, a poll, or a transaction that contains several.

    ``client`` identifies one client instance; a restarted client gets a new id. ``moved`` lists the
    partitions whose position was reset (by an assignment or a seek) before this operation, so that
    its polls need not continue from the previous ones. ``ending`` is the time when a transaction
    began to commit, before which its writes must be invisible.
    """

    client: int
    outcome: Outcome
    steps: tuple[Step, ...]
    began: int
    ended: int
    transactional: bool = False
    moved: frozenset[Partition] = frozenset()
    ending: int | None = None

    @property
    def sends(self) -> list[Send]:
        return [step for step in self.steps if isinstance(step, Send)]

    @property
    def polls(self) -> list[Poll]:
        return [step for step in self.steps if isinstance(step, Poll)]


class History(NamedTuple):
    """Operations in order of completion.

    ``read_to_the_end`` lists the partitions that a client read completely after the last send. In
    these, even the last acknowledged record must have been read.
    """

    ops: Sequence[Op]
    read_to_the_end: frozenset[Partition] = frozenset()
