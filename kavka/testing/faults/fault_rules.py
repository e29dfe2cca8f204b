"""The active faults of a test: which requests they match, and when they fire.

``fault_api.py`` has the public builder for these rules, and ``interceptor.py`` applies them.
"""

import itertools
import threading
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.protocol.errors import ErrorCode
from kavka.testing.messages.error_responses import has_error_field
from kavka.testing.messages.request_log import FIRST_PRIVATE_KEY, api_key, suggestion
from kavka.testing.messages.targets import (
    EVERYTHING,
    MEMBERSHIP_APIS,
    ClientRequest,
    Target,
    selectors_of,
)

if TYPE_CHECKING:
    from kavka.broker.requests.request import Pending

ERROR: Final = "error"
DELAY: Final = "delay"
DISCONNECT: Final = "disconnect"
LOSE_RESPONSE: Final = "lose_answer"  # these values are part of the control API
SILENCE: Final = "silence"
HOLD: Final = "hold"
ACTIONS: Final = (ERROR, DELAY, DISCONNECT, LOSE_RESPONSE, SILENCE, HOLD)

RULES_MAX: Final = 1_000

type Release = Callable[[], object]
"""A function that lets a request continue after a fault has held it back.

The function can be called from any thread.
"""


class Plan(NamedTuple):
    """The description of a fault: which requests it affects, what it does, and how often.

    A field that is None sets no restriction. For example, ``api=None`` matches every API.
    """

    action: str
    api: str | None = None
    client_id: str | None = None
    topic: str | None = None
    broker: int | None = None
    error: str | int | None = None
    seconds: float = 0.0
    times: int | None = None
    on_call: int | None = None
    probability: float | None = None
    partition: int | None = None
    group: str | None = None

    def __str__(self) -> str:
        fields = self._asdict() | {"seconds": self.seconds or None}
        shown = (f"{name}={value!r}" for name, value in fields.items() if value is not None)
        return f"Fault({', '.join(shown)})"


class ChaosState(NamedTuple):
    """The seed of the running chaos or None, and descriptions of the events that have fired."""

    seed: int | None
    events: list[str]

    def lines(self) -> list[str]:
        """Return the seed and the events as lines of a report."""
        if self.seed is None:
            return []
        return [f"Seed {self.seed}", *(self.events or ["No event fired"])]


class ChaosOutcome(NamedTuple):
    """The facts on chaos by which a test's result is judged and grouped."""

    events: Sequence[str] = ()  # the names of those that may have caused a failure, latest first
    lost: str = ""  # describes a record that was turned away and never stored
    is_final: bool = False  # its producer is no longer retrying
    ignored: str = ""  # shows that the application went on regardless
    unacknowledged: str = ""  # describes a record that was stored, but whose retry was turned away
    consequences: Mapping[str, str] = {}  # the first one of each kind, such as "duplicates"
    occasions: Mapping[str, int] = {}  # how many each event had, whether or not it was planned
    untried: Mapping[str, str] = {}  # by event: why it proved nothing, and what the test must do
    gave_up: str = ""  # describes a consumer that stopped waiting for records that were held back
    tried: Sequence[str] = ()  # names the clients that had work after an event
    missed: Sequence[str] = ()  # names the consumers and topics that ``untried`` is about
    is_idle: bool = False  # they are all consumers that never got a record
    can_be_aimed: bool = False  # a run that holds records back could try what is untried
    subjects: int = 0  # the most topics, groups or producers at which one event had an occasion
    undecoded: str = ""  # describes the records that met an outage of the schema registry
    skipped: str = ""  # shows that their consumer went on without them
    was_retried: bool = False  # the registry has answered a request since


class State(NamedTuple):
    """The counters of a fault.

    They count the requests that matched the fault, the requests into which the fault was injected,
    and the requests that are being held back now.
    """

    matched: int
    fired: int
    holding: int


class Rule:
    """One active fault and its counters."""

    def __init__(self, seed: int, plan: Plan) -> None:
        self.plan = plan
        self.key = None if plan.api is None else api_key(plan.api)
        self.code = _error_code(plan.error) if plan.action == ERROR else ErrorCode.NONE
        self.selector = Target(plan.group, plan.topic, plan.partition)
        self.matched = 0
        self.fired = 0
        self.released = False
        self.held: dict[Pending, Release] = {}
        self._random = Random(seed)

    def matches(self, request: ClientRequest) -> bool:
        """Return whether the fault selects the request, or a part of it."""
        return (
            (self.key == request.key if self.key is not None else request.key < FIRST_PRIVATE_KEY)
            and self.plan.client_id in (None, request.client_id)
            and self.plan.broker in (None, request.broker.node_id)
            and (self.selector == EVERYTHING or self._selects(request))
        )

    def _selects(self, request: ClientRequest) -> bool:
        if not any(map(self.selector.selects, request.targets)):
            return False
        if self.key is None and self.plan.group is None and request.api in MEMBERSHIP_APIS:
            # A heartbeat must not use up a fault that is meant for a topic's reads and writes.
            return self.plan.topic in (getattr(request.body, "subscribed_topic_names", None) or ())
        return True

    def fires(self) -> bool:
        """Count one more request that matches the fault, and return whether to inject the fault."""
        self.matched += 1
        plan = self.plan
        if self.released:
            return False
        if plan.on_call is not None:
            due = self.matched == plan.on_call
        elif plan.times is not None:
            due = self.fired < plan.times
        else:
            due = plan.probability is None or self._random.random() < plan.probability
        self.fired += due
        return due


