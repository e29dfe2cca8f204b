"""The pytest hooks for chaos and failure reports.

They must be registered only once, so they are not in ``__init__.py``, which a project may load
in addition to ``kavka.testing``. Every pytest session imports this module, so it imports the rest
of Kavka only on demand.
"""

import os
import re
import shlex
import sys
import threading
from argparse import SUPPRESS, Namespace
from collections import Counter
from collections.abc import Generator, Sequence
from contextlib import suppress
from hashlib import sha256
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import pytest

if TYPE_CHECKING:
    from kavka.testing.chaos.plan import Names, Selection
    from kavka.testing.faults.fault_rules import ChaosOutcome
    from kavka.testing.fixtures.base import BrokerFixture

_FIXTURES: Final = frozenset({"kavka", "kavka_session", "kavka_cluster", "kavka_cluster_session"})
_RUN: Final = "_kavka_chaos_run"
_MARKED: Final = "_kavka_chaos_marked"
_SEED: Final = "_kavka_chaos_seed"
_HOLDS_BROKER: Final = "_kavka_holds_broker"
_THREAD_ERRORS: Final = "_kavka_thread_errors"
_QUIET_TESTS_SHOWN: Final = 10  # without -v
_SELECTORS: Final = {
    "events": "Run chaos with exactly these events, such as stall or expel@2, or with 'all'.",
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
        "--kavka-chaos-sweep",
        action="store_true",
        help="Run each test once for each event of a healthy Kafka, and name those that break it.",
    )
    group.addoption(
        "--kavka-chaos-depth",
        type=int,
        metavar="N",
        help="Sweep with each event at its first N occasions, instead of only the first.",
    )
    group.addoption(
        "--kavka-chaos-timeout",
        type=float,
        metavar="SECONDS",
        help="Stop a run of the sweep as a hang after this time.",
    )
    group.addoption("--kavka-sweep-folder", help=SUPPRESS)  # makes this process a run of a sweep
    parser.addini(
        "kavka_chaos_accept",
        "Findings that do not fail a sweep, one per line: KIND[:TEXT] [EVENT,...] [TEST]",
        type="linelist",
    )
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


@pytest.hookimpl(tryfirst=True)  # a run of a sweep changes the options of other plugins
def pytest_configure(config: pytest.Config) -> None:
    """Register the marker, validate the options, and load the plugin of a sweep."""
    config.addinivalue_line(
        "markers",
        "kavka_chaos(enabled=True, seed=None, runs=1, events=(), exclude=(), clients=(), "
        "exclude_clients=()): run the test under Kavka's chaos, or never",
    )
    if os.environ.get("KAVKA_CONTEXT"):  # CONTEXT_ENV would cost every session an import
        config.pluginmanager.import_plugin("kavka.testing.plugin.context_notice")
    if _selectors(config):
        _selection(config, _ChaosOptions())
    if _is_run_of_sweep(config):
        config.pluginmanager.import_plugin("kavka.testing.plugin.sweep_run")
    elif is_sweep(config.option):
        config.pluginmanager.import_plugin("kavka.testing.plugin.sweep")
    elif config.getoption("kavka_chaos_timeout", None) is not None:
        raise pytest.UsageError("Kavka: --kavka-chaos-timeout requires --kavka-chaos-sweep")


def is_sweep(options: Namespace) -> bool:
    """Return whether the options are those of a sweep, or of one of its runs."""
    has_depth = getattr(options, "kavka_chaos_depth", None) is not None
    return has_depth or bool(getattr(options, "kavka_chaos_sweep", False))


def _is_run_of_sweep(config: pytest.Config) -> bool:
    return bool(config.getoption("kavka_sweep_folder", None))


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
        flag = bool(config.getoption("kavka_chaos", False)) or is_sweep(config.option)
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
    return options._replace(runs=1) if is_sweep(config.option) else options


