"""Configuration shared by all tests."""

import faulthandler
import gc
import os
import signal
from collections import Counter
from collections.abc import Iterator

import pytest
import pytest_timeout
from cryptography.hazmat.primitives.asymmetric import rsa
from hypothesis import HealthCheck, settings

from kavka.runtime.loggers import RATE_LIMIT
from tests.file_order import balanced_order
from tests.long_parts import PARTS, part_of

LONG_TEST_TIMEOUT = 2 * 60 * 60  # seconds; pyproject.toml has the timeout of all other tests
TEARDOWN_SECONDS = 300  # after a timeout
CHECKED_FOR_INVARIANTS = (
    "tests/simulator/",
    "tests/unit/broker/groups/",
    "tests/unit/broker/share/",
    "tests/unit/broker/transactions/",
    "tests/unit/replication/",
    "tests/unit/storage/",
)
_TERMINAL = pytest.StashKey[int]()

# Failed assertions in these helpers show their values, as those in tests do.
pytest.register_assert_rewrite(
    "tests.cli",
    "tests.cluster",
    "tests.process",
    "tests.simulator.steps",
    "tests.support",
    "tests.unit",
    "tests.upgrade",
)


@pytest.fixture(autouse=True)
def fresh_log_rate_limit() -> None:
    """Keep the log lines of earlier tests from suppressing those of this one."""
    RATE_LIMIT.reset()


@pytest.fixture(autouse=True)
def checked_invariants(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail a test in which a log, partition or coordinator violates its invariants."""
    if not request.node.nodeid.startswith(CHECKED_FOR_INVARIANTS):
        yield
        return
    from tests.invariants.hooks import collect_violations

    with collect_violations() as violations:
        yield
    if violations:
        pytest.fail(violations[0], pytrace=False)


@pytest.fixture(scope="module", autouse=True)
def no_idle_jvms() -> None:
    """Stop unused JVMs, in which the admin clients that tools leave open keep reconnecting."""
    from tests.java import close_tools

    close_tools(idle_seconds=60)


@pytest.fixture(scope="module", autouse=True)
def no_abandoned_clients(request: pytest.FixtureRequest) -> Iterator[None]:
    """Free a module's librdkafka clients, which would keep reconnecting and logging.

    An expected exception often holds a test's local variables in a reference cycle.
    """
    yield
    if b"confluent_kafka" in request.path.read_bytes():  # too slow to do after every module
        gc.collect()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="also run the tests marked as long")
    parser.addoption("--part", choices=list(PARTS), help="run only this part of the long tests")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--part") and not config.getoption("--long"):
        raise pytest.UsageError("--part needs --long")
    # A module-level import would load tests.support before it is registered for rewriting.
    from tests.support import rsa_keys, scale

    config.stash[_TERMINAL] = os.dup(2)  # standard error, which is captured during a test
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        # Under nohup, children would inherit that, and supervisors stop them with SIGHUP.
        signal.signal(signal.SIGHUP, lambda *_: None)
    rsa.generate_private_key = rsa_keys.generate_private_key
    scale.is_long = config.getoption("--long")
    settings.register_profile(
        "kavka",
        max_examples=scale.scaled(100),
        # CI uses the same examples every time, so that a change cannot fail by bad luck. Other runs
        # draw new examples, to find the remaining bugs.
        derandomize=bool(os.environ.get("CI")),
        # Hypothesis's time limits fail on a busy machine.
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("kavka")


def grows_with_long(item: pytest.Item) -> bool:
    """Return whether a test uses Hypothesis, or is in a module that uses ``scaled``."""
    return bool(item.get_closest_marker("hypothesis")) or hasattr(item.module, "scaled")


def file_of(item: pytest.Item) -> str:
    return item.nodeid.partition("::")[0]


@pytest.hookimpl(trylast=True)  # after Hypothesis has marked its tests
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select the tests that ``--long`` and ``--part`` ask for, and give the long ones more time."""
    part = config.getoption("--part")
    selected, deselected = [], []
    for item in items:
        if item.get_closest_marker("long"):
            item.add_marker(pytest.mark.timeout(LONG_TEST_TIMEOUT))
            wanted = config.getoption("--long") and part in (None, part_of(item.nodeid))
        else:
            wanted = part is None or (part == part_of(item.nodeid) and grows_with_long(item))
        (selected if wanted else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    if hasattr(config, "workerinput"):  # a serial run keeps the order of its arguments
        ranks = {name: rank for rank, name in enumerate(balanced_order(map(file_of, selected)))}
        selected.sort(key=lambda item: ranks[file_of(item)])
    items[:] = selected


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Check a test's prerequisites before its fixtures start."""
    for mark in item.iter_markers("prerequisite"):
        mark.kwargs["check"]()
    if item.get_closest_marker("java"):
        from tests.support.prerequisites import require_programs

        require_programs("java", "mvn")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Iterator[None]:
    """Skip a test, outside CI, if it tries to start a program that is not installed."""
    from tests.support.prerequisites import programs_required_on_use

    with programs_required_on_use():
        return (yield)


@pytest.hookimpl(wrapper=True, specname="pytest_runtest_setup")
def pytest_runtest_setup_fixtures() -> Iterator[None]:
    """Do the same if one of its fixtures does."""
    return (yield from pytest_runtest_call())


def pytest_terminal_summary(terminalreporter: "pytest.TerminalReporter") -> None:
    """Count the skipped tests by reason."""
    skipped = terminalreporter.stats.get("skipped", [])
    reasons = Counter(report.longrepr[-1].removeprefix("Skipped: ") for report in skipped)
    if reasons:
        terminalreporter.section("skipped tests")
    for reason, count in reasons.most_common():
        terminalreporter.line(f"{count:5} {reason}")


def pytest_timeout_set_timer(item: pytest.Item, settings: pytest_timeout.Settings) -> None:
    """Also end the process if a test hangs in a C library, which the timeout cannot interrupt."""
    seconds = settings.timeout + TEARDOWN_SECONDS
    faulthandler.dump_traceback_later(seconds, exit=True, file=item.config.stash[_TERMINAL])


def pytest_timeout_cancel_timer() -> None:
    faulthandler.cancel_dump_traceback_later()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Keep the garbage collector from scanning the collected tests, which live to the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)
        gc.enable()


def pytest_sessionfinish() -> None:
    # A module-level import would load tests.support before it is registered for rewriting.
    from tests.java import close_tools

    close_tools()


def pytest_make_parametrize_id(config: pytest.Config, val: object, argname: str) -> str | None:
    """Keep bytes out of test ids: gzip output contains the time, so workers would disagree."""
    return argname if isinstance(val, bytes | bytearray) else None
