"""The events of chaos, the user's selection of them, and the plan that a seed yields."""

from collections.abc import Collection
from enum import Enum
from fnmatch import fnmatchcase
from random import Random
from typing import Final, NamedTuple, TypeAlias

Names: TypeAlias = str | Collection[str]
"""Several names, or one string in which commas separate them."""

ALL: Final = "all"
ROUND: Final = 10  # among this many consecutive seeds, each event fires on its first occasion
_FIRST_RELEASE, _RELEASE = 5, 7  # raise the second when a release adds or changes an event


def seeds_of(release: int) -> range:
    """Return the seeds that behave as in release 0.N. All other seeds behave as in 0.5.

    Tests pin seeds, so each release draws from a million of its own, far from the usual choices.
    """
    first: int = release * 10**release
    return range(first, first + 1_000_000)


RANDOM_SEEDS: Final = seeds_of(_RELEASE)

LATE_PARTITIONS_MAX: Final = 8  # per topic
STALL_SECONDS: Final = 1.2  # longer than the usual poll timeout
_LATE_SECONDS: Final = (0.0, 0.0, 0.15, 0.3)
_TURNS: Final = (1, 1, 1, 2, 2, 3, 4, 6)  # mostly early, since a short test sends few requests
_EARLIER_TURNS: Final = (1, 1, 1, 1, 2, 3)  # for the events since 0.7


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
    REBALANCE_AT_COMMIT = 0.25, "A commit of {} failed with REBALANCE_IN_PROGRESS"
    COORDINATOR_MOVE = 0.35, "The coordinator of {} was unavailable for a second, as in a move"
    SLOW_JOIN = 0.25, "Joining {} took 3 s, as it does with Kafka's default settings"
    SLOW_ACK = 0.3, "Writes to {} were acknowledged up to 2.5 s late"
    WRITE_TIMEOUT = 0.2, "Writes to {} failed with a retriable error for 6 s"
    REFUSED_WRITE = 0.15, "A write to {} was refused for good, with INVALID_RECORD"
    RESTART = 0.35, "{} closed its connections and served nothing for 2 s, as in a restart"
    NO_LEADER = 0.3, "The partitions of {} had no leader for 1.5 s"
    UNKNOWN_TOPIC = 0.3, "The metadata lacked {} for 0.5 s, as just after its creation"
    LOG_START = 0.3, "The offsets of {} did not start at 0"
    OFFSET_GAPS = 0.4, "Transaction markers followed the records of {}"
    OUT_OF_RANGE = 0.3, "Retention had deleted the start of {}, beyond any committed offset"
    OFFSETS_EXPIRED = 0.25, "The committed offsets of {} expired while it had no members"
    ADD_PARTITIONS = 0.3, "A partition was added to {}"

    def __str__(self) -> str:
        return self.name.lower().replace("_", "-")


KEEP_GROUP: Final = (Event.COMMIT_ERROR, Event.COORDINATOR_MOVE, Event.SLOW_JOIN)
"""The events at a group's requests that cause no rebalance."""

_AT_FIRST: Final = (Event.SLOW_JOIN, Event.UNKNOWN_TOPIC)  # only new groups and topics have these
_FIRST_EVENTS: Final = {Event.ANOTHER_MEMBER: 6, Event.REBALANCE_AT_COMMIT: 7}  # of each release
_OPTIONAL: Final = frozenset(
    {Event.WRITE_TIMEOUT, Event.REFUSED_WRITE, Event.RESTART, Event.NO_LEADER, Event.UNKNOWN_TOPIC}
    | {Event.LOG_START, Event.OFFSET_GAPS, Event.OUT_OF_RANGE, Event.OFFSETS_EXPIRED}
    | {Event.ADD_PARTITIONS}
)
"""The events that a correct test can notice. They are off unless selected."""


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
        for name in (*(each for each in selection.events if each != ALL), *selection.exclude):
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
        self.release = since = _FIRST_RELEASE
        """The release whose events the seed has, and whose behaviour they keep."""
        for release in range(_FIRST_RELEASE + 1, _RELEASE + 1):
            if seed in seeds_of(release):
                self.release, seed = release, seed - seeds_of(release).start
                break
        if has_all := ALL in selection.events:
            self.release = max(self.release, 7)  # the first one with this word
        random = Random(seed)
        for position, event in enumerate(Event):
            since = _FIRST_EVENTS.get(event, since)
            named = str(event) in selection.events  # then every seed has it
            is_drawn = has_all or not (selection.events or event in _OPTIONAL)
            allowed = named or (is_drawn and since <= self.release)
            allowed &= str(event) not in selection.exclude
            if event is Event.SMALL_FETCHES:
                count = random.choice((0, 1, 1, 2, 3)) or int(named)
                self.fetch_records = count if allowed else 0
            elif event is Event.LATE_PARTITIONS:
                lateness = random.choices(_LATE_SECONDS, k=LATE_PARTITIONS_MAX)
                self.lateness = lateness if allowed else self.lateness
            else:
                turns = _TURNS if since < 7 else _EARLIER_TURNS
                turn = random.choice(turns) if random.random() < event.value[0] else int(named)
                if self.release >= 7 and (seed - position) % ROUND == 0:
                    turn = 1
                if turn and allowed:
                    self.turns[event] = 1 if event in _AT_FIRST else turn
