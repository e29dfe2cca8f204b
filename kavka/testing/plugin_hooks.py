"""The pytest hooks for chaos and failure reports.

They must be registered only once, so they are not in ``plugin.py``, which a project may load in
addition to the package.
"""

import sys
from collections.abc import Generator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import pytest

if TYPE_CHECKING:
    from kavka.testing.base import BrokerFixture

_FIXTURES: Final = frozenset({"kavka", "kavka_session", "kavka_cluster", "kavka_cluster_session"})
_RUN: Final = "_kavka_chaos_run"
_MARKED: Final = "_kavka_chaos_marked"
_QUIET_TESTS_SHOWN: Final = 10


class _ChaosOptions(NamedTuple):
    """The arguments of the marker ``kavka_chaos``."""

    enabled: bool = True
    seed: int | None = None
    runs: int = 1


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options for chaos."""
    group = parser.getgroup("kavka")
    group.addoption(
        "--kavka-chaos",
        action="store_true",
        help="Run tests under rebalances, redeliveries and other events of a healthy Kafka.",
    )
    group.addoption(
        "--kavka-chaos-seed", type=int, metavar="N", help="Run chaos with the plan of this seed."
    )
    group.addoption(
        "--kavka-chaos-runs", type=int, metavar="N", help="Run each test under chaos N times."
    )


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker."""
    config.addinivalue_line(
        "markers",
        "kavka_chaos(enabled=True, seed=None, runs=1): run the test under Kavka's chaos, or never",
    )


def _chaos_options(config: pytest.Config, marker: Any = None) -> _ChaosOptions:
    """Combine a test's marker and the command line, which overrides its seed and runs."""
    seed, runs = (config.getoption(f"kavka_chaos_{name}", None) for name in ("seed", "runs"))
    if marker is None:
        flag = bool(config.getoption("kavka_chaos", False))
        options = _ChaosOptions(flag or seed is not None or runs is not None)
    else:
        options = _ChaosOptions(*marker.args, **marker.kwargs)
    if seed is not None:
        options = options._replace(seed=seed, runs=1)
    if runs is not None:
        options = options._replace(runs=runs)
    if not isinstance(options.enabled, bool) or options.runs < 1:
        raise pytest.UsageError("Kavka's chaos takes seed=N, runs=N of at least 1, or False")
    return options


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Repeat a test for each run of chaos."""
    marker = metafunc.definition.get_closest_marker("kavka_chaos")
    enabled, _, runs = _chaos_options(metafunc.config, marker)
    if enabled and runs > 1 and (marker or _FIXTURES.intersection(metafunc.fixturenames)):
        metafunc.fixturenames.append(_RUN)
        metafunc.parametrize(_RUN, range(runs), ids=[f"chaos{run + 1}" for run in range(runs)])


def _brokers(item: pytest.Item) -> "list[BrokerFixture]":
    """Return the running brokers among a test's fixtures, including the user's own fixtures."""
    base = sys.modules.get("kavka.testing.base")
    values = [*(getattr(item, "funcargs", None) or {}).values(), *_chaos_seeds(item)]
    found = (each for each in values if base and issubclass(type(each), base.BrokerFixture))
    return [each for each in dict.fromkeys(found) if each._control is not None]


def _chaos_seeds(item: pytest.Item) -> "dict[BrokerFixture, int]":
    """Return the seed of each broker on which the plugin has started chaos for a test."""
    seeds: dict[BrokerFixture, int] = vars(item).setdefault("_kavka_chaos_seeds", {})
    return seeds


def start_chaos(item: pytest.Item, broker: "BrokerFixture") -> None:
    """Start chaos on a broker, if the test's marker or the command line asks for it."""
    enabled, seed, _ = _chaos_options(item.config, item.get_closest_marker("kavka_chaos"))
    if enabled and broker not in (seeds := _chaos_seeds(item)):
        if seed is not None and hasattr(item, "callspec"):
            seed += item.callspec.params.get(_RUN, 0)
        seeds[broker] = broker.control.start_chaos(next(iter(seeds.values()), seed))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Start chaos on the brokers that do not come from ``kavka`` or ``kavka_cluster``."""
    marker = item.get_closest_marker("kavka_chaos")
    if marker and _chaos_options(item.config, marker).enabled:
        setattr(item, _MARKED, True)  # the summary names it even if it has no broker
    for broker in _brokers(item):
        start_chaos(item, broker)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Add the brokers' state to a failed test's report, and count the events of chaos."""
    report = (yield).get_result()
    if report.when == "teardown" or (report.when == "setup" and report.passed):
        return
    if _chaos_seeds(item) or hasattr(item, _MARKED):
        report.kavka_events = 0  # an attribute also reaches the main process of pytest-xdist
    for broker in _brokers(item):
        seed = _chaos_seeds(item).get(broker)
        try:
            text = broker.report() if report.failed else ""
            if seed is not None:
                report.kavka_events += len(broker.control.chaos().events)
        except Exception as error:  # it would end the whole session
            text = f"The broker's state is unavailable: {error!r}"
        if report.failed:
            repeat = "" if seed is None else f"\nRepeat this plan with --kavka-chaos-seed={seed}"
            report.sections.append(("Kavka", f"{text}{repeat}"))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """End the test's chaos before its fixtures close their clients."""
    seeds = _chaos_seeds(item)
    while seeds:
        with suppress(Exception):  # the test may have stopped the broker
            seeds.popitem()[0].control.stop_chaos()


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Count the events of chaos, and name the tests in which none fired."""
    counts: dict[str, int] = {}
    for reports in terminalreporter.stats.values():
        for report in reports:
            if hasattr(report, "kavka_events"):  # each subtest reports the count so far
                counts[report.nodeid] = max(report.kavka_events, counts.get(report.nodeid, 0))
    write = terminalreporter.write_line
    if counts:
        write(f"Kavka chaos: {sum(counts.values())} events in {len(counts)} tests")
    elif _chaos_options(config).enabled:
        write("Kavka chaos: no event fired, as no test got a Kavka or KavkaCluster from a fixture")
    if quiet := [test for test, count in counts.items() if not count]:
        write(f"Kavka chaos: no event fired in {len(quiet)} of them, such as:")
        for test in quiet[:_QUIET_TESTS_SHOWN]:
            write(f"  {test}")
