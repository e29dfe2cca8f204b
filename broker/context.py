"""The ``Broker`` object, through which request handlers reach the broker's components."""

import asyncio
from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING

from kavka.broker.coordination import internal_topics
from kavka.broker.coordination.on_demand import OnDemandCoordinator
from kavka.broker.fetch.repeats import RepeatedFetches
from kavka.broker.fetch.sessions import FetchSessions
from kavka.broker.fetch.waiting import WaitingFetches
from kavka.broker.requests.apis import client_versions, features, has_topic_ids, served_versions
from kavka.broker.requests.conversions import Conversions
from kavka.broker.requests.deferred import run_in_background
from kavka.broker.requests.dispatch import Dispatcher
from kavka.broker.requests.sender_fence import SenderFence
from kavka.broker.statistics.counters import ApiCounter
from kavka.broker.synced_topics import SyncedTopics
from kavka.broker.transactions.verification import TransactionVerifier
from kavka.protocol.topics import SHARE_GROUP_STATE_TOPIC
from kavka.replication.membership import registration
from kavka.runtime.standing_problems import StandingProblems
from kavka.runtime.supervision import start_restarting

if TYPE_CHECKING:
    from collections.abc import Mapping
    from random import Random

    from kavka.broker.cluster.peers import Peers
    from kavka.broker.config_admin import ConfigAdmin
    from kavka.broker.config_describer import ConfigDescriber
    from kavka.broker.group_configs import GroupConfigs
    from kavka.broker.groups.coordinator import GroupCoordinator
    from kavka.broker.groups.share_manager import ShareServices
    from kavka.broker.network.listener_registration import ListenerRegistration
    from kavka.broker.network.socket_server import SocketServer
    from kavka.broker.quotas.manager import QuotaManager
    from kavka.broker.quotas.quotas import Quotas
    from kavka.broker.security.acl.authorizer import Authorizer
    from kavka.broker.security.authentication import Authentication
    from kavka.broker.security.tls.reloader import TlsReloader
    from kavka.broker.share.fetch.manager import SharePartitionManager
    from kavka.broker.share.state.coordinator import ShareCoordinator
    from kavka.broker.share.state.model import Persister
    from kavka.broker.share.state.persister import StatePersister
    from kavka.broker.transactions.coordinator import TransactionCoordinator
    from kavka.config.broker import BrokerConfig
    from kavka.replication.controller.channels import BrokerChannel
    from kavka.replication.controller.controller import Controller
    from kavka.replication.controller.override_store import OverrideStore
    from kavka.replication.controller.producer_ids import ProducerIds
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.replicas.replica_manager import ReplicaManager
    from kavka.replication.stale_disks.rollback import RollbackGuard
    from kavka.replication.store.base import MetadataStore
    from kavka.replication.store.mirror import StoreMirror
    from kavka.replication.store.monitor import StoreMonitor
    from kavka.runtime.clock import Clock
    from kavka.storage.directories.capacity_guard import CapacityGuard
    from kavka.storage.fs import FileSystem
    from kavka.storage.manager import LogManager


