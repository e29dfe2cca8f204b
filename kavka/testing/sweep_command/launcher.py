"""One run of a test command, on a broker of its own."""

import re
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple
from uuid import uuid4

from kavka.config.listeners import SCHEMA_REGISTRY_SETTING
from kavka.protocol.errors import KafkaError
from kavka.runtime.clock import real_monotonic
from kavka.testing.brokers.report import as_text
from kavka.testing.chaos.plan import SWEEP_SEED, Selection
from kavka.testing.control import Control
from kavka.testing.faults.fault_rules import ChaosOutcome
from kavka.testing.fixtures.broker import Kavka
from kavka.testing.server.ephemeral import ControlServer
from kavka.testing.sweep import supervisor

_VARIABLES: Final = {
    "bootstrap_servers": "KAVKA_BOOTSTRAP_SERVER",
    "control": "KAVKA_CONTROL_URL",
    "schema_registry_url": "KAVKA_SCHEMA_REGISTRY_URL",
}
_PLACEHOLDER: Final = re.compile(r"(?<!\$)\{(\w+)\}")  # ${name} belongs to a shell


class Result(NamedTuple):
    """The outcome of one run of the command."""

    status: int | None  # None at the time limit
    seconds: float
    output: Path
    outcomes: Sequence[ChaosOutcome]  # one more for each reset of the broker
    broker_report: str
    has_clients: bool
    limit: float = 0.0  # the seconds that it was allowed in the end

    @property
    def occasions(self) -> Mapping[str, int]:
        """The most occasions that each event had between two resets."""
        most: Counter[str] = Counter()
        for each in self.outcomes:
            most |= Counter(each.occasions)
        return most

    @property
    def subjects(self) -> int:
        """The number of topics or groups that can have had an event in turn."""
        return sum(each.subjects for each in self.outcomes)


class Conditions(NamedTuple):
    """The chaos of one run, and what ends the run early."""

    selection: Selection
    limit: Callable[[int], float]  # in seconds, given the subjects so far
    aborted: threading.Event


class Launcher(NamedTuple):
    """A test command, and what it needs to run."""

    command: Sequence[str]
    inherited: Mapping[str, str]  # the environment
    variables: Mapping[str, str]  # added to it; like the command, they can have placeholders
    settings: Mapping[str, str]

    def run(self, conditions: Conditions, output: Path) -> Result:
        """Run the command under the selected events. Raises ConfigError and StartupError."""
        with Kavka(self.settings) as broker:
            chaos = _Chaos(broker.control, conditions.selection)
            chaos.start()
            with closing(ControlServer(broker, chaos.between_tests)) as server:
                addresses = {"bootstrap_servers": broker.bootstrap_servers, "control": server.url}
                if self.settings.get(SCHEMA_REGISTRY_SETTING):
                    addresses["schema_registry_url"] = broker.schema_registry_url
                command = [_filled(each, addresses) for each in self.command]
                watch = _Watch(conditions, chaos)
                environment = self._environment(addresses)
                status = supervisor.run(command, environment, output, watch.must_stop)
                duration = watch.elapsed()
            chaos.observe()
        return Result(
            _as_in_a_shell(status),
            duration,
            output,
            chaos.outcomes,
            chaos.report,
            chaos.has_clients,
            watch.limit,
        )

    def _environment(self, addresses: Mapping[str, str]) -> dict[str, str]:
        environment = dict(self.inherited)
        environment |= {_VARIABLES[name]: value for name, value in addresses.items()}
        environment |= {name: _filled(value, addresses) for name, value in self.variables.items()}
        # Go's test cache depends on this variable, in which programs ignore unknown names.
        # GOFLAGS=-count=1 would hide the flags that `go env -w` has stored.
        go_settings = environment.get("GODEBUG"), f"kavkarun={uuid4().hex}"
        environment["GODEBUG"] = ",".join(filter(None, go_settings))
        return environment


def _as_in_a_shell(returncode: int | None) -> int | None:
    if returncode is not None and returncode < 0:
        return supervisor.SHELL_SIGNAL_BASE - returncode
    return returncode


def _filled(text: str, addresses: Mapping[str, str]) -> str:
    return _PLACEHOLDER.sub(lambda match: addresses.get(match[1], match[0]), text)


class _Chaos:
    """The chaos of a run, which starts again whenever a test resets the broker."""

    def __init__(self, control: Control, selection: Selection) -> None:
        self.outcomes: list[ChaosOutcome] = []
        self.report = ""  # the broker's latest state after an event
        self.has_clients = False
        self._control = control
        self._selection = selection

    def start(self) -> None:
        self._control.start_chaos(SWEEP_SEED, **self._selection._asdict())

    def observe(self) -> None:
        outcome = self._control.chaos_outcome()
        self.outcomes.append(outcome)
        if outcome.occasions and not self.has_clients:  # POST /seed makes occasions too
            self.has_clients = bool(self._control.requests())
        if outcome.events:
            # A run's name is all that repeats it, so the seed is left out.
            self.report = as_text(self._control.report() | {"chaos": self._control.chaos().events})

    @contextmanager
    def between_tests(self) -> Iterator[None]:
        self.observe()
        yield
        self.start()

    def subjects(self) -> int:
        outcomes = list(self.outcomes)
        with suppress(KafkaError, TimeoutError):  # a test may be stopping the broker
            outcomes.append(self._control.chaos_outcome())
        return sum(each.subjects for each in outcomes)


class _Watch:
    """The time limit of a run, which grows as the command reaches more topics and groups."""

    def __init__(self, conditions: Conditions, chaos: _Chaos) -> None:
        self.limit = conditions.limit(0)
        self._conditions = conditions
        self._chaos = chaos
        self._start = real_monotonic()

    def elapsed(self) -> float:
        return real_monotonic() - self._start

    def must_stop(self) -> bool:
        if self.elapsed() > self.limit:
            self.limit = self._conditions.limit(self._chaos.subjects())
        return self.elapsed() > self.limit or self._conditions.aborted.is_set()