def selection_of(item: pytest.Item) -> "Selection":
    """Return the events and clients that a test's marker and the command line select."""
    options = _chaos_options(item.config, item.get_closest_marker("kavka_chaos"))
    return _selection(item.config, options)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Repeat a test for each run of chaos."""
    marker = metafunc.definition.get_closest_marker("kavka_chaos")
    enabled, _, runs = _chaos_options(metafunc.config, marker)[:3]
    if enabled and runs > 1 and (marker or _FIXTURES.intersection(metafunc.fixturenames)):
        metafunc.fixturenames.append(_RUN)
        metafunc.parametrize(_RUN, range(runs), ids=[f"chaos{run + 1}" for run in range(runs)])


def brokers_of(item: pytest.Item) -> "list[BrokerFixture]":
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
    seeds = _chaos_seeds(item)
    if not options.enabled or broker in seeds:
        return
    selection_of(item)  # an invalid marker fails its test, also in a sweep
    if leaves_chaos_to_sweep(item):
        setattr(item, _HOLDS_BROKER, True)
        return
    if not seeds:
        _watch_threads(item)
    follow_plan(item, broker, next(iter(seeds.values()), _choose_seed(item, options)))


def follow_plan(item: pytest.Item, broker: "BrokerFixture", seed: int | None) -> None:
    """Make a broker follow a seed's plan from its beginning, until the test's teardown."""
    _chaos_seeds(item)[broker] = broker.control.start_chaos(seed, **selection_of(item)._asdict())
    broker.control.mark_chaos()


def has_started_chaos(item: pytest.Item, broker: "BrokerFixture") -> bool:
    """Return whether the plugin has started chaos on a broker for a running test."""
    return broker in _chaos_seeds(item)


def leaves_chaos_to_sweep(item: pytest.Item) -> bool:
    """Return whether this session is a sweep, from which a test is not exempt."""
    if not is_sweep(item.config.option) or _is_run_of_sweep(item.config):
        return False
    marker = item.get_closest_marker("kavka_chaos")
    must_fail_by_chaos = marker and item.get_closest_marker("xfail")
    return _chaos_options(item.config, marker).enabled and not must_fail_by_chaos


def holds_broker(item: pytest.Item) -> bool:
    """Return whether a fixture has returned a broker to a test that is left to the sweep."""
    return hasattr(item, _HOLDS_BROKER)


def _watch_threads(item: pytest.Item) -> None:
    """Keep the exceptions that end threads: a test often sees only that nothing arrives."""
    errors: list[BaseException] = []
    previous = threading.excepthook

    def keep(arguments: threading.ExceptHookArgs) -> None:
        error = arguments.exc_value
        is_clean_exit = isinstance(error, SystemExit) and not error.code
        if error is not None and not is_clean_exit:
            errors.append(error)
        previous(arguments)

    def restore() -> None:
        setattr(item, _THREAD_ERRORS, [])  # their tracebacks would keep clients alive
        if threading.excepthook is keep:
            threading.excepthook = previous

    setattr(item, _THREAD_ERRORS, errors)
    threading.excepthook = keep
    item.addfinalizer(restore)


def thread_errors(item: pytest.Item) -> list[BaseException]:
    """Return the exceptions that have ended threads since a running test's chaos began."""
    return list(getattr(item, _THREAD_ERRORS, ()))


def _choose_seed(item: pytest.Item, options: _ChaosOptions) -> int | None:
    """Return the seed of a test's run, or None if any will do."""
    from kavka.testing.chaos.plan import RANDOM_SEEDS, ROUND

    run: int | None = item.callspec.params.get(_RUN) if hasattr(item, "callspec") else None
    if options.seed is not None:
        return options.seed + (run or 0)
    if (seed := _earlier_seed(item)) is not None:
        return seed
    if run is None:
        return None
    return Random().choice(RANDOM_SEEDS[run % ROUND :: ROUND])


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
    if hasattr(item.config, "cache") and not _is_run_of_sweep(item.config):
        with suppress(Exception):  # the test's patches of the file system are still active
            item.config.cache.set(_cache_key(item), seed)


def _cache_key(item: pytest.Item) -> str:
    return f"kavka/seeds/{sha256(ascii(item.nodeid).encode()).hexdigest()[:32]}"


def address(item: pytest.Item) -> str:
    """Return the argument with which pytest selects a single run of a test."""
    file, separator, name = item.nodeid.partition("::")
    with suppress(ValueError, AttributeError):  # on another drive, or before pytest 7
        file = os.path.relpath(item.path, item.config.invocation_params.dir)
    if not name.endswith(item.name):
        name = name.rsplit("@", 1)[0]  # pytest-xdist has appended the test's group
    if _has_runs(item):
        run = f"chaos{vars(item)['callspec'].params[_RUN] + 1}"  # a single run has no such id
        name = re.sub(rf"\[{run}\]$|(?<=\[){run}-|-{run}(?=[-\]])", "", name, count=1)
    return f"{file}{separator}{name}"


def _has_runs(item: pytest.Item) -> bool:
    return hasattr(item, "callspec") and _RUN in item.callspec.params


def command(item: pytest.Item, *options: str, events: Sequence[str] = ()) -> str:
    """Return a command that runs a test with this session's selection, or with other events."""
    selection = _selection(item.config, _ChaosOptions())
    if events:
        selection = selection._replace(events=tuple(events), exclude=())
    return shlex.join(["pytest", address(item), *options, *selection.options("--kavka-chaos")])


def _is_named_run(item: pytest.Item) -> bool:
    """Return whether a test runs under a name like ``expel@2``, which is its whole plan."""
    selection = selection_of(item)
    return len(selection.events) == 1 and any(selection.named_events().values())