class Broker:
    """The components of one broker. ``Assembly`` builds those that startup needs.

    The others are created, and their modules imported, on first use.
    """

    __slots__ = (
        "_config_admin",
        "_dead_letter_reminder",
        "_group_configs",
        "_share_persister",
        "advertised_endpoints",
        "any_synced",
        "api_versions_bodies",
        "apis",
        "authentication",
        "authorizer",
        "background_tasks",
        "capacity",
        "clock",
        "cluster_id",
        "config",
        "controller",
        "controller_inbox",
        "conversions",
        "disk",
        "dispatcher",
        "features",
        "fetch_sessions",
        "groups_on_demand",
        "is_console_running",
        "listeners",
        "logs",
        "loop",
        "management_mirror",
        "metadata",
        "missed_offsets",
        "network",
        "node_id",
        "offered_versions",
        "override_store",
        "peers",
        "problems",
        "producer_ids",
        "purgatory",
        "quota_manager",
        "quotas",
        "repeated_fetches",
        "replicas",
        "rng",
        "rollback",
        "scheduler",
        "sender_fence",
        "share_partitions_if_used",
        "share_state_on_demand",
        "started_ms",
        "store",
        "store_monitor",
        "tls",
        "transaction_verifier",
        "transactions_on_demand",
        "waiting_fetches",
    )

    def __init__(
        self,
        *,
        config: "BrokerConfig",
        clock: "Clock",
        rng: "Random",
        disk: "FileSystem",
        loop: asyncio.AbstractEventLoop,
        started_ms: int,
        node_id: int,
        cluster_id: str,
        tls: "TlsReloader",
        authentication: "Authentication",
        authorizer: "Authorizer | None",
        quota_manager: "QuotaManager",
        network: "SocketServer",
        listeners: "ListenerRegistration",
        store: "MetadataStore",
        store_monitor: "StoreMonitor | None",
        rollback: "RollbackGuard | None",
        override_store: "OverrideStore",
        metadata: "MetadataCache",
        controller: "Controller",
        controller_inbox: "BrokerChannel",
        producer_ids: "ProducerIds",
        logs: "LogManager",
        capacity: "CapacityGuard",
        replicas: "ReplicaManager",
        peers: "Peers | None",
    ) -> None:
        self.config = config
        self.clock = clock
        self.rng = rng
        self.disk = disk
        self.loop = loop
        self.started_ms = started_ms
        self.node_id = node_id
        self.cluster_id = cluster_id
        self.tls = tls
        self.authentication = authentication
        self.authorizer = authorizer  # None allows everything
        self.quota_manager = quota_manager
        self.network = network
        self.scheduler = network.manager.scheduler
        self.listeners = listeners
        self.store = store
        self.store_monitor = store_monitor  # None on a standalone broker
        self.rollback = rollback  # None on a standalone broker
        self.override_store = override_store  # dynamic configs, users and quotas
        self.metadata = metadata
        self.controller = controller
        self.controller_inbox = controller_inbox  # receives the controller's requests
        self.producer_ids = producer_ids
        self.logs = logs
        self.capacity = capacity
        self.replicas = replicas
        self.peers = peers  # connections to other brokers; None on a standalone broker

        self.purgatory = replicas.purgatory
        self.advertised_endpoints: Mapping[str, tuple[str, int]] = listeners.endpoints
        self.waiting_fetches = WaitingFetches(replicas.purgatory)
        slots = config.get_int("max.incremental.fetch.session.cache.slots")
        self.fetch_sessions = FetchSessions(slots, clock, rng)
        self.repeated_fetches = RepeatedFetches(self.fetch_sessions, clock)
        self.missed_offsets: dict[tuple[str, int], int] = {}  # see fetch/response.py
        self.problems = StandingProblems(clock.monotonic)
        self.conversions = Conversions()
        self.sender_fence = SenderFence()
        self.apis: defaultdict[int, ApiCounter] = defaultdict(ApiCounter)  # by API key
        self.api_versions_bodies: dict[int, bytes] = {}  # by version; see k18_api_versions
        self.background_tasks: set[asyncio.Task[None]] = set()  # see run_in_background()
        self.management_mirror: StoreMirror | None = None  # see console_host/data.py
        self.is_console_running = False  # set by console_host/host.py
        self.quotas: Quotas | None = None  # None if no quota is set
        quota_manager.publish_to(self._set_quotas)

        spawn = partial(run_in_background, self)
        self.any_synced = SyncedTopics(config, disk, override_store, metadata, spawn).any_synced
        self.groups_on_demand = OnDemandCoordinator(self._create_groups)
        self.transactions_on_demand = OnDemandCoordinator(self._create_transactions)
        self.share_state_on_demand = OnDemandCoordinator(self._create_share_coordinator)
        self.share_partitions_if_used: SharePartitionManager | None = None
        self._share_persister: StatePersister | None = None
        self._dead_letter_reminder: asyncio.Task[None] | None = None
        self._config_admin: ConfigAdmin | None = None
        self._group_configs: GroupConfigs | None = None

        self.transaction_verifier = TransactionVerifier.create(
            self.transactions_on_demand, metadata, peers
        )
        compatibility = config.get_str("compatibility")
        self.offered_versions = client_versions(config)  # API key -> (min, max)
        self.features = features(compatibility, self.transaction_verifier.can_add)  # KIP-584
        self.dispatcher = Dispatcher(self, served_versions(config), has_topic_ids(config))

    @property
    def config_describer(self) -> "ConfigDescriber":
        """The component that describes configs."""
        from kavka.broker.config_describer import ConfigDescriber

        return ConfigDescriber(self.config, self.node_id, self.metadata, self.override_store)

    @property
    def config_admin(self) -> "ConfigAdmin":
        """The component that alters configs."""
        if self._config_admin is None:
            from kavka.broker.config_admin import ConfigAdmin
            from kavka.broker.inheritance.listener_base import record

            self._config_admin = ConfigAdmin(
                self.config,
                self.node_id,
                self.metadata,
                self.override_store,
                listeners=self.listeners,
                keys=self.logs.key_manager,
                missing_keys=partial(registration.missing_keys, self.store),
                missing_dead_letters=partial(registration.missing_dead_letters, self.store),
                record_listeners=partial(record, self.store, self.node_id, self.config),
                disk=self.disk,
            )
        return self._config_admin

    @property
    def group_configs(self) -> "GroupConfigs":
        """The effective configs of groups."""
        if self._group_configs is None:
            from kavka.broker.group_configs import GroupConfigs

            self._group_configs = GroupConfigs(self.config, self.override_store)
        return self._group_configs

    @property
    def groups(self) -> "GroupCoordinator":
        """The group coordinator."""
        return self.groups_on_demand.get()

    @property
    def transactions(self) -> "TransactionCoordinator":
        """The transaction coordinator."""
        return self.transactions_on_demand.get()

    @property
    def share_persister(self) -> "Persister":
        """Access to the durable state of share partitions."""
        if self._share_persister is None:
            from kavka.broker.share.state.persister import StatePersister

            self._share_persister = StatePersister.create(
                config=self.config,
                node_id=self.node_id,
                loop=self.loop,
                metadata=self.metadata,
                peers=self.peers,
                local=self.share_state_on_demand.get,
                create_topic=lambda: internal_topics.partition_count(
                    SHARE_GROUP_STATE_TOPIC, self.config, self.metadata, self.controller
                ),
            )
        return self._share_persister

    @property
    def share_partitions(self) -> "SharePartitionManager":
        """The share sessions, and the share partitions led by this broker."""
        if self.share_partitions_if_used is None:
            from kavka.broker.share.fetch.manager import SharePartitionManager

            max_sessions = self.config.get_int("group.share.max.share.sessions")
            self.share_partitions_if_used = SharePartitionManager(self, max_sessions)
        return self.share_partitions_if_used

    def advertised(self, listener: str) -> tuple[str, int]:
        """Return the advertised host and port of ``listener``.

        A configured port 0 is replaced by the bound port. Raises KeyError for an unknown listener.
        """
        return self.advertised_endpoints[listener]

    def stop_coordinators(self) -> None:
        """Stop the coordinators that have been created."""
        self.groups_on_demand.stop()
        self.transactions_on_demand.stop()
        if self._dead_letter_reminder is not None:
            self._dead_letter_reminder.cancel()
        if self.share_partitions_if_used is not None:
            self.share_partitions_if_used.dead_letters.close()
        if self._share_persister is not None:
            self._share_persister.close()
        self.share_state_on_demand.stop()

    def _set_quotas(self, quotas: "Quotas | None") -> None:
        self.quotas = quotas

    def _create_groups(self) -> "GroupCoordinator":
        from kavka.broker.groups.coordinator import GroupCoordinator

        return GroupCoordinator.create(
            config=self.config,
            clock=self.clock,
            loop=self.loop,
            rng=self.rng,
            replicas=self.replicas,
            metadata=self.metadata,
            group_config=self.group_configs.get,
            share_services=self._create_share_services,
            any_synced=self.any_synced,
        )

    def _create_share_services(self) -> "ShareServices":
        from kavka.broker.groups.share_manager import ShareServices
        from kavka.broker.share.end_offsets import EndOffsetReader

        return ShareServices(
            self.config.get_int("group.share.max.size"),
            self.group_configs.get,
            lambda: self.share_persister,
            EndOffsetReader(self.node_id, self.metadata, self.replicas, self.peers).read,
            partial(run_in_background, self),
        )

    def _create_transactions(self) -> "TransactionCoordinator":
        from kavka.broker.transactions.coordinator import TransactionCoordinator

        return TransactionCoordinator.create(
            config=self.config,
            clock=self.clock,
            loop=self.loop,
            node_id=self.node_id,
            replicas=self.replicas,
            metadata=self.metadata,
            store=self.store,
            peers=self.peers,
            new_producer_id=self.producer_ids.next,
            offsets=self.groups.offsets,
            any_synced=self.any_synced,
            keep=partial(run_in_background, self),
        )

    def _create_share_coordinator(self) -> "ShareCoordinator":
        from kavka.broker.share.dead_letter_reminder import remind_leaders
        from kavka.broker.share.state.coordinator import ShareCoordinator

        coordinator = ShareCoordinator.create(
            self.config, self.clock, self.loop, self.replicas, self.logs, self.metadata
        )
        remind = partial(
            remind_leaders, self, coordinator, lambda key: self.share_partitions.resume(key)
        )
        self._dead_letter_reminder = start_restarting(remind, self.loop)
        return coordinator
