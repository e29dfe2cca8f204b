"""The events of chaos, the user's selection of them, and the plan that a seed yields."""

from collections.abc import Collection, Mapping
from enum import Enum
from fnmatch import fnmatchcase
from random import Random
from typing import Final, NamedTuple

type Names = str | Collection[str]
"""Several names, or one string in which commas separate them."""

ALL: Final = "all"
ROUND: Final = 10  # among this many consecutive seeds, each event fires on its first occasion
AIMED_SUFFIX: Final = ":aimed"  # as in restart@1:aimed

_PLANS: Final = 1_000_000  # a seed's remainder selects its plan
RANDOM_SEEDS: Final = range(9_000_000_000, 9_000_000_000 + _PLANS)
SWEEP_SEED: Final = RANDOM_SEEDS.start
"""The seed of a sweep's runs. It overrides a marker's seed; the run's name is its plan."""
_AIMING_SEEDS: Final = range(100_000_000_000, 100_000_000_000 + _PLANS)
"""The seeds under which a name like ``restart@1`` is aimed without its suffix."""

LATE_PARTITIONS_MAX: Final = 8  # per topic
STALL_SECONDS: Final = 1.2  # longer than the usual poll timeout
SLOW_ACK_SECONDS: Final = 2.5
SLOW_JOIN_SECONDS: Final = 3.0
LONG_OUTAGE_SECONDS: Final = 65.0  # longer than Java's default.api.timeout.ms and max.block.ms
REFUSAL_SECONDS: Final = 5.0  # at 8 s, a correct application on kafka-go gives up
REGISTRY_OUTAGE_SECONDS_MAX: Final = 8.0  # Confluent's clients retry for up to 7 s
_LATE_SECONDS: Final = (0.0, 0.0, 0.15, 0.3)
_TURNS: Final = (1, 1, 1, 2, 2, 3, 4, 6)  # mostly early, since a short test sends few requests
_EARLIER_TURNS: Final = (1, 1, 1, 1, 2, 3)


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
    LONG_OUTAGE = 0.0, "{} closed its connections and served nothing for 65 s"
    REFUSED_CONNECTIONS = 0.0, "{} closed its connections and refused new ones for 5 s"
    REGISTRY_OUTAGE = 0.0, "The schema registry answered with status 503 for 2 to 8 s"

    def __str__(self) -> str:
        return self.name.lower().replace("_", "-")

    @classmethod
    def named(cls, name: str) -> "Event":
        """Return the event with this name. Raises ValueError."""
        known = {str(each): each for each in cls}
        if name not in known:
            names = ", ".join(sorted(known))
            raise ValueError(f"unknown chaos event {name!r}; the events are {names}")
        return known[name]

    def is_described_by(self, text: str) -> bool:
        """Return whether a line of the report describes this event."""
        return all(part in text for part in self.value[1].split("{}"))


_DRAWN_EARLIER: Final = tuple(Event)[tuple(Event).index(Event.REBALANCE_AT_COMMIT) :]
"""The events whose occasion is drawn from ``_EARLIER_TURNS``."""

KEEP_GROUP: Final = (Event.COMMIT_ERROR, Event.COORDINATOR_MOVE, Event.SLOW_JOIN)
"""The events at a group's requests that cause no rebalance."""

AT_HEARTBEAT: Final = (Event.EXPEL, Event.REBALANCE, Event.ANOTHER_MEMBER)
"""The events whose occasion is a delivery of records, and which fire at the next heartbeat."""

AT_COMMIT: Final = (
    Event.COMMIT_ERROR,
    Event.EXPEL_AT_COMMIT,
    Event.ILLEGAL_GENERATION,
    Event.REBALANCE_AT_COMMIT,
)
"""The events whose occasion is a commit."""

OUTAGES: Final = {
    Event.RESTART: 2.0,
    Event.LONG_OUTAGE: LONG_OUTAGE_SECONDS,
    Event.REFUSED_CONNECTIONS: REFUSAL_SECONDS,
}
"""The events in which a broker serves nothing, and their seconds."""

AIMABLE: Final = (*AT_COMMIT, *OUTAGES, Event.NO_LEADER, Event.REGISTRY_OUTAGE)
"""The events that can wait for a consumer that has work."""

