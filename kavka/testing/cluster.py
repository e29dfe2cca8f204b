"""A cluster of test brokers in one process, which tests can kill, pause and partition.

The brokers elect a controller and replicate over real sockets. An in-memory metadata store takes
the place of ZooKeeper. Each broker has its own thread, event loop and in-memory disk.
"""

import asyncio
import logging
import os
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self, overload

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.world import World
from kavka.replication.store.in_memory import SharedStore, SharedTree
from kavka.runtime import platform
from kavka.runtime.clock import real_monotonic
from kavka.runtime.unpatched import shielded
from kavka.testing import events
from kavka.testing.base import BrokerFixture, fixture_settings, settings_as_text
from kavka.testing.control import LocalControl
from kavka.testing.environment import MEMORY_DIRECTORY, FixtureClock, LinkedLoop, Links, MemoryDisk
from kavka.testing.interceptor import INTER_BROKER_LISTENER, Interceptor
from kavka.testing.patches import require_threads
from kavka.testing.records import Seed
from kavka.testing.registry import FixtureRegistry
from kavka.testing.security import (
    OAUTHBEARER,
    PLAINTEXT,
    USERS,
    ConnectionInfo,
    broker_settings,
    certificates,
    parse_mechanisms,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.replication.metadata import MetadataCache, PartitionState

_JOIN_SECONDS: Final = 30.0
_CATCH_UP_SECONDS: Final = 5.0
_POLL_SECONDS: Final = 0.002
_BROKERS_MAX: Final = 20

_thread: Final = threading.local()


def _is_alive(_: logging.LogRecord) -> bool:
    """Return False if the current thread belongs to a killed broker. Used as a logging filter.

    A killed broker's thread keeps running for a while, and its log lines must be dropped.
    """
    return not getattr(_thread, "killed", False)


class _Node:
    """One cluster member, with the state that survives its restarts."""

    def __init__(self, broker_id: int, settings: dict[str, str]) -> None:
        self.id = broker_id
        self.settings = settings
        self.disk = MemoryDisk()
        self.running: EmbeddedBroker | None = None
        self.resume_event: threading.Event | None = None  # exists while the broker is paused

    @property
    def embedded(self) -> EmbeddedBroker:
        assert self.running is not None, f"broker {self.id} is not running"
        return self.running

    @property
    def parts(self) -> "Broker":
        return self.embedded.parts

    @property
    def loop(self) -> LinkedLoop:
        loop = self.parts.loop
        assert isinstance(loop, LinkedLoop)
        return loop

    @property
    def store(self) -> SharedStore:
        store = self.parts.store
        assert isinstance(store, SharedStore)
        return store

    def pause(self) -> None:
        """Block the broker's event loop until :meth:`resume`."""
        assert self.resume_event is None, f"broker {self.id} is already paused"
        loop, blocked = self.loop, threading.Event()
        resumed = self.resume_event = threading.Event()

        def block() -> None:
            loop.paused = True
            blocked.set()
            resumed.wait()
            loop.paused = False

        loop.call_soon_threadsafe(block)
        blocked.wait()

    def resume(self) -> None:
        """Unblock the event loop, if it is paused."""
        if self.resume_event is not None:
            self.resume_event.set()
            self.resume_event = None

    async def mute(self) -> None:
        """Discard everything that the broker logs from now on.

        Must run on the broker's event loop.
        """
        _thread.killed = True
        for name, logger in logging.root.manager.loggerDict.copy().items():
            if name.startswith("kavka.") and isinstance(logger, logging.Logger):
                logger.addFilter(_is_alive)

    async def isolate(self) -> None:
        """Cut the broker off from the network and from its disk.

        Must run on the broker's event loop.
        """
        self.parts.network.close()
        self.loop.isolate()
        self.disk = self.disk.snapshot()


class KavkaCluster(BrokerFixture):
    """A cluster of in-memory brokers for tests. Broker ids start at 1.

    It has the test helpers of :class:`Kavka`, and methods that make single brokers or the links
    between them fail. Use it with ``with`` or ``async with``, or call :meth:`start` and
    :meth:`stop`.

    Methods that take a broker id raise ValueError if there is no such broker, and AssertionError
    if the broker is in the wrong state, for example when you kill one that is not running.

    Args:
        brokers: The number of brokers, from 1 to 20. Topics have up to three replicas by default.
        settings: Settings for every broker, named as in ``server.properties``.
        security: The security protocol for clients, as for :class:`Kavka`.
        users: SASL passwords by user name.
        mechanisms: The SASL mechanisms to accept, as for :class:`Kavka`.
        seed: Records to write at startup, as for :meth:`seed`.

    Example::

        with KavkaCluster(3) as cluster:
            cluster.create_topic("orders", config={"min.insync.replicas": 2})
            cluster.kill(cluster.leader("orders"))
    """

    def __init__(
        self,
        brokers: int = 3,
        settings: Mapping[str, object] | None = None,
        *,
        security: str = PLAINTEXT,
        users: Mapping[str, str] = USERS,
        mechanisms: str | Iterable[str] = (),
        seed: Mapping[str, Iterable[Seed]] | None = None,
    ) -> None:
        super().__init__()
        if not 1 <= brokers <= _BROKERS_MAX:
            raise ValueError(f"a cluster must have 1 to {_BROKERS_MAX} brokers, not {brokers}")
        self._count = brokers
        self._overrides = settings_as_text(settings)
        if self._overrides.keys() & {"broker.id", "node.id"}:
            raise ValueError("broker ids are assigned automatically: remove broker.id and node.id")
        self._security = security
        self._users = dict(users)
        self._mechanisms = parse_mechanisms(security, mechanisms)
        self._cleanup = ExitStack()
        self._seed = seed
        self._nodes: dict[int, _Node] = {}
        self._in_outage: list[_Node] = []
        self._shutdown_threads: list[threading.Thread] = []
        self._tree: SharedTree | None = None
        self._registry: FixtureRegistry | None = None

    # -- starting and stopping the cluster ------------------------------------------------------

    @shielded()
    def start_all(self) -> Self:
        """Start all brokers, wait until they have formed a cluster, and return ``self``.

        Raises:
            ConfigError: If a setting is invalid.
            StartupError: If a broker cannot start.
            RuntimeError: Under gevent, eventlet or pyfakefs.
        """
        assert not self._nodes, "the cluster is already running"
        require_threads("KavkaCluster")
        self._pid = os.getpid()
        platform.raise_open_file_limit()
        self._interceptor = Interceptor(FixtureClock())
        self._links = Links()
        self._tree = SharedTree()
        try:
            for broker_id in range(1, self._count + 1):
                node = self._nodes[broker_id] = _Node(broker_id, self._settings(broker_id))
                self._start_node(node)
            self._require_agreement()
            servers = ",".join(node.embedded.bootstrap for node in self._nodes.values())
            authority = certificates("").authority if self._security.endswith("SSL") else None
            self._access = ConnectionInfo(servers, self._security, self._users, authority)
            self._registry = FixtureRegistry(self._overrides, self._responsive()[0].cluster_id)
            self._control = LocalControl(
                self._interceptor,
                self._registry,
                brokers=self._responsive,
                disks=lambda: [node.disk for node in self._nodes.values()],
                begin_outage=self._begin_outage,
                end_outage=self._end_outage,
            )
            if self._mechanisms:
                from kavka.testing.logins import set_up

                self._access = set_up(self._control, self._access, self._mechanisms, self._cleanup)
            if self._seed is not None:
                self.seed(self._seed)
        except BaseException:
            self.stop_all()
            raise
        return self

    def stop_all(self) -> None:
        """Stop all brokers and discard their data. Does nothing if the cluster is not running."""
        self._control = self._access = self._faults = None
        if self._nodes and self._why_out_of_reach() is not None:
            return
        self._cleanup.close()
        if self._registry is not None:
            self._registry.close()
        self._kill(self._running_nodes())  # controlled shutdowns would only move leaders around
        self._nodes = {}
        self._in_outage.clear()
        for thread in self._shutdown_threads:
            thread.join()
        self._shutdown_threads.clear()
        if self._tree is not None:
            self._tree.close()
            self._tree = None

    def reset(self) -> None:
        """Return to an empty, healthy state; see :meth:`BrokerFixture.reset`.

        This also restores all links, resumes paused brokers and starts those that are down.
        """
        self.disk.heal()
        self.heal()
        self._in_outage.clear()
        for node in self._nodes.values():
            node.resume()
        for node in self._nodes.values():
            if node.running is None:
                self._start_node(node)
        self._require_agreement()
        super().reset()

    def __enter__(self) -> Self:
        return self.start_all()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.stop_all()

    async def __aenter__(self) -> Self:
        return await asyncio.to_thread(self.start_all)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await asyncio.to_thread(self.stop_all)

    # -- simulating failures --------------------------------------------------------------------

    def kill(self, broker: int) -> None:
        """Crash a broker, like ``kill -9``.

        The other brokers notice immediately; they do not wait for a session timeout.
        """
        self._kill([self._node(broker)])

    def stop(self, broker: int | None = None) -> None:
        """Stop a broker with a controlled shutdown, which first moves its leaderships away.

        Without ``broker``, this is :meth:`stop_all`.
        """
        if broker is None:
            self.stop_all()
            return
        node = self._node(broker)
        node.resume()
        embedded, node.running = node.embedded, None
        embedded.stop()

    @overload
    def start(self) -> Self: ...

    @overload
    def start(self, broker: int) -> None: ...

    def start(self, broker: int | None = None) -> Self | None:
        """Start a killed or stopped broker with its address and data, or resume a paused one.

        The broker does not take back its leaderships: automatic leader rebalancing is off.
        Without ``broker``, this is :meth:`start_all`.
        """
        if broker is None:
            return self.start_all()
        node = self._node(broker)
        if node.resume_event is not None:
            node.resume()
            # Its metadata is stale at first, and may stay so if its links are cut.
            self._wait_for_agreement(_CATCH_UP_SECONDS)
            return None
        assert node.running is None, f"broker {broker} is already running"
        self._start_node(node)
        return None

    def move_leader(self, topic: str, partition: int = 0, *, to: int | None = None) -> int:
        """Make the broker ``to``, or any in-sync follower, a partition's leader. Return its id.

        It also becomes the preferred replica.

        Raises:
            KafkaError: If the partition does not exist or has no such follower.
        """
        control = self.control
        assert isinstance(control, LocalControl)
        to = None if to is None else self._node(to).id
        leader = control.run(events.move_leader, topic, partition, to)
        self._wait_for_agreement(_CATCH_UP_SECONDS)
        return leader

    def pause(self, broker: int) -> None:
        """Freeze a broker until :meth:`start`, like ``kill -STOP`` or a long GC pause.

        The broker stays a cluster member. To make the other brokers treat it as failed and take
        over its partitions, call :meth:`expire`.
        """
        self._node(broker).pause()

    def expire(self, broker: int) -> None:
        """Expire a broker's metadata session, like a ZooKeeper session timeout.

        The other brokers treat the broker as failed until it registers again. A running broker
        registers again immediately, but a paused broker does not.
        """
        assert self._tree is not None, "the cluster has not been started"
        self._tree.expire(self._node(broker).store)

    def cut(self, one: int, other: int) -> None:
        """Cut the network link between two brokers. Clients can still reach both.

        Example::

            leader = cluster.leader("orders")
            for follower in set(cluster.brokers) - {leader}:
                cluster.cut(leader, follower)  # the ISR shrinks after about a second
        """
        self._links.cut(self._node(one).id, self._node(other).id)

    def heal(self) -> None:
        """Restore all links that :meth:`cut` has broken."""
        self._links.heal()

    # -- inspecting the cluster -----------------------------------------------------------------

    @property
    def brokers(self) -> list[int]:
        """The ids of the brokers that are running or paused."""
        return [node.id for node in self._running_nodes()]

    @property
    def controller(self) -> int:
        """The id of the controller, or -1 while there is none."""
        return next((each.node_id for each in self._responsive() if each.controller.active), -1)

    def leader(self, topic: str, partition: int = 0) -> int:
        """Return the id of a partition's leader, or -1 while it has none.

        Raises:
            LookupError: If the partition does not exist.
        """
        return self._partition_state(topic, partition).leader

    def isr(self, topic: str, partition: int = 0) -> list[int]:
        """Return the sorted ids of a partition's in-sync replicas, as its leader sees them.

        The list is empty while the partition has no running leader. ``in_sync`` is an alias.

        Raises:
            LookupError: If the partition does not exist.
        """
        leader = self.leader(topic, partition)
        if leader not in self.brokers:
            return []
        replica = self._nodes[leader].parts.replicas.find(topic, partition)
        return [] if replica is None else sorted(replica.isr.members)

    in_sync = isr

    # -- internals ------------------------------------------------------------------------------

    def _settings(self, broker_id: int) -> dict[str, str]:
        replicas = str(min(3, self._count))
        for_clients = broker_settings(self._security, self._users, mechanisms=self._mechanisms)
        return {
            **fixture_settings(self._overrides),
            **for_clients,
            "broker.id": str(broker_id),
            "zookeeper.connect": "in this process",  # selects cluster mode; never connected to
            "listeners": f"{for_clients['listeners']},{INTER_BROKER_LISTENER}://127.0.0.1:0",
            "listener.security.protocol.map": f"{self._security}:{self._security},"
            f"{INTER_BROKER_LISTENER}:PLAINTEXT",
            "inter.broker.listener.name": INTER_BROKER_LISTENER,
            "default.replication.factor": replicas,
            "offsets.topic.replication.factor": replicas,
            "transaction.state.log.replication.factor": replicas,
            "share.coordinator.state.topic.replication.factor": replicas,
            "auto.leader.rebalance.enable": "false",  # leaders move only when the test moves them
            # A paused broker stays in the cluster, even if its connections are cut.
            "fast.failover.enable": "false",
            # Short timeouts, so that tests of failures run quickly.
            "replica.lag.time.max.ms": "1000",
            "replica.fetch.backoff.ms": "50",
            "controlled.shutdown.max.retries": "0",
            "controlled.shutdown.retry.backoff.ms": "100",
            **self._overrides,
        }

    def _start_node(self, node: _Node) -> None:
        tree, clock = self._tree, self._interceptor.clock
        assert tree is not None
        world = World(
            clock,
            node.disk,
            open_store=lambda config, directory, clock: tree.open(clock),
            between=self._interceptor.wrap,
            new_event_loop=partial(self._links.new_loop, clock, node.id),
        )
        if OAUTHBEARER in self._mechanisms:
            from kavka.testing.logins import token_user

            world = world._replace(unchecked_token_user=token_user)
        node.running = EmbeddedBroker(node.settings, data_dir=MEMORY_DIRECTORY, world=world).start()
        addresses = node.running.addresses
        node.settings["listeners"] = ",".join(f"{name}://{at}" for name, at in addresses.items())
        self._links.register_port(node.id, int(addresses[INTER_BROKER_LISTENER].rpartition(":")[2]))

    def _kill(self, nodes: Sequence[_Node]) -> None:
        for node in nodes:
            node.resume()
            asyncio.run_coroutine_threadsafe(node.mute(), node.loop).result()
        for node in nodes:
            assert self._tree is not None
            asyncio.run_coroutine_threadsafe(node.isolate(), node.loop).result()
            self._tree.expire(node.store, permanently=True)
            # A thread cannot be killed. It shuts down in the background, with no visible effect.
            embedded, node.running = node.embedded, None
            thread = threading.Thread(target=embedded.stop, name="kavka-shutdown")
            thread.start()
            self._shutdown_threads.append(thread)

    def _begin_outage(self) -> None:
        nodes = self._running_nodes()
        self._in_outage += nodes
        self._kill(nodes)

    def _end_outage(self) -> None:
        nodes, self._in_outage = self._in_outage, []
        for node in nodes:
            if node.running is None:
                self._start_node(node)
        if nodes:
            self._require_agreement()

    def _running_nodes(self) -> list[_Node]:
        return [node for node in self._nodes.values() if node.running is not None]

    def _responsive(self) -> "list[Broker]":
        """Return the running brokers that are not paused.

        The controller comes first, because its metadata is the most recent.
        """
        brokers = [node.parts for node in self._running_nodes() if node.resume_event is None]
        return sorted(brokers, key=lambda each: not each.controller.active)

    def _require_agreement(self) -> None:
        if not self._wait_for_agreement(_JOIN_SECONDS):
            raise TimeoutError(f"the brokers did not form a cluster within {_JOIN_SECONDS:.0f} s")

    def _wait_for_agreement(self, seconds: float) -> bool:
        """Wait until all brokers have the same, current metadata. Return False on timeout."""
        deadline = real_monotonic() + seconds
        while True:
            views = [_view(broker.metadata) for broker in self._responsive()]
            controller, members, _ = views[0]
            if controller in set(self.brokers) <= members and views.count(views[0]) == len(views):
                return True
            if real_monotonic() > deadline:
                return False
            time.sleep(_POLL_SECONDS)

    def _partition_state(self, topic: str, partition: int) -> "PartitionState":
        brokers = self._responsive()
        if not brokers:
            raise LookupError("no broker is running")
        state = brokers[0].metadata.partition(topic, partition)
        if state is None:
            raise LookupError(f"partition {partition} of topic {topic!r} does not exist")
        return state

    def _node(self, broker: int) -> _Node:
        if broker not in self._nodes:
            raise ValueError(f"broker {broker} does not exist; the ids are 1 to {self._count}")
        return self._nodes[broker]


def _view(metadata: "MetadataCache") -> tuple[int, set[int], dict[tuple[str, int], int]]:
    """Return the controller, the live brokers and the leader epochs in a broker's metadata."""
    epochs = {
        (name, index): state.leader_epoch
        for name, topic in metadata.topics.items()
        for index, state in topic.partitions.items()
    }
    return metadata.controller_id, set(metadata.brokers), epochs
