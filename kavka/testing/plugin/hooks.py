"""The pytest hooks for chaos and failure reports.

They must be registered only once, so they are not in ``plugin.py``, which a project may load in
addition to the package.
"""

import os
import re
import shlex
import sys
from collections import Counter
from collections.abc import Generator
from contextlib import suppress
from hashlib import sha256
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import pytest

if TYPE_CHECKING:
    from kavka.testing.chaos.plan import Names, Selection
    from kavka.testing.fixtures.base import BrokerFixture

_FIXTURES: Final = frozenset({"kavka", "kavka_session", "kavka_cluster", "kavka_cluster_session"})
_RUN: Final = "_kavka_chaos_run"
_MARKED: Final = "_kavka_chaos_marked"
_SEED: Final = "_kavka_chaos_seed"
_QUIET_TESTS_SHOWN: Final = 10  # without -v
_SIGNATURE_LENGTH: Final = 120
_SELECTORS: Final = {
    "events": "Run chaos with exactly these events, or with 'all' let the seeds draw from all.",
    "exclude": "Leave these events out of any chaos.",
    "clients": "Run chaos only for these client ids, in which * matches any text.",
    "exclude_clients": "Spare these client ids any chaos.",
}


class _ChaosOptions(NamedTuple):
    """The arguments of the marker ``kavka_chaos``."""

    enabled: bool = True
    seed: int | None = None
    runs: int = 1
    events: "Names" = ()
    exclude: "Names" = ()
    clients: "Names" = ()
    exclude_clients: "Names" = ()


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
    for name, text in _SELECTORS.items():
        option = f"--kavka-chaos-{name.replace('_', '-')}"
        group.addoption(option, action="append", metavar="NAME,...", help=text)


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker, and validate the options."""
    config.addinivalue_line(
        "markers",
        "kavka_chaos(enabled=True, seed=None, runs=1, events=(), exclude=(), clients=(), "
        "exclude_clients=()): run the test under Kavka's chaos, or never",
    )
    if _selectors(config):
        _selection(config, _ChaosOptions())


def _selectors(config: pytest.Config) -> dict[str, str]:
    given = {name: config.getoption(f"kavka_chaos_{name}", None) for name in _SELECTORS}
    return {name: ",".join(values) for name, values in given.items() if values}


def _selection(config: pytest.Config, options: _ChaosOptions) -> "Selection":
    """Combine a marker and the command line, which overrides choices and adds exclusions."""
    from kavka.testing.chaos.plan import Selection

    try:
        given = Selection.parse(**_selectors(config))
        marked = Selection.parse(**{name: getattr(options, name) for name in _SELECTORS})
    except ValueError as error:
        raise pytest.UsageError(f"Kavka: {error}") from None
    return Selection(
        given.events or marked.events,
        given.exclude + marked.exclude,
        given.clients or marked.clients,
        given.exclude_clients + marked.exclude_clients,
    )


def _chaos_options(config: pytest.Config, marker: Any = None) -> _ChaosOptions:
    """Combine a test's marker and the command line, which overrides its seed and runs."""
    seed, runs = (config.getoption(f"kavka_chaos_{name}", None) for name in ("seed", "runs"))
    if marker is None:
        flag = bool(config.getoption("kavka_chaos", False))
        flag |= not _selectors(config).keys().isdisjoint(("events", "clients"))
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
    enabled, _, runs = _chaos_options(metafunc.config, marker)[:3]
    if enabled and runs > 1 and (marker or _FIXTURES.intersection(metafunc.fixturenames)):
        metafunc.fixturenames.append(_RUN)
        metafunc.parametrize(_RUN, range(runs), ids=[f"chaos{run + 1}" for run in range(runs)])


def _brokers(item: pytest.Item) -> "list[BrokerFixture]":
    """Return the running brokers among a test's fixtures, including the user's own fixtures."""
    base = sys.modules.get("kavka.testing.fixtures.base")
    values = [*(getattr(item, "funcargs", None) or {}).values(), *_chaos_seeds(item)]
    found = (each for each in values if base and issubclass(type(each), base.BrokerFixture))
    return [each for each in dict.fromkeys(found) if each._control is not None]


def _chaos_seeds(item: pytest.Item) -> "dict[BrokerFixture, int]":
    """Return the seed of each broker on which the plugin has started chaos for a test."""
    seeds: dict[BrokerFixture, int] = vars(item).setdefault("_kavka_chaos_seeds", {})
    return seeds