_AT_FIRST: Final = (Event.SLOW_JOIN, Event.UNKNOWN_TOPIC)  # only new groups and topics have these
_ONE_OCCASION: Final = frozenset(
    {*_AT_FIRST, Event.SMALL_FETCHES, Event.EARLY_REBALANCE, Event.LONG_OUTAGE}
    | {Event.LOG_START, Event.OFFSET_GAPS, Event.OUT_OF_RANGE, Event.OFFSETS_EXPIRED}
)
"""The events that apply from the start of a run, or not at all."""

NEED_NO_CLIENT: Final = frozenset(
    {Event.LOG_START, Event.OFFSET_GAPS, Event.OUT_OF_RANGE, Event.ADD_PARTITIONS}
)
"""The events for which the records that a test seeds are an occasion."""

_OPTIONAL: Final = frozenset(
    {Event.WRITE_TIMEOUT, Event.REFUSED_WRITE, Event.RESTART, Event.NO_LEADER, Event.UNKNOWN_TOPIC}
    | {Event.LOG_START, Event.OFFSET_GAPS, Event.OUT_OF_RANGE, Event.OFFSETS_EXPIRED}
    | {Event.ADD_PARTITIONS}
)
"""The events that a correct test can notice. They are off unless selected."""

_ONLY_BY_NAME: Final = (Event.LONG_OUTAGE, Event.REFUSED_CONNECTIONS, Event.REGISTRY_OUTAGE)
"""The events that can outlast a correct test or client. A seed's ``all`` leaves them out."""

_SWEEP_DEFAULTS: Final = (Event.REFUSED_WRITE, Event.REGISTRY_OUTAGE)
"""The events that a sweep adds to the default ones. A correct application may stop at them."""