class FaultRules:
    """The faults that all brokers of one fixture share, by id. Thread-safe."""

    def __init__(self) -> None:
        self._rules: dict[int, Rule] = {}
        self._ids = itertools.count(1)
        self._lock = threading.RLock()
        self.broker_ids: set[int] = set()
        """The ids of the fixture's brokers, including stopped ones."""
        self.history: deque[Rule] = deque(maxlen=RULES_MAX)
        """The faults since the last reset, including removed ones."""

    def __bool__(self) -> bool:
        return bool(self._rules)

    def add(self, plan: Plan) -> int:
        """Activate a fault and return its id. Raises ValueError if the plan is invalid."""
        _validate(plan)
        _require_matchable(plan, sorted(self.broker_ids))
        with self._lock:
            if len(self._rules) >= RULES_MAX:
                raise ValueError(f"at most {RULES_MAX} faults can be active; remove some first")
            # The id would be a poor seed, because it depends on the tests that ran before.
            rule = Rule(len(self._rules) + 1, plan)
            fault_id = next(self._ids)
            self._rules[fault_id] = rule
            self.history.append(rule)
        return fault_id

    def state(self, fault_id: int) -> State:
        """Return a fault's counters. Raises KeyError if it has been removed."""
        with self._lock:
            rule = self._rules[fault_id]
            holding = sum(not each.cancelled for each in rule.held)
            return State(rule.matched, rule.fired, holding)

    def release(self, fault_id: int) -> None:
        """Let the requests that a fault has held back continue, and stop the fault from firing."""
        with self._lock:
            rule = self._rules[fault_id]
            held, rule.held = rule.held, {}
            rule.released = True
        release_all(held.values())

    def remove(self, fault_id: int) -> None:
        """Remove a fault, and let the requests that it has held back continue.

        Does nothing if the fault has been removed already.
        """
        with self._lock:
            if fault_id in self._rules:
                self.release(fault_id)
                del self._rules[fault_id]

    def clear(self) -> None:
        """Remove all faults."""
        for fault_id in list(self._rules):
            self.remove(fault_id)

    def choose(self, request: ClientRequest) -> Rule | None:
        """Return the first fault that fires for a request, or None if no fault does."""
        with self._lock:
            for rule in self._rules.values():
                if rule.matches(request) and rule.fires():
                    return rule
        return None

    def hold(self, rule: Rule, pending: "Pending", release: Release) -> None:
        """Hold a request back until the test releases the fault that matched it.

        ``rule`` is the fault, and ``pending`` is the request. ``release`` is the callback that lets
        the request continue. If the test has already released the fault, the callback is called
        immediately.
        """
        with self._lock:
            if not rule.released:
                rule.held = {each: call for each, call in rule.held.items() if not each.cancelled}
                rule.held[pending] = release
                return
        release()


def release_all(releases: Iterable[Release]) -> None:
    """Call each function in ``releases``, to let the requests that were held back continue.

    A request is skipped if its broker has stopped in the meantime.
    """
    for release in releases:
        with suppress(RuntimeError):  # the broker's event loop is closed
            release()


def _error_code(error: str | int | None) -> ErrorCode:
    if isinstance(error, int) and not isinstance(error, bool):
        try:
            return ErrorCode(error)
        except ValueError:
            hint = "; librdkafka's negative codes are client-side errors" if error < 0 else ""
            raise ValueError(f"unknown Kafka error code {error}{hint}") from None
    try:
        return ErrorCode[str(error)]
    except KeyError:
        hint = suggestion(str(error), ErrorCode.__members__)
        raise ValueError(f"unknown Kafka error {error!r}{hint}") from None


def _require_matchable(plan: Plan, broker_ids: list[int]) -> None:
    """Raise ValueError if no request can match, as a test would then pass without its fault."""
    if plan.broker is not None and plan.broker not in broker_ids:
        raise ValueError(f"{plan} can never fire: the broker ids are {broker_ids}")
    if plan.api is None:
        return
    available = selectors_of(api_key(plan.api))
    for selector in Target._fields:
        if getattr(plan, selector) is not None and selector not in available:
            reason = f"{plan.api} requests name no {selector}; select a client_id"
            raise ValueError(f"{plan} can never fire: {reason}")


def _validate(plan: Plan) -> None:
    if plan.action not in ACTIONS:
        raise ValueError(f"action must be one of {', '.join(ACTIONS)}, not {plan.action!r}")
    if plan.action == ERROR and (plan.api is None or not has_error_field(api_key(plan.api))):
        raise ValueError("to inject an error, select an API whose response has an error code")
    if any(count is not None and count < 1 for count in (plan.times, plan.on_call)):
        raise ValueError("the argument of times() or on_call() must be at least 1")
    if plan.seconds < 0:
        raise ValueError(f"a delay cannot be negative: {plan.seconds}")
    if plan.probability is not None and not 0 <= plan.probability <= 1:
        raise ValueError(f"probability must be between 0 and 1, not {plan.probability}")
    if plan.partition is not None and (type(plan.partition) is not int or plan.partition < 0):
        raise ValueError(f"partition must be an integer of at least 0, not {plan.partition!r}")
    if plan.group is not None and not (isinstance(plan.group, str) and plan.group):
        raise ValueError(f"group must be a group id, not {plan.group!r}")
    if plan.topic is not None and not (isinstance(plan.topic, str) and plan.topic):
        raise ValueError(f"topic must be the name of one topic, not {plan.topic!r}")
    if plan.client_id is not None and not isinstance(plan.client_id, str):
        raise ValueError(f"client_id must be one client id, not {plan.client_id!r}")