def start_chaos(item: pytest.Item, broker: "BrokerFixture") -> None:
    """Start chaos on a broker, if the test's marker or the command line asks for it."""
    options = _chaos_options(item.config, item.get_closest_marker("kavka_chaos"))
    if options.enabled and broker not in (seeds := _chaos_seeds(item)):
        run = item.callspec.params.get(_RUN) if hasattr(item, "callspec") else None
        if (seed := options.seed) is not None:
            seed += run or 0
        elif (seed := _earlier_seed(item)) is None and run is not None:
            from kavka.testing.chaos.plan import RANDOM_SEEDS, ROUND

            seed = Random().choice(RANDOM_SEEDS[run % ROUND :: ROUND])
        selection = _selection(item.config, options)._asdict()
        seeds[broker] = broker.control.start_chaos(next(iter(seeds.values()), seed), **selection)
        broker.control.mark_chaos()


def _earlier_seed(item: pytest.Item) -> int | None:
    """Return the seed with which a test has failed, if a plugin or ``--lf`` now runs it again."""
    seed: int | None = getattr(item, _SEED, None)
    config = item.config
    if seed is None and any(config.getoption(each, False) for each in ("lf", "stepwise")):
        with suppress(Exception):  # the test may have patched the file system
            seed = config.cache.get(_cache_key(item), None)
    return seed


def _keep_seed(item: pytest.Item, seed: int | None) -> None:
    setattr(item, _SEED, seed)
    if hasattr(item.config, "cache"):
        with suppress(Exception):  # the test's patches of the file system are still active
            item.config.cache.set(_cache_key(item), seed)


def _cache_key(item: pytest.Item) -> str:
    return f"kavka/seeds/{sha256(ascii(item.nodeid).encode()).hexdigest()[:32]}"


