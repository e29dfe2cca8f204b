"""One run of a test command, on a broker of its own."""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple
from uuid import uuid4

from kavka.config.listeners import SCHEMA_REGISTRY_SETTING
from kavka.runtime.clock import real_monotonic
from kavka.testing.brokers.report import as_text
from kavka.testing.chaos.plan import SWEEP_SEED, Selection
from kavka.testing.control import Control
from kavka.testing.faults.fault_rules import ChaosOutcome
from kavka.testing.fixtures.broker import Kavka
from kavka.testing.server.ephemeral import ControlServer
from kavka.testing.sweep_command import supervisor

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

    @property
    def occasions(self) -> Mapping[str, int]:
        """The most occasions that each event had between two resets."""
        most: Counter[str] = Counter()
        for each in self.outcomes:
            most |= Counter(each.occasions)
        return most

    @property
    def untried(self) -> Mapping[str, str]:
        """The advice on an event, unless it was tried between any two resets."""
        was_tried = any(each.events and not each.untried for each in self.outcomes)
        advice = {event: text for each in self.outcomes for event, text in each.untried.items()}
        return {} if was_tried else advice


class Launcher(NamedTuple):
    """A test command, and what it needs to run."""

    command: Sequence[str]
    inherited: Mapping[str, str]  # the environment
    variables: Mapping[str, str]  # added to it; like the command, they can have placeholders
    settings: Mapping[str, str]

    def run(self, selection: Selection, output: Path, seconds: float) -> Result:
        """Run the command under the selected events. Raises ConfigError and StartupError."""
        with Kavka(self.settings) as broker:
            chaos = _Chaos(broker.control, selection)
            chaos.start()
            with closing(ControlServer(broker.control, chaos.reset)) as server:
                addresses = {"bootstrap_servers": broker.bootstrap_servers, "control": server.url}
                if self.settings.get(SCHEMA_REGISTRY_SETTING):
                    addresses["schema_registry_url"] = broker.schema_registry_url
                command = [_filled(each, addresses) for each in self.command]
                start = real_monotonic()
                status = supervisor.run(command, self._environment(addresses), output, seconds)
                duration = real_monotonic() - start
            chaos.observe()
        return Result(status, duration, output, chaos.outcomes, chaos.report, chaos.has_clients)

    def _environment(self, addresses: Mapping[str, str]) -> dict[str, str]:
        environment = dict(self.inherited)
        environment |= {_VARIABLES[name]: value for name, value in addresses.items()}
        environment |= {name: _filled(value, addresses) for name, value in self.variables.items()}
        # Go's test cache depends on this variable, in which programs ignore unknown names.
        # GOFLAGS=-count=1 would hide the flags that `go env -w` has stored.
        go_settings = environment.get("GODEBUG"), f"kavkarun={uuid4().hex}"
        environment["GODEBUG"] = ",".join(filter(None, go_settings))
        return environment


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

    def reset(self) -> None:
        self.observe()
        self._control.reset()
        self.start()
