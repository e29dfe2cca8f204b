"""The brokers that a process of a sweep has started, in whatever way."""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from tempfile import TemporaryDirectory
from typing import Final

import pytest

from kavka.broker import observer
from kavka.broker.embed import EmbeddedBroker
from kavka.broker.world import World
from kavka.testing.brokers.environment import FixtureClock
from kavka.testing.brokers.registry import FixtureRegistry
from kavka.testing.control import LocalControl
from kavka.testing.fixtures.base import BrokerFixture
from kavka.testing.fixtures.security import PLAINTEXT, ConnectionInfo
from kavka.testing.interceptor import Interceptor

_WATCH: Final = pytest.StashKey["BrokerWatch"]()


def watch(config: pytest.Config) -> "BrokerWatch":
    """Return the session's watch, which begins at the first call."""
    if _WATCH not in config.stash:
        # A run may be killed, but the sweep deletes its folder.
        parent = getattr(config.known_args_namespace, "kavka_sweep_folder", None)
        cleanup = ExitStack()
        config.add_cleanup(cleanup.close)
        config.stash[_WATCH] = cleanup.enter_context(_watching(parent))
    return config.stash[_WATCH]


@contextmanager
def _watching(parent_folder: str | None) -> Iterator["BrokerWatch"]:
    previous = observer.current
    with TemporaryDirectory(prefix="kavka-", dir=parent_folder, ignore_cleanup_errors=True) as name:
        brokers = BrokerWatch(name)
        observer.current = brokers
        os.environ[observer.TRAFFIC_FOLDER] = name
        try:
            yield brokers
        finally:
            observer.current = previous
            os.environ[observer.TRAFFIC_FOLDER] = previous.traffic_folder


class BrokerWatch(observer.Observer):
    """The running brokers that this process controls, and the ports of all that have clients."""

    def __init__(self, traffic_folder: str) -> None:
        self.traffic_folder = traffic_folder
        self.environment = dict(os.environ)
        """The variables before a ``conftest.py`` could put a broker's address into one."""
        self.on_ready: Callable[[BrokerFixture], None] = lambda _: None
        self.on_ending: Callable[[BrokerFixture], None] = lambda _: None
        self._running: dict[object, BrokerFixture] = {}
        self._interceptors: dict[object, Interceptor] = {}  # of embedded brokers that are starting
        self.announced_ports: set[str] = set()
        """The ports of the brokers that have announced themselves, even if they have stopped."""

    def world_for(self, broker: object, world: World) -> World:
        """Give an embedded broker an interceptor, unless it has a hook, as those of fixtures do."""
        if world.between is not World().between:
            return world
        clock = world.clock if isinstance(world.clock, FixtureClock) else FixtureClock()
        self._interceptors[broker] = Interceptor(clock)
        return world._replace(between=self._interceptors[broker].wrap)

    def ready(self, broker: object) -> None:
        """Add a broker, unless chaos cannot reach it."""
        interceptor = self._interceptors.pop(broker, None)
        if isinstance(broker, BrokerFixture):
            fixture = broker
        elif interceptor and isinstance(broker, EmbeddedBroker) and broker.parts.config.embedded:
            fixture = _EmbeddedFixture(broker, interceptor)
        else:  # a part of a fixture, or of a cluster whose other brokers are unknown
            return
        self._running[broker] = fixture
        self.announced_ports |= ports_of(fixture)
        self.on_ready(fixture)

    def ending(self, broker: object) -> None:
        """Remove a broker."""
        if (fixture := self._running.pop(broker, None)) is None:
            return
        self.on_ending(fixture)
        if isinstance(fixture, _EmbeddedFixture):
            fixture.detach()

    def running(self) -> list[BrokerFixture]:
        """Return the running brokers, oldest first."""
        return list(self._running.values())

    def used_ports(self) -> set[str]:
        """Return the ports of the brokers that have had clients since :meth:`forget_traffic`."""
        return set(os.listdir(self.traffic_folder))  # noqa: PTH208 - pathlib obeys a test's patches

    def forget_traffic(self) -> None:
        """Count all brokers as unused."""
        for port in self.used_ports():
            with suppress(PermissionError):  # on Windows, while the broker has the file open
                os.unlink(os.path.join(self.traffic_folder, port))  # noqa: PTH108

    @contextmanager
    def offline(self) -> Iterator[None]:
        """Free the ports of brokers that outlive all fixtures, as one started by an import does."""
        with ExitStack() as outages:
            for broker in self.running():
                with suppress(Exception):  # the broker may be out of reach
                    outages.enter_context(broker.outage())
            yield


def ports_of(broker: BrokerFixture) -> set[str]:
    """Return the port of the first listener of each of a running fixture's brokers."""
    assert broker._access is not None  # a test may have replaced the public attributes
    return {each.rpartition(":")[2] for each in broker._access.servers.split(",")}


class _EmbeddedFixture(BrokerFixture):
    """The chaos and the report of an ``EmbeddedBroker``, which only its owner stops and starts."""

    def __init__(self, broker: EmbeddedBroker, interceptor: Interceptor) -> None:
        super().__init__()
        self._pid = os.getpid()
        self._access = ConnectionInfo(broker.bootstrap, PLAINTEXT, {}, None)
        self._control = LocalControl(
            interceptor,
            FixtureRegistry({}, broker.parts.cluster_id),
            brokers=lambda: [broker.parts],
            disks=list,
            begin_outage=lambda: None,
            end_outage=lambda: None,
            issue_certificate=None,
        )

    def detach(self) -> None:
        """Count the broker as stopped."""
        self._control = None