def _repeat_command(item: pytest.Item, seed: int) -> str:
    config = item.config
    file, separator, name = item.nodeid.partition("::")
    with suppress(ValueError, AttributeError):  # on another drive, or before pytest 7
        file = os.path.relpath(item.path, config.invocation_params.dir)
    test = f"{file}{separator}{name}"
    options = [f"--kavka-chaos-seed={seed}"]
    if hasattr(item, "callspec") and _RUN in item.callspec.params:
        run = f"chaos{item.callspec.params[_RUN] + 1}"  # a single run has no such id
        test = re.sub(rf"\[{run}\]$|(?<=\[){run}-|-{run}(?=[-\]])", "", test, count=1)
        options.append("--kavka-chaos-runs=1")
    options += _selection(config, _ChaosOptions()).options("--kavka-chaos")
    return shlex.join(["pytest", test, *options])


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Start chaos on the brokers that do not come from ``kavka`` or ``kavka_cluster``."""
    marker = item.get_closest_marker("kavka_chaos")
    if marker and _chaos_options(item.config, marker).enabled:
        setattr(item, _MARKED, True)  # the summary names it even if it has no broker
    for broker in _brokers(item):
        start_chaos(item, broker)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: Any) -> Generator[None, Any, None]:
    """Add the brokers' state to a failed test's report, and count the events of chaos."""
    report = (yield).get_result()
    if report.when == "teardown":
        for broker in _brokers(item):
            with suppress(Exception):  # the broker may be out of reach
                broker.control.mark_chaos()  # a session fixture's own chaos outlives the test
    if report.when == "teardown" or (report.when == "setup" and report.passed):
        return
    if _chaos_seeds(item) or hasattr(item, _MARKED):
        report.kavka_events = 0  # an attribute also reaches the main process of pytest-xdist
    for broker in _brokers(item):
        seed = _chaos_seeds(item).get(broker)
        try:
            if seed is not None:
                _judge(report, call, broker)
            text = broker.report() if report.failed else ""
            if seed is not None:
                report.kavka_events += len(broker.control.chaos().events)
        except Exception as error:  # it would end the whole session
            text = f"The broker's state is unavailable: {error!r}"
        if report.failed:
            if seed is not None:
                _keep_seed(item, seed)
                text += f"\nRepeat this plan with --kavka-chaos-seed={seed}"
                text += f"\n  {_repeat_command(item, seed)}"
            report.sections.append(("Kavka", text))
        elif report.passed and seed is not None and seed == _earlier_seed(item):
            _keep_seed(item, None)


def _judge(report: Any, call: Any, broker: "BrokerFixture") -> None:
    """Correct the result of a test that has lost a record, and note the cause of a failure.

    An application must not go on as if the record were stored, so its test is expected to fail.
    """
    from kavka.testing.faults.fault_rules import ChaosOutcome

    if report.skipped or hasattr(report, "wasxfail"):
        return
    outcome, signature = ChaosOutcome(), ""
    with suppress(Exception):  # the test may have stopped or paused a broker
        outcome = broker.control.chaos_outcome()
    events, lost, is_final, ignored = outcome
    if ignored or (report.passed and is_final):
        problem = f"{lost}, but {ignored or 'the test passed'}"
        if report.passed:
            report.outcome, report.longrepr = "failed", problem
        report.sections.append(("Kavka: a lost record", f"{problem}. Check each write's result."))
        signature = "a lost record that went unnoticed"
    elif report.failed and lost:
        report.outcome, report.wasxfail = "skipped", f"{lost}, and the application stopped"
    elif report.failed:
        signature = _signature(call.excinfo)
    report.kavka_run = re.sub(r"\bchaos\d+\b", "", report.nodeid), signature, list(events)


def _signature(excinfo: Any) -> str:
    """Describe an exception without the details that differ from seed to seed."""
    if excinfo is None:
        return "A failure"
    if excinfo.errisinstance(AssertionError):
        place = excinfo.traceback[-1]
        return f"AssertionError at {os.path.basename(place.path)}:{place.lineno + 1}"
    line = excinfo.exconly().partition("\n")[0].partition(". ")[0]
    return re.sub(r"\b\d+\b", "N", line)[:_SIGNATURE_LENGTH]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """End the test's chaos before its fixtures close their clients."""
    seeds = _chaos_seeds(item)
    while seeds:
        with suppress(Exception):  # the test may have stopped the broker
            seeds.popitem()[0].control.stop_chaos()


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Count the events of chaos, name the tests in which none fired, and group the failures."""
    counts: dict[str, int] = {}
    stats = terminalreporter.stats
    for reports in stats.values():
        for report in reports:
            if hasattr(report, "kavka_events"):  # each subtest reports the count so far
                counts[report.nodeid] = max(report.kavka_events, counts.get(report.nodeid, 0))
    write = terminalreporter.write_line
    if counts:
        total, tests = sum(counts.values()), len(counts)
        write(f"Kavka chaos: {total} event{'s' * (total != 1)} in {tests} test{'s' * (tests != 1)}")
    elif _chaos_options(config).enabled:
        write("Kavka chaos: no event fired, as no test got a Kavka or KavkaCluster from a fixture")
    if quiet := [test for test, count in counts.items() if not count]:
        write(f"Kavka chaos: no event fired in {len(quiet)} of them, such as:")
        for test in quiet if config.option.verbose > 0 else quiet[:_QUIET_TESTS_SHOWN]:
            write(f"  {test}")
    reports = [each for kind in ("passed", "failed") for each in stats.get(kind, ())]
    failures = _group_failures([each.kavka_run for each in reports if hasattr(each, "kavka_run")])
    for problem, events in sorted(failures.items(), key=lambda each: -each[1].total()):
        write(f"Kavka chaos: {events.total()} failed with {problem}")
        for event, count in events.most_common():
            write(f"  {count} after {event}" if event else f"  {count} before any event")
        if names := ",".join(filter(None, events)):
            write(f"  To see past these, add --kavka-chaos-exclude={names}")


def _group_failures(runs: list[tuple[str, str, list[str]]]) -> dict[str, Counter[str]]:
    """Count the failures by problem and event, given each run's test, problem and events.

    Harmless events also fire between a cause and its failure. So blame the event after which this
    test most often fails in this way, and among equals the latest.
    """
    fired = Counter((test, each) for test, _, events in runs for each in events)
    failed = Counter((test, problem, each) for test, problem, events in runs for each in events)
    failures: dict[str, Counter[str]] = {}
    for test, problem, events in runs:
        if problem:
            shares = {
                each: failed[test, problem, each] / (fired[test, each] + 1) for each in events
            }
            failures.setdefault(problem, Counter())[
                max(shares, key=shares.__getitem__, default="")
            ] += 1
    return failures
