"""The pytest plugin. It imports the rest of Kavka only when a test requests a fixture."""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from kavka.runtime import unpatched
from kavka.testing.plugin.hooks import is_sweep, start_chaos

if TYPE_CHECKING:
    from kavka.broker.embed import EmbeddedBroker
    from kavka.testing.fixtures.broker import Kavka
    from kavka.testing.fixtures.cluster import KavkaCluster


@pytest.fixture(scope="session")
def kavka_session() -> "Iterator[Kavka]":
    """The broker that the ``kavka`` fixture shares between tests.

    Override this fixture in ``conftest.py`` to change its settings::

        @pytest.fixture(scope="session")
        def kavka_session():
            with Kavka({"message.max.bytes": 1000}, security="SASL_SSL") as k:
                yield k
    """
    from kavka.testing.fixtures.broker import Kavka

    with Kavka() as broker:
        yield broker


@pytest.fixture
def kavka(kavka_session: "Kavka", request: pytest.FixtureRequest) -> "Iterator[Kavka]":
    """A running :class:`~kavka.testing.Kavka` broker that is reset after each test."""
    kavka_session.adapt_to_patches()
    start_chaos(request.node, kavka_session)
    yield kavka_session
    kavka_session.reset()


@pytest.fixture(scope="session")
def kavka_cluster_session() -> "Iterator[KavkaCluster]":
    """The cluster that the ``kavka_cluster`` fixture shares between tests.

    Override this fixture in ``conftest.py`` to change its size or settings.
    """
    from kavka.testing.fixtures.cluster import KavkaCluster

    with KavkaCluster(3) as cluster:
        yield cluster


@pytest.fixture
def kavka_cluster(
    kavka_cluster_session: "KavkaCluster", request: pytest.FixtureRequest
) -> "Iterator[KavkaCluster]":
    """A :class:`~kavka.testing.KavkaCluster` of three brokers that is reset after each test."""
    from kavka.testing.fixtures.patches import require_threads

    require_threads("KavkaCluster")
    start_chaos(request.node, kavka_cluster_session)
    yield kavka_cluster_session
    kavka_cluster_session.reset()


@pytest.fixture(scope="session")
def kavka_broker(pytestconfig: pytest.Config) -> "Iterator[EmbeddedBroker]":
    """An :class:`~kavka.broker.embed.EmbeddedBroker` for the whole session. It is never reset."""
    from kavka.testing.fixtures.patches import require_threads

    require_threads("The kavka_broker fixture")

    from kavka.broker.embed import EmbeddedBroker
    from kavka.broker.world import World
    from kavka.config.limits import FIXTURE_OPEN_FILES_MAX
    from kavka.runtime import platform
    from kavka.testing.brokers import environment
    from kavka.testing.fixtures.base import SETTINGS
    from kavka.testing.interceptor import Interceptor

    platform.raise_open_file_limit(FIXTURE_OPEN_FILES_MAX)
    clock = environment.FixtureClock()  # keeps producers working in tests that freeze time
    world = World(clock, new_event_loop=clock.new_event_loop)
    if not is_sweep(pytestconfig.option):  # which adds its own interceptor
        world = world._replace(between=Interceptor(clock).wrap)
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
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Prepare for a ``conftest.py`` that starts a broker as it is imported."""
    unpatched.install()  # ahead of pytest's import hook, if Kavka was imported before pytest
    if is_sweep(early_config.known_args_namespace):
        from kavka.testing.plugin import sweep_brokers

        sweep_brokers.watch(early_config)


def pytest_collection_finish() -> None:
    """Record the modules that the tests have imported, before any test can patch them."""
    unpatched.remember()
