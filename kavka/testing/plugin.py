"""The pytest plugin. It imports the rest of Kavka only when a test requests a fixture."""

import sys
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import pytest

from kavka.runtime import unpatched

if TYPE_CHECKING:
    from kavka.broker.embed import EmbeddedBroker
    from kavka.testing.base import BrokerFixture
    from kavka.testing.broker import Kavka
    from kavka.testing.cluster import KavkaCluster

_FIXTURES: Final = frozenset({"kavka", "kavka_session", "kavka_cluster", "kavka_cluster_session"})
_RUN: Final = "_kavka_chaos_run"
_QUIET_TESTS_SHOWN: Final = 10


@pytest.fixture(scope="session")
def kavka_session() -> "Iterator[Kavka]":
    """The broker that the ``kavka`` fixture shares between tests.

    Override this fixture in ``conftest.py`` to change its settings::

        @pytest.fixture(scope="session")
        def kavka_session():
            with Kavka({"message.max.bytes": 1000}, security="SASL_SSL") as k:
                yield k
    """
    from kavka.testing.broker import Kavka

    with Kavka() as broker:
        yield broker


@pytest.fixture
def kavka(kavka_session: "Kavka", request: pytest.FixtureRequest) -> "Iterator[Kavka]":
    """A running :class:`~kavka.testing.Kavka` broker that is reset after each test."""
    kavka_session.adapt_to_patches()
    _start_chaos(request.node, kavka_session)
    yield kavka_session
    kavka_session.reset()


@pytest.fixture(scope="session")
def kavka_cluster_session() -> "Iterator[KavkaCluster]":
    """The cluster that the ``kavka_cluster`` fixture shares between tests.

    Override this fixture in ``conftest.py`` to change its size or settings.
    """
    from kavka.testing.cluster import KavkaCluster

    with KavkaCluster(3) as cluster:
        yield cluster


@pytest.fixture
def kavka_cluster(
    kavka_cluster_session: "KavkaCluster", request: pytest.FixtureRequest
) -> "Iterator[KavkaCluster]":
    """A :class:`~kavka.testing.KavkaCluster` of three brokers that is reset after each test."""
    from kavka.testing.patches import require_threads

    require_threads("KavkaCluster")
    _start_chaos(request.node, kavka_cluster_session)
    yield kavka_cluster_session
    kavka_cluster_session.reset()


@pytest.fixture(scope="session")
def kavka_broker() -> "Iterator[EmbeddedBroker]":
    """An :class:`~kavka.broker.embed.EmbeddedBroker` for the whole session. It is never reset."""
    from kavka.testing.patches import require_threads

    require_threads("The kavka_broker fixture")

    from kavka.broker.embed import EmbeddedBroker
    from kavka.broker.world import World
    from kavka.runtime import platform
    from kavka.testing import environment
    from kavka.testing.base import SETTINGS
    from kavka.testing.interceptor import Interceptor

    platform.raise_open_file_limit()
    clock = environment.FixtureClock()  # keeps producers working in tests that freeze time
    world = World(clock, between=Interceptor(clock).wrap, new_event_loop=clock.new_event_loop)
    data_dir = None
    with ExitStack() as cleanup:
        if not platform.HAS_POSIX_FILES:  # Windows supports only in-memory brokers
            world = world._replace(disk=environment.MemoryDisk())
            world = environment.with_metadata_in_memory(world, cleanup)
            data_dir = environment.MEMORY_DIRECTORY
        yield cleanup.enter_context(EmbeddedBroker(SETTINGS, data_dir=data_dir, world=world))
        if unpatched.green_library() is not None:  # waiting for the broker's thread would hang
            cleanup.pop_all()


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests() -> None:
    """Put Kavka's import hook ahead of pytest's, if Kavka was imported before pytest started."""
    unpatched.install()


def pytest_collection_finish() -> None:
    """Record the modules that the tests have imported, before any test can patch them."""
    unpatched.remember()


# -- chaos and failure reports ------------------------------------------------------------------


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


def _start_chaos(item: pytest.Item, broker: "BrokerFixture") -> None:
    enabled, seed, _ = _chaos_options(item.config, item.get_closest_marker("kavka_chaos"))
    if enabled and broker not in (seeds := _chaos_seeds(item)):
        if seed is not None and hasattr(item, "callspec"):
            seed += item.callspec.params.get(_RUN, 0)
        seeds[broker] = broker.chaos.start(next(iter(seeds.values()), seed))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Start chaos on the brokers that do not come from ``kavka`` or ``kavka_cluster``."""
    for broker in _brokers(item):
        _start_chaos(item, broker)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Add the brokers' state to a failed test's report, and end the test's chaos."""
    report = (yield).get_result()
    if report.when == "teardown" or (report.when == "setup" and report.passed):
        return
    for broker in _brokers(item):
        seed = _chaos_seeds(item).pop(broker, None)
        try:
            text = broker.report() if report.failed else ""
            if seed is not None:
                # An attribute of the report also reaches the main process of pytest-xdist.
                report.kavka_events = getattr(report, "kavka_events", 0) + len(broker.chaos.events)
                broker.chaos.stop()
        except Exception as error:  # it would end the whole session
            text = f"The broker's state is unavailable: {error!r}"
        if report.failed:
            repeat = "" if seed is None else f"\nRepeat this plan with --kavka-chaos-seed={seed}"
            report.sections.append(("Kavka", text + repeat))


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Count the events of chaos, and name the tests in which none fired."""
    counts = {
        report.nodeid: report.kavka_events
        for reports in terminalreporter.stats.values()
        for report in reports
        if hasattr(report, "kavka_events")
    }
    write = terminalreporter.write_line
    if counts:
        write(f"Kavka chaos: {sum(counts.values())} events in {len(counts)} tests")
    elif _chaos_options(config).enabled:
        write("Kavka chaos: no event fired, as no test got a Kavka or KavkaCluster from a fixture")
    if quiet := [test for test, count in counts.items() if not count]:
        write(f"Kavka chaos: no event fired in {len(quiet)} of them, such as:")
        for test in quiet[:_QUIET_TESTS_SHOWN]:
            write(f"  {test}")
