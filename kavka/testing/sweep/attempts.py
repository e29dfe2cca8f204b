"""One run of a test or a command under an event: its kind, and its result."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from kavka.testing.chaos.consequences import LOST
from kavka.testing.chaos.losses import CHECK_WRITES
from kavka.testing.chaos.plan import AIMED_SUFFIX, ALL, Event, Selection, parse_event
from kavka.testing.faults.fault_rules import ChaosOutcome
from kavka.testing.sweep.findings import CRASH, Verdict

PLAIN: Final = "plain"  # the event fires at its occasion, whoever meets it
AIMED: Final = "aimed"  # records are held back, so that a consumer has work after the event
CONTROL: Final = "control"  # records are held back in the same way, but the event does not fire

UNDISTURBED: Final = Selection(events=(ALL,), exclude=tuple(map(str, Event)))
"""The selection of the run that only counts occasions. It overrides an aimed name."""


class Run(NamedTuple):
    """An event with its occasion, such as ``expel@2``, and the way in which it is caused."""

    name: str
    mode: str = PLAIN

    @property
    def event(self) -> Event:
        """The event, without its occasion."""
        return parse_event(self.name)[0]

    @property
    def full_name(self) -> str:
        """The name that selects this very run, such as ``restart@1:aimed``."""
        return self.name if self.mode == PLAIN else self.name + AIMED_SUFFIX

    def selection(self, clients: Selection) -> Selection:
        """Return the run's selection, with the clients of another."""
        excluded = (str(self.event),) if self.mode == CONTROL else ()
        return clients._replace(events=(self.full_name,), exclude=excluded)


class Coverage(NamedTuple):
    """The clients for which a run has tried its event, and those for which it has not."""

    tried: Sequence[str] = ()
    missed: Sequence[str] = ()
    can_be_aimed: bool = False

    @classmethod
    def of(cls, outcomes: Iterable[ChaosOutcome]) -> "Coverage":
        """Combine the outcomes of several brokers, or of the periods between resets."""
        outcomes = list(outcomes)
        return cls(
            [name for each in outcomes for name in each.tried],
            [name for each in _with_misses(outcomes) for name in each.missed],
            any(each.can_be_aimed for each in outcomes),
        )


def advice_on_untried(outcomes: Sequence[ChaosOutcome]) -> dict[str, str]:
    """Combine the advice on the events that have missed a client, like :meth:`Coverage.of`."""
    return {event: text for each in _with_misses(outcomes) for event, text in each.untried.items()}


def _with_misses(outcomes: Sequence[ChaosOutcome]) -> Sequence[ChaosOutcome]:
    """Return the outcomes whose misses count. Idle consumers count only if no client had work."""
    relevant = [each for each in outcomes if each.missed and not each.is_idle]
    is_tried = any(each.tried for each in outcomes)
    return relevant if relevant or is_tried else outcomes


class Attempt(NamedTuple):
    """The result of running a test or a command once under an event."""

    failures: Mapping[str, Verdict]  # by test
    has_fired: bool
    command: str  # repeats the run
    report: str
    untried: Mapping[str, str] = {}  # this field and the next are those of its ChaosOutcome
    gave_up: str = ""
    coverage: Coverage = Coverage()
    is_unjudged: bool = False  # it failed, as it may if the application is right to stop
    is_question: bool = False  # its failures may have a harmless cause that the broker cannot see
    is_named: bool = True  # the user has selected its event, and so wants to see any failure

    def allowing_stops(self, run: Run, selection: Selection) -> "Attempt":
        """Keep only the lost records among the failures, if an application may stop at the event.

        The broker cannot see an outbox. So unless the user has selected ``refused-write``, a
        record that was never stored is only a question.
        """
        is_named = selection.allows(run.event)
        is_question = self.is_question
        if run.event is Event.REFUSED_WRITE and not is_named:
            lost = {test: v for test, v in self.failures.items() if v.cause == CHECK_WRITES}
            is_question = True
        elif run.event is Event.REGISTRY_OUTAGE:
            lost = {test: v for test, v in self.failures.items() if v.kind == LOST}
        else:
            return self
        has_failed = self.is_unjudged or bool(self.failures)
        return self._replace(
            failures=lost,
            is_unjudged=has_failed and not lost,
            is_question=is_question,
            is_named=is_named,
        )

    def was_impatient(self, test: str) -> bool:
        """Return whether a test may have failed only because it did not wait for its records."""
        verdict = self.failures.get(test)
        return bool(self.gave_up and verdict and verdict.kind not in (CRASH, LOST))

    def blames_event(self, test: str) -> bool:
        """Return whether a test has failed in a way for which the event can be the cause."""
        return self.has_fired and test in self.failures and not self.was_impatient(test)