def _next_steps(item: pytest.Item, seed: int, fired: Sequence[str]) -> str:
    """Return the commands that repeat a failed run, and that try its events one at a time."""
    from kavka.testing.chaos.plan import ChaosPlan, Event

    if _is_named_run(item):
        return ""
    options = [f"--kavka-chaos-seed={seed}"]
    if _has_runs(item):
        options.append("--kavka-chaos-runs=1")
    text = f"\nRepeat this plan with {options[0]}\n  {command(item, *options)}"
    if fired:
        plan = ChaosPlan(seed, selection_of(item))
        runs = [plan.single_run(each) for each in Event if str(each) in fired]
        sweep = command(item, "--kavka-chaos-sweep", events=runs)
        text += f"\nTo find the cause, try its events one at a time:\n  {sweep}"
    return text


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Start chaos on the brokers that do not come from ``kavka`` or ``kavka_cluster``."""
    marker = item.get_closest_marker("kavka_chaos")
    if marker and _chaos_options(item.config, marker).enabled and not is_sweep(item.config.option):
        setattr(item, _MARKED, True)  # the summary names it even if it has no broker
    for broker in brokers_of(item):
        start_chaos(item, broker)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: Any) -> Generator[None, Any]:
    """Add the brokers' state to a failed test's report, and count the events of chaos."""
    report = (yield).get_result()
    if report.when == "teardown":
        for broker in brokers_of(item):
            with suppress(Exception):  # the broker may be out of reach
                broker.control.mark_chaos()  # a session fixture's own chaos outlives the test
    if report.when == "teardown" or (report.when == "setup" and report.passed):
        return
    if _chaos_seeds(item) or hasattr(item, _MARKED):
        report.kavka_events = 0  # an attribute also reaches the main process of pytest-xdist
    for broker in brokers_of(item):
        if broker in _chaos_seeds(item):
            _report_chaos(item, call, report, broker)
        elif report.failed:
            report.sections.append(("Kavka", describe(broker)))


def describe(broker: "BrokerFixture") -> str:
    """Return a broker's report, or why there is none."""
    try:
        return broker.report()
    except Exception as error:  # it would end the whole session
        return f"The broker's state is unavailable: {error!r}"


def describe_run(item: pytest.Item, broker: "BrokerFixture") -> str:
    """Return a broker's report, in which the name of a run replaces its seed."""
    text = describe(broker)
    seed = _chaos_seeds(item).get(broker)
    if seed is None or not _is_named_run(item):
        return text
    (name,) = selection_of(item).under(seed).events
    return text.replace(f"Seed {seed}\n", f"Run {name}\n")


def outcome_of(broker: "BrokerFixture") -> "ChaosOutcome":
    """Return the outcome of a broker's chaos, or an empty one if the broker is out of reach."""
    from kavka.testing.faults.fault_rules import ChaosOutcome

    try:
        return broker.control.chaos_outcome()
    except Exception:  # the test may have stopped or paused it
        return ChaosOutcome()


def _report_chaos(item: pytest.Item, call: Any, report: Any, broker: "BrokerFixture") -> None:
    seed = _chaos_seeds(item)[broker]
    outcome = outcome_of(broker)
    is_expected = report.skipped or hasattr(report, "wasxfail")
    if not is_expected and not _is_run_of_sweep(item.config):  # which is judged after its teardown
        _judge(item, call, report, outcome)
    with suppress(Exception):  # the broker may be out of reach
        report.kavka_events += len(broker.control.chaos().events)
    if report.failed:
        _keep_seed(item, seed)
        text = describe_run(item, broker) + _next_steps(item, seed, outcome.events)
        report.sections.append(("Kavka", text))
    elif report.passed and seed == _earlier_seed(item):
        _keep_seed(item, None)


def _judge(item: pytest.Item, call: Any, report: Any, outcome: "ChaosOutcome") -> None:
    """Correct the result of a test that has lost a record, and note the problem of a failure.

    An application must not go on as if the record were stored, so its test is expected to fail.
    """
    from kavka.testing.chaos import registry_outage
    from kavka.testing.plugin import verdicts

    errors = [verdicts.error_of(call, report), *thread_errors(item)] if report.failed else []
    if problem := verdicts.unnoticed_loss(outcome, errors):
        if report.passed:
            report.outcome = "failed"
            report.longrepr = problem
        report.sections.append(("Kavka: a lost record", f"{problem}. Check each write's result."))
        report.kavka_problem = "a lost record that went unnoticed"
    elif report.failed and (problem := verdicts.skipped_records(outcome, errors)):
        report.sections.append(("Kavka: a lost record", f"{problem}. {registry_outage.ADVICE}."))
        report.kavka_problem = "a record that was skipped in an outage of the schema registry"
    elif report.failed and (cause := outcome.lost or outcome.unacknowledged or outcome.undecoded):
        report.outcome = "skipped"
        report.wasxfail = f"{cause}, and the application stopped"
    elif report.failed:
        describe_error = verdicts.summary if _is_named_run(item) else verdicts.signature
        report.kavka_problem = describe_error(errors[0])


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """End the test's chaos before its fixtures close their clients."""
    seeds = _chaos_seeds(item)
    while seeds:
        with suppress(Exception):  # the test may have stopped the broker
            seeds.popitem()[0].control.stop_chaos()


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Count the events of chaos, name the tests in which none fired, and group the failures."""
    if is_sweep(config.option):
        return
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
    failed = [each for each in stats.get("failed", ()) if hasattr(each, "kavka_problem")]
    for problem, count in Counter(each.kavka_problem for each in failed).most_common():
        write(f"Kavka chaos: {count} failed with {problem}")
