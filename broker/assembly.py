"""Construction of a broker's components at startup, and their teardown in reverse order.

To keep startup fast, nothing is imported or compiled before it is needed. Components that only a
cluster needs are in ``broker/cluster``. The steps whose order protects data are in ``startup.py``.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from kavka.audit.log import audit_automatic_deletion
from kavka.broker.context import Broker
from kavka.broker.network.listener_registration import ListenerRegistration
from kavka.broker.network.socket_server import SocketServer
from kavka.broker.quotas.manager import QuotaManager
from kavka.broker.requests.apis import console_versions
from kavka.broker.security.authentication import Authentication
from kavka.broker.security.authorizer_factory import enforce_allowed_principals, open_authorizer
from kavka.broker.security.tls.reloader import TlsReloader
from kavka.broker.startup import Startup, store_directory
from kavka.broker.topic_configs import TopicConfigs
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition
from kavka.replication.controller.channels import BrokerChannel, LocalChannel
from kavka.replication.controller.controller import Controller
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.controller.producer_ids import ProducerIds, highest_trusted_id
from kavka.replication.inbox.controller_inbox import (
    ConfigLoadingChannel,
    DeletionSyncChannel,
    FencingChannel,
    LoopbackChannel,
)
from kavka.replication.metadata import MetadataCache
from kavka.replication.partitions.purgatory import Purgatory
from kavka.replication.pinned_counts import PinnedCounts
from kavka.replication.replicas.controller_requests import ControllerRequests
from kavka.replication.replicas.replica_manager import ReplicaManager
from kavka.replication.stale_disks.copied_logs import CopiedLogs
from kavka.replication.store.base import MetadataStore, StoreError
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.stored_metadata import read_topic_nodes
from kavka.replication.znodes import Registration, TopicNode
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.storage.directories.capacity_guard import CapacityGuard
from kavka.storage.manager import LogManager

if TYPE_CHECKING:
    from kavka.broker.cluster.membership import Membership
    from kavka.broker.cluster.peers import Peers
    from kavka.broker.world import World
    from kavka.config.broker import BrokerConfig
    from kavka.replication.stale_disks.rollback import RollbackGuard
    from kavka.replication.store.monitor import StoreMonitor
    from kavka.storage.directories.log_directory import LogDirectory

log = get_logger("kavka.server")


class Assembly:
    """The builder of one broker. Call ``build`` once, and ``tear_down`` to stop the broker.

    Each step takes the components that it depends on and returns the one that it builds.
    """

    def __init__(self, config: "BrokerConfig", world: "World") -> None:
        self.config = config
        self.world = world
        self.clock = world.clock
        self.broker: Broker | None = None
        """The broker, from the moment that all its components exist."""
        self.membership: Membership | None = None  # None on a standalone broker
        self.failed = asyncio.Event()  # set on a fatal error
        self._started_ms = world.clock.wall_ms()
        # Stops the components in reverse order, even if startup fails halfway.
        self._teardown = contextlib.AsyncExitStack()

    async def build(self, load_seconds: float | None = None) -> None:
        """Build all components of the broker and start accepting clients.

        Before returning, this method waits at most ``load_seconds`` for the coordinators to load
        their state. If this method raises, the caller must call ``tear_down``.
        """
        startup = Startup(self.config, self.world, self._teardown, self.failed)
        # The ports come first, so that a broker that cannot get them leaves the data alone.
        tls = await self._load_tls()
        authentication = self._authentication()
        network = self._bind(tls, authentication)
        logs, known_id = self._lock_directories()
        store = await self._open_store(logs)
        cluster_id, node_id = await startup.identify(store, logs, known_id)
        metadata = MetadataCache(cluster_id)
        # The rollback guard is not fenced, because it must write to a ZooKeeper with old numbers.
        monitor, rollback = self._watch_store(store, logs, cluster_id, node_id)
        store = self._fence_store(store, node_id)
        listeners = self._listener_registration(network, tls, logs, store, metadata, node_id)
        override_store = OverrideStore(SessionRetryingStore(store), self.clock, monitor)
        topics = await read_topic_nodes(SessionRetryingStore(store))  # before their configs
        quotas = await self._load_overrides(
            override_store, topics, network, authentication, metadata, node_id
        )
        await startup.apply_overrides(store, override_store, node_id)
        authorizer = await open_authorizer(
            self.config, store, self.clock, self.world.chance, self._teardown
        )
        peers = self._peers(tls, node_id)
        note_change = partial(_note_change, rollback)
        replicas, capacity = await self._load_replicas(
            node_id, logs, store, metadata, override_store, topics, peers, note_change
        )
        # clients must not see a certificate that a dynamic config replaced
        await tls.settled()
        tls.is_serving = True
        fence = FencingChannel(
            LocalChannel(ControllerRequests(replicas), metadata), replicas, metadata
        )
        inbox = _controller_inbox(fence, rollback, store, metadata, override_store, logs, replicas)
        controller = self._controller(node_id, store, metadata, override_store, logs, peers, inbox)
        self._teardown.push_async_callback(authentication.close_tokens)
        await authentication.open_tokens(store, lambda: controller.active)
        broker = self.broker = Broker(
            config=self.config,
            clock=self.clock,
            rng=self.world.chance,
            disk=self.world.disk,
            loop=asyncio.get_running_loop(),
            started_ms=self._started_ms,
            node_id=node_id,
            cluster_id=cluster_id,
            tls=tls,
            authentication=authentication,
            authorizer=authorizer,
            quota_manager=quotas,
            network=network,
            listeners=listeners,
            store=store,
            store_monitor=monitor,
            rollback=rollback,
            override_store=override_store,
            metadata=metadata,
            controller=controller,
            controller_inbox=inbox,
            producer_ids=ProducerIds(
                store,
                node_id,
                partial(highest_trusted_id, logs),
                on_reserved=note_change,
                clock=self.clock if self.world.producer_ids_from_clock else None,
            ),
            logs=logs,
            capacity=capacity,
            replicas=replicas,
            peers=peers,
        )
        enforce_allowed_principals(broker, self.config)
        broker.groups_on_demand.start(replicas, GROUP_METADATA_TOPIC)
        if peers is None:
            await startup.start_standalone(broker, inbox, topics)
        else:
            self.membership = self._membership(broker, fence, peers)
            await startup.join_cluster(broker, inbox, self.membership)
            self._spread_internal_topics(broker, peers)
        await _await_coordinators(broker, load_seconds)

    async def tear_down(self) -> None:
        """Finish pending requests, flush and close the logs, and mark the shutdown as clean."""
        await self._teardown.aclose()

    # -- components ---------------------------------------------------------------------------

    async def _load_tls(self) -> TlsReloader:
        tls = TlsReloader(self.config, asyncio.get_running_loop(), self.clock)
        self._teardown.push_async_callback(tls.stop)
        await tls.prepare(self.config)
        return tls

    def _authentication(self) -> Authentication:
        config = self.config
        authentication = Authentication(
            config,
            self.clock,
            asyncio.get_running_loop(),
            console_versions(config),  # as offered to LOGIN_CLIENT_ID
            self.world.unchecked_token_user,
        )
        self._teardown.callback(authentication.close)
        for endpoint in config.listeners:
            if endpoint.protocol.startswith("SASL_"):
                authentication.prepare(endpoint)
        return authentication

    def _bind(self, tls: TlsReloader, authentication: Authentication) -> SocketServer:
        network = SocketServer(
            self.config,
            self.clock,
            asyncio.get_running_loop(),
            open_socket=self.world.open_socket,
            authenticators=authentication.authenticator,
            tls=tls.settings,
        )
        network.bind()
        self._teardown.callback(network.close)
        return network

    def _lock_directories(self) -> tuple[LogManager, int | None]:
        """Return the logs, which are not loaded yet, and the broker id if it is already known."""
        config, world = self.config, self.world
        logs = LogManager(config, world.disk, world.clock, rng=world.chance, workers=world.workers)
        directories = logs.directories

        def fail_if_all_offline(_: "LogDirectory") -> None:
            if all(each.offline for each in directories):
                reasons = directories.offline_reasons()
                log.critical("All log directories failed, shutting down: %s", reasons)
                self.failed.set()

        directories.on_offline(fail_if_all_offline)
        has_history = world.disk.is_persistent or not config.embedded
        known_id = directories.open(world.mount_id if has_history else None)
        self._teardown.push_async_callback(logs.stop)
        return logs, known_id

    async def _open_store(self, logs: LogManager) -> MetadataStore:
        directory = store_directory(self.config, logs, self.world.disk)
        opening: asyncio.Future[MetadataStore] = asyncio.ensure_future(
            self.world.open_store(self.config, directory, self.clock)
        )
        self._teardown.push_async_callback(_close_store, opening)
        # A local store must finish opening to be closed. The wait for ZooKeeper can be cancelled.
        return await (asyncio.shield(opening) if self.config.embedded else opening)

    def _watch_store(
        self, store: MetadataStore, logs: LogManager, cluster_id: str, node_id: int
    ) -> "tuple[StoreMonitor, RollbackGuard] | tuple[None, None]":
        """Return the components that detect an outage or a rollback of ZooKeeper, if it is used."""
        if self.config.embedded:
            return None, None
        from kavka.broker.cluster.zookeeper import store_monitor
        from kavka.replication.stale_disks.rollback import RollbackGuard

        monitor, directories = store_monitor(self.config, store), logs.directories
        reopen = partial(self.world.open_store, self.config, directories[0].path, self.clock)
        guard = RollbackGuard(store, node_id, cluster_id, directories, open_store=reopen)
        self._teardown.push_async_callback(guard.close)
        return monitor, guard

    def _fence_store(self, store: MetadataStore, node_id: int) -> MetadataStore:
        if self.config.embedded:  # its store ends with its process
            return store
        from kavka.replication.membership.fenced_store import FencedStore

        return FencedStore(store, node_id)

    def _listener_registration(
        self,
        network: SocketServer,
        tls: TlsReloader,
        logs: LogManager,
        store: MetadataStore,
        metadata: MetadataCache,
        node_id: int,
    ) -> ListenerRegistration:
        key_manager = logs.key_manager
        listeners = ListenerRegistration(
            network=network,
            config=self.config,
            tls=tls,
            store=store,
            node_id=node_id,
            clock=self.clock,
            loop=asyncio.get_running_loop(),
            has_key=lambda: len(key_manager.keys) > 0,
        )
        self._teardown.callback(listeners.close)
        listeners.track_brokers(metadata)
        key_manager.on_rotated.append(listeners.changed)
        tls.on_reloaded = listeners.certificates_changed
        return listeners

    async def _load_overrides(
        self,
        override_store: OverrideStore,
        topics: Mapping[str, TopicNode | None],
        network: SocketServer,
        authentication: Authentication,
        metadata: MetadataCache,
        node_id: int,
    ) -> QuotaManager:
        """Load the dynamic configs, the users and the quotas, and follow their changes."""
        quotas = QuotaManager(self.config, self.clock, node_id, metadata, override_store)
        quotas.limit_connections(network.admission)
        authentication.watch_users(override_store, network.manager.connections)
        await override_store.start({name: node.topic_id for name, node in topics.items() if node})
        self._teardown.push_async_callback(override_store.stop)
        return quotas

    def _peers(self, tls: TlsReloader, node_id: int) -> "Peers | None":
        if self.config.embedded:
            return None
        from kavka.broker.cluster.peers import Peers
        from kavka.security.credentials import client_security

        peers = Peers(self.config, node_id, client_security(self.config, tls.client))
        self._teardown.callback(peers.close)
        return peers

    async def _load_replicas(
        self,
        node_id: int,
        logs: LogManager,
        store: MetadataStore,
        metadata: MetadataCache,
        override_store: OverrideStore,
        topics: Mapping[str, TopicNode | None],
        peers: "Peers | None",
        note_change: Callable[..., None],
    ) -> tuple[ReplicaManager, CapacityGuard]:
        config, clock, loop = self.config, self.clock, asyncio.get_running_loop()
        topic_configs = TopicConfigs(config, override_store, self.world.disk)
        topic_ids = {name: node.topic_id for name, node in topics.items() if node}
        await logs.start(topic_configs.get, topic_ids)
        topic_configs.protect_unknown(logs, topics)  # before the tasks of ``logs`` first run
        purgatory = Purgatory(clock, loop)
        neighbours = None
        if peers is not None:
            from kavka.broker.cluster.neighbours import HostNeighbours

            neighbours = HostNeighbours(config, node_id, peers, metadata)
        capacity = CapacityGuard(config, logs, self.world.disk, neighbours)
        capacity.on_deleted = audit_automatic_deletion
        copied_logs = CopiedLogs(store)
        self._teardown.callback(copied_logs.close)
        new_replicas = partial(
            ReplicaManager,
            node_id=node_id,
            logs=logs,
            metadata=metadata,
            topic_config=topic_configs.get,
            purgatory=purgatory,
            clock=clock,
            capacity=capacity,
            adopt_log=copied_logs.adopt,
        )
        if peers is None:
            replicas = new_replicas()
            for directory in logs.directories:
                directory.keeps_last_use = False  # a standalone broker misses nothing
        else:
            from kavka.broker.cluster.replication import create_replica_manager

            replicas = create_replica_manager(
                new_replicas,
                config=config,
                clock=clock,
                loop=loop,
                node_id=node_id,
                metadata=metadata,
                store=store,
                logs=logs,
                fs=self.world.disk,
                peers=peers,
                teardown=self._teardown,
                on_isr_written=note_change,
            )
        logs.on_damage = replicas.log_damaged
        logs.on_start_raised = replicas.log_start_raised
        logs.mover.on_moved = replicas.log_moved
        logs.directories.on_offline(lambda _: replicas.directory_failed())
        metadata.on_brokers_changed(partial(purgatory.notify, metadata))
        self._teardown.push_async_callback(capacity.stop)
        await capacity.start()
        topic_configs.apply_changes_to(replicas, metadata)
        override_store.subscribe("topics", note_change)
        override_store.subscribe("brokers", note_change)
        return replicas, capacity

    def _controller(
        self,
        node_id: int,
        store: MetadataStore,
        metadata: MetadataCache,
        override_store: OverrideStore,
        logs: LogManager,
        peers: "Peers | None",
        inbox: BrokerChannel,
    ) -> Controller:
        def open_channel(broker_id: int, registered: Registration) -> BrokerChannel:
            if peers is None or broker_id == node_id:
                return LoopbackChannel(inbox)
            return peers.open_channel(broker_id, registered)

        def obstacle(topic_partition: TopicPartition, replicas: Sequence[int]) -> str | None:
            return logs.directories.obstacle(topic_partition) if node_id in replicas else None

        controller = Controller(
            node_id=node_id,
            store=store,
            metadata=metadata,
            override_store=override_store,
            config=self.config,
            clock=self.clock,
            random=self.world.chance,
            open_channel=open_channel,
            id_on_disk=partial(_topic_id_on_disk, logs),
            ignore_case=logs.directories.ignore_case(),
            remembers_deleted_epochs=self.world.remembers_deleted_epochs,
            obstacle=obstacle,
        )
        self._teardown.push_async_callback(controller.stop)
        return controller

    def _spread_internal_topics(self, broker: Broker, peers: "Peers") -> None:
        from kavka.config import siblings

        if siblings.is_first_of_several(self.config):
            from kavka.broker.cluster.internal_spread import InternalSpread

            own = siblings.broker_ids(self.config, broker.node_id)
            spread = InternalSpread(own, broker.store, broker.metadata, peers)
            self._teardown.callback(start_restarting(spread.run).cancel)

    def _membership(self, broker: Broker, fence: FencingChannel, peers: "Peers") -> "Membership":
        from kavka.broker.cluster.membership import Membership
        from kavka.broker.requests.admin_fence import AdminFence
        from kavka.replication.membership.fenced_store import FencedStore

        assert isinstance(broker.store, FencedStore)
        admin_fence = AdminFence(broker.node_id, broker.store, self.clock)
        broker.dispatcher.admin_fence = admin_fence
        membership = Membership(
            config=self.config,
            clock=self.clock,
            loop=broker.loop,
            node_id=broker.node_id,
            store=broker.store,
            metadata=broker.metadata,
            controller=broker.controller,
            fence=fence,
            peers=peers,
            replicas=broker.replicas,
            registered=broker.listeners.registration,
            on_registered=admin_fence.note_registration,
            override_store=broker.override_store,
        )
        self._teardown.callback(membership.close)

        def directory_failed(_: "LogDirectory") -> None:
            membership.directory_failed()
            # Deferred, because the write that just failed may be a coordinator's own.
            broker.loop.call_soon(broker.replicas.resign_offline)

        broker.logs.directories.on_offline(directory_failed)
        broker.logs.directories.on_stalled = membership.set_disk_stalled
        return membership


def _note_change(rollback: "RollbackGuard | None", *_: object) -> None:
    if rollback is not None:
        rollback.note_change()


def _controller_inbox(
    fence: FencingChannel,
    rollback: "RollbackGuard | None",
    store: MetadataStore,
    metadata: MetadataCache,
    override_store: OverrideStore,
    logs: LogManager,
    replicas: ReplicaManager,
) -> DeletionSyncChannel:
    def is_hosted(topic: str) -> bool:
        return bool(replicas.partitions_of(topic)) and override_store.is_topic_cached(topic)

    counts = PinnedCounts(SessionRetryingStore(store), metadata)
    guarded = fence if rollback is None else rollback.watching(fence)
    return DeletionSyncChannel(
        ConfigLoadingChannel(guarded, override_store, counts, is_hosted),
        logs.directories.sync_directories,
        has_deadline=rollback is not None,  # in a cluster
    )


async def _await_coordinators(broker: Broker, seconds: float | None) -> None:
    """Wait at most ``seconds`` for the coordinators to load the partitions that they lead."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await broker.groups_on_demand.loaded()
            await broker.transactions_on_demand.loaded()
            await broker.share_state_on_demand.loaded()


async def _close_store(opening: "asyncio.Future[MetadataStore]") -> None:
    """Close the store, even if startup was cancelled while the store was still being opened."""
    if opening.cancelled():
        return
    try:
        store = await opening
    except StoreError:
        return
    await store.close()


def _topic_id_on_disk(logs: LogManager, topic: str) -> bytes | None:
    ids = (each.topic_id for each in logs if each.topic_partition.topic == topic)
    return next((topic_id for topic_id in ids if topic_id != ZERO_UUID), None)
