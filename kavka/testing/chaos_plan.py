"""The events of chaos, the user's selection of them, and the plan that a seed yields."""

from collections.abc import Collection
from enum import Enum
from fnmatch import fnmatchcase
from random import Random
from typing import Final, NamedTuple, TypeAlias

Names: TypeAlias = str | Collection[str]
"""Several names, or one string in which commas separate them."""

RANDOM_SEEDS: Final = range(6_000_000, 7_000_000)
"""The seeds that can yield every event. Tests pin the others, so those keep the plans of 0.5.0."""

LATE_PARTITIONS_MAX: Final = 8  # per topic
STALL_SECONDS: Final = 1.2  # longer than the usual poll timeout
_LATE_SECONDS: Final = (0.0, 0.0, 0.15, 0.3)
_TURNS: Final = (1, 1, 1, 2, 2, 3, 4, 6)  # mostly early, since a short test sends few requests


class Event(Enum):
    """An event's probability of being in a plan, and its description.

    Plans are drawn in this order. Add new events at the end, so that a seed keeps its other events.
    """

    LOST_ACK = 0.5, "A write to {} was handled, but its acknowledgement was lost"
    PRODUCE_ERROR = 0.4, "A write to {} failed with a retriable error, as in a leader change"
    FETCH_ERROR = 0.2, "A fetch from {} failed with a retriable error, as in a leader change"
    COMMIT_ERROR = 0.25, "A commit of {} failed with a retriable error: the coordinator was loading"
    LOST_END_ACK = 0.4, "A transaction of {} ended, but its acknowledgement was lost"
    EXPEL_AT_COMMIT = 0.5, "A member of {} lost its partitions just before a commit, which failed"
    EXPEL = 0.3, "A member of {} lost its partitions"
    REBALANCE = 0.4, "A rebalance of {} began while it was consuming"
    STALL = 0.3, f"No records of {{}} arrived for {STALL_SECONDS} s"
    LOST_WRITE = 0.4, "A write to {} was not handled, because its connection closed"
    SMALL_FETCHES = 1.0, "Fetches from {} were small: {} per partition"
    LATE_PARTITIONS = 1.0, "Records of {} came {} s late, so other partitions could pass"
    ANOTHER_MEMBER = 0.4, "Another member joined {} for a while, to take its share of partitions"
    EARLY_REBALANCE = 0.3, "A rebalance of {} began before it had received a record"
    ILLEGAL_GENERATION = 0.4, "A commit of {} failed with ILLEGAL_GENERATION: it missed a rebalance"

    def __str__(self) -> str:
        return self.name.lower().replace("_", "-")


_SINCE_0_6: Final = (Event.ANOTHER_MEMBER, Event.EARLY_REBALANCE, Event.ILLEGAL_GENERATION)


class Selection(NamedTuple):
    """The events and the client id patterns that chaos is limited to, and those that it avoids."""

    events: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    clients: tuple[str, ...] = ()
    exclude_clients: tuple[str, ...] = ()

    @classmethod
    def parse(cls, **fields: Names) -> "Selection":
        """Validate the user's input. Raises ValueError."""
        parsed = {}
        for field, given in fields.items():
            if field not in cls._fields:
                raise ValueError(f"unknown chaos option {field!r}")
            names = [each.strip() for each in given.split(",")] if isinstance(given, str) else given
            if not isinstance(names, list | tuple | set | frozenset) or not all(
                each and isinstance(each, str) for each in names
            ):
                raise ValueError(f"the chaos option {field!r} takes names, not {given!r}")
            parsed[field] = tuple(names)
        selection, known = cls(**parsed), sorted(map(str, Event))
        for name in selection.events + selection.exclude:
            if name not in known:
                raise ValueError(f"unknown chaos event {name!r}; the events are {', '.join(known)}")
        return selection

    def has_client(self, client_id: str) -> bool:
        """Return whether chaos applies to a client."""

        def matches(patterns: tuple[str, ...]) -> bool:
            return any(client_id == each or fnmatchcase(client_id, each) for each in patterns)

        return matches(self.clients or ("*",)) and not matches(self.exclude_clients)

    def options(self, prefix: str) -> list[str]:
        """Return the command line options that make this selection."""
        return [
            f"{prefix}-{field.replace('_', '-')}={','.join(names)}"
            for field, names in self._asdict().items()
            if names
        ]


class ChaosPlan:
    """The plan of one seed. A selection does not change the remaining events."""

    def __init__(self, seed: int, selection: Selection) -> None:
        self.turns: dict[Event, int] = {}
        """The number of the occasion on which each event fires."""
        self.fetch_records = 0  # per partition; 0: no limit
        self.lateness = [0.0] * LATE_PARTITIONS_MAX
        has_all_events = seed in RANDOM_SEEDS
        random = Random(seed - RANDOM_SEEDS.start if has_all_events else seed)
        for event in Event:
            named = str(event) in selection.events  # then every seed has it
            allowed = (named or not selection.events) and str(event) not in selection.exclude
            if event is Event.SMALL_FETCHES:
                count = random.choice((0, 1, 1, 2, 3)) or int(named)
                self.fetch_records = count if allowed else 0
            elif event is Event.LATE_PARTITIONS:
                lateness = random.choices(_LATE_SECONDS, k=LATE_PARTITIONS_MAX)
                self.lateness = lateness if allowed else self.lateness
            else:
                turn = random.choice(_TURNS) if random.random() < event.value[0] else int(named)
                if turn and allowed and (named or has_all_events or event not in _SINCE_0_6):
                    self.turns[event] = turn
