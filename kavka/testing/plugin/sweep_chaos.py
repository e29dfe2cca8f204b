"""The chaos of one run of a sweep, on every broker of its process.

``hooks.py`` starts chaos on the brokers that fixtures return, as it does for a seed or a marker.
This module adds all others, and starts the plan again after a reset.
"""

from collections.abc import Generator
from functools import partial
from typing import Any

import pytest

from kavka.runtime.clock import real_monotonic
from kavka.testing.chaos.plan import SWEEP_SEED
from kavka.testing.faults.fault_rules import ChaosOutcome
from kavka.testing.fixtures.base import BrokerFixture
from kavka.testing.plugin import hooks
from kavka.testing.plugin.sweep_brokers import BrokerWatch, ports_of


class RunChaos:
    """The hooks that keep a test's brokers under chaos, and what those brokers have seen."""

    def __init__(self, brokers: BrokerWatch) -> None:
        self.exceeds_options = False
        """Whether the run has had chaos that the same options would not start outside a sweep."""
        self.has_own_chaos = False
        self.had_early_clients = False
        self.ended_reports: list[str] = []
        """The reports of disturbed brokers, from before the test stopped or reset them."""
        self._brokers = brokers
        self._is_in_call = False
        self._began_at: float | None = None
        self._returned: set[BrokerFixture] = set()  # by fixtures
        self._latest: dict[BrokerFixture, ChaosOutcome] = {}
        self._ended: list[ChaosOutcome] = []
        self._unreachable_ports: set[str] = set()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        """Follow the brokers that start, stop or are reset from now on."""
        self._brokers.forget_traffic()
        self._brokers.on_ready = partial(self._on_ready, item)
        self._brokers.on_ending = partial(self._on_ending, item)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, request: pytest.FixtureRequest) -> Generator[None, Any]:
        """Treat a function fixture as a part of the test, as if it were built on ``kavka``."""
        if request.scope == "function":
            # A returned broker has the same occasions as under a marker, which can pin a finding.
            others = [each for each in self._brokers.running() if each not in self._returned]
            self._begin(request.node, others)
        outcome = yield
        if outcome.excinfo is None and issubclass(type(outcome.get_result()), BrokerFixture):
            self._returned.add(outcome.get_result())

    def pytest_runtest_call(self, item: pytest.Item) -> None:
        """Start chaos on the remaining brokers."""
        self._is_in_call = True
        self.had_early_clients = bool(self._brokers.used_ports())
        self._begin(item, self._brokers.running())

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self) -> None:
        """Start no more chaos, since the fixtures are about to close their clients."""
        self._is_in_call = False

    def observe(self, item: pytest.Item) -> None:
        """Note what the running brokers have seen so far."""
        for broker in hooks.brokers_of(item):
            if hooks.has_started_chaos(item, broker):
                self._observe(broker)

    def test_seconds(self) -> float | None:
        """Return the time since the test or its first function fixture began, if one has."""
        return None if self._began_at is None else real_monotonic() - self._began_at

    def outcomes(self) -> list[ChaosOutcome]:
        """Return an outcome for each broker, and for each period between its resets."""
        return [*self._ended, *self._latest.values()]

    def has_broker(self) -> bool:
        """Return whether the run has started a broker, or has used one in a subprocess."""
        return bool(self._brokers.announced_ports or self._brokers.used_ports())

    def missed_ports(self) -> list[str]:
        """Return the ports of the brokers that have had clients, but that chaos cannot reach."""
        reachable = self._brokers.announced_ports - self._unreachable_ports
        return sorted(self._brokers.used_ports() - reachable)

    def _begin(self, item: pytest.Item, brokers: list[BrokerFixture]) -> None:
        if self._began_at is None:
            self._began_at = real_monotonic()
        for broker in brokers:
            if not hooks.has_started_chaos(item, broker):
                self._on_ready(item, broker, is_due=True)

    def _on_ready(self, item: pytest.Item, broker: BrokerFixture, is_due: bool = False) -> None:
        if broker._why_out_of_reach() is not None:
            self._unreachable_ports |= ports_of(broker)
        elif hooks.has_started_chaos(item, broker):
            hooks.follow_plan(item, broker, SWEEP_SEED)
            self.exceeds_options = True
        elif broker.control.chaos().seed is not None:
            self.has_own_chaos = True
        elif is_due or self._is_in_call:
            hooks.start_chaos(item, broker)
            self.exceeds_options = True

    def _on_ending(self, item: pytest.Item, broker: BrokerFixture) -> None:
        if not hooks.has_started_chaos(item, broker):
            return
        self._observe(broker)
        if (outcome := self._latest.pop(broker, None)) is None:
            return
        self._ended.append(outcome)
        if outcome.events:
            report = hooks.describe_run(item, broker)
            self.ended_reports.append(f"--- Kavka, before its stop or reset ---\n{report}")

    def _observe(self, broker: BrokerFixture) -> None:
        try:
            seed = broker.control.chaos().seed
        except Exception:  # the broker is out of reach, so its last outcome stands
            return
        if seed != SWEEP_SEED:
            self.has_own_chaos = True
        elif any(outcome := hooks.outcome_of(broker)):
            self._latest[broker] = outcome