def parse_event(text: str) -> tuple[Event, int | None]:
    """Return the event and the occasion of a name like ``expel@2``. Raises ValueError."""
    name, separator, number = text.removesuffix(AIMED_SUFFIX).partition("@")
    event = Event.named(name)
    if not separator:
        return event, None
    if not number.isdecimal() or int(number) < 1:
        raise ValueError(f"the chaos event {text!r} needs an occasion from 1 on, as in {name}@1")
    occasion = int(number)
    if occasion > 1 and event in _ONE_OCCASION:
        raise ValueError(f"the chaos event {name} has only one occasion, {name}@1")
    if occasion > LATE_PARTITIONS_MAX and event is Event.LATE_PARTITIONS:
        raise ValueError(f"the chaos event {name} has only {LATE_PARTITIONS_MAX} occasions")
    return event, occasion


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
        selection = cls(**parsed)
        selection.named_events()
        selection._check_aim()
        for name in selection.exclude:
            Event.named(name)
        return selection

    def named_events(self) -> dict[Event, int | None]:
        """Return the events that are named, each with its occasion if any. Raises ValueError."""
        named: dict[Event, int | None] = {}
        for event, occasion in (parse_event(each) for each in self.events if each != ALL):
            if named.setdefault(event, occasion) != occasion:
                raise ValueError(f"the chaos event {event} is named with two different occasions")
        return named

    def _check_aim(self) -> None:
        for name in self.events:
            if name.endswith(AIMED_SUFFIX) and self._aimable_event() is None:
                raise ValueError(
                    f"cannot aim {name!r}: name a single chaos event with its occasion, as in "
                    f"restart@1{AIMED_SUFFIX}; these can be aimed: {', '.join(map(str, AIMABLE))}"
                )

    def _aimable_event(self) -> tuple[Event, int] | None:
        if len(self.events) != 1:
            return None
        for event, occasion in self.named_events().items():
            if occasion and event in AIMABLE:
                return event, occasion
        return None

    def aimed_event(self) -> tuple[Event, int] | None:
        """Return the event and the occasion of a selection like ``restart@1:aimed``."""
        is_aimed = any(each.endswith(AIMED_SUFFIX) for each in self.events)
        return self._aimable_event() if is_aimed else None

    def under(self, seed: int) -> "Selection":
        """Return the selection with a name that says so, if the seed aims its event."""
        if seed in _AIMING_SEEDS and self._aimable_event() and not self.aimed_event():
            return self._replace(events=(self.events[0] + AIMED_SUFFIX,))
        return self

    def allows(self, event: Event) -> bool:
        """Return whether a plan may have an event."""
        if str(event) in self.exclude:
            return False
        if event in self.named_events():
            return True
        if event in _ONLY_BY_NAME:
            return False
        is_default = not self.events and event not in _OPTIONAL
        return is_default or ALL in self.events

    def sweeps(self, event: Event) -> bool:
        """Return whether a sweep tries an event."""
        has_defaults = not self.events or ALL in self.events
        is_added = has_defaults and event in _SWEEP_DEFAULTS and str(event) not in self.exclude
        return is_added or self.allows(event)

    def single_runs(self, occasions: Mapping[str, int], depth: int) -> list[str]:
        """Name the runs of a sweep, given how many occasions each event had in the test."""
        runs = []
        for event in filter(self.sweeps, Event):
            if occasion := self.named_events().get(event):
                runs.append(f"{event}@{occasion}")
                continue
            limit = 1 if event in _ONE_OCCASION else depth
            count = min(occasions.get(str(event), 0), limit)
            runs += [f"{event}@{each + 1}" for each in range(count)]
        return runs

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

        self._draw(seed % _PLANS)
        for event, occasion in selection.named_events().items():
            if occasion is None:
                self._include(event)
            else:
                self._pin(event, occasion)
        for event in Event:
            if not selection.allows(event):
                self._drop(event)
        self.turns = {each: self.turns[each] for each in Event if each in self.turns}

        pinned = [each for each in self.turns if selection.named_events().get(each)]
        self.held_for = [each for each in pinned if each in AT_HEARTBEAT]
        """The events for which records are held back. With drawn events, waits would add up."""
        self.aimed = selection.under(seed).aimed_event()
        """The event that waits for a consumer with work, and its occasion. It may be excluded."""

    def is_aimed(self, event: Event) -> bool:
        """Return whether an event waits for a consumer that has work."""
        return self.aimed is not None and self.aimed[0] is event

    def single_run(self, event: Event) -> str:
        """Name the run that has only this event of the plan, such as ``expel@2``."""
        if event is Event.LATE_PARTITIONS:
            return f"{event}@{self.lateness.index(max(self.lateness)) + 1}"
        return f"{event}@{1 if event in _ONE_OCCASION else self.turns.get(event, 1)}"

    def _draw(self, number: int) -> None:
        """Draw from all events. Pinned seeds depend on the order of the calls of ``random``."""
        random = Random(number)
        for position, event in enumerate(Event):
            if event is Event.SMALL_FETCHES:
                self.fetch_records = random.choice((0, 1, 1, 2, 3))
            elif event is Event.LATE_PARTITIONS:
                self.lateness = random.choices(_LATE_SECONDS, k=LATE_PARTITIONS_MAX)
            else:
                if random.random() < event.value[0]:
                    turn = random.choice(_EARLIER_TURNS if event in _DRAWN_EARLIER else _TURNS)
                    self.turns[event] = 1 if event in _AT_FIRST else turn
                is_its_round = (number - position) % ROUND == 0
                if is_its_round:
                    self.turns[event] = 1

    def _include(self, event: Event) -> None:
        """Add an event unless it was drawn. Late partitions always are."""
        if event is Event.SMALL_FETCHES:
            self.fetch_records = self.fetch_records or 1
        elif event is not Event.LATE_PARTITIONS:
            self.turns.setdefault(event, 1)

    def _pin(self, event: Event, occasion: int) -> None:
        """Plan an event for an occasion, whatever was drawn."""
        self._drop(event)
        if event is Event.SMALL_FETCHES:
            self.fetch_records = 1
        elif event is Event.LATE_PARTITIONS:
            self.lateness[occasion - 1] = max(_LATE_SECONDS)
        else:
            self.turns[event] = occasion

    def _drop(self, event: Event) -> None:
        if event is Event.SMALL_FETCHES:
            self.fetch_records = 0
        elif event is Event.LATE_PARTITIONS:
            self.lateness = [0.0] * LATE_PARTITIONS_MAX
        else:
            self.turns.pop(event, None)
