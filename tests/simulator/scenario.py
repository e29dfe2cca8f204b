"""A deterministic simulation of a cluster under faults.

:func:`simulate` runs one seed. Brokers run the real replication, controller and storage code, with
producers and consumers, while a nemesis injects crashes, pauses, network partitions and power
losses. Starting a cluster costs more than one fault schedule, so each cluster goes through several.
After each schedule all faults are healed and the cluster must recover. The same seed gives the same
sequence of events.
"""

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import NamedTuple
from unittest import mock

from kavka.broker.fetch import changes
from kavka.protocol.topics import (
    GROUP_METADATA_TOPIC,
    SHARE_GROUP_STATE_TOPIC,
    TRANSACTION_STATE_TOPIC,
    TopicPartition,
)
from kavka.replication import znodes
from kavka.replication.znodes import TopicNode
from kavka.storage.log.fetch_slice import FetchSlice
from kavka.storage.log.log import Log
from tests import encryption
from tests.simulator import agreement, cut_offs, restores, share_groups
from tests.simulator.cleaning import cleaning_in_steps
from tests.simulator.clients import AcksOneProducer, Consumer, History, Producer, RecordDeleter
from tests.simulator.coordinated import Committer, CoordinatorClient, GroupClient
from tests.simulator.damage import Damager
from tests.simulator.evictions import EvictionChecker
from tests.simulator.invariants import InvariantChecker, watching_leaders
from tests.simulator.nemesis import KINDS, Fault, Nemesis
from tests.simulator.network import Network, NetworkLoop
from tests.simulator.node import Node
from tests.simulator.recreating import RECREATED, Recreator
from tests.simulator.replacements import watching_replacements
from tests.simulator.store import SimStore, ZooKeeper
from tests.simulator.transactions import TransactionalClient
from tests.simulator.world import InvariantViolation, Loop, World
from tests.support import secured

TOPIC = "t"
SCHEDULE_TIMEOUT = 15.0  # maximum virtual seconds of one fault schedule
SCHEDULES = 10  # per cluster

_SHORT_INTERVALS = {  # short intervals, so that log maintenance runs during a simulation
    "log.segment.bytes": "1024",
    "log.initial.task.delay.ms": "300",
    "log.retention.check.interval.ms": "500",
    "log.segment.delete.delay.ms": "200",
    "log.flush.offset.checkpoint.interval.ms": "700",
    "log.flush.start.offset.checkpoint.interval.ms": "900",
    "log.cleaner.enable": "true",
    "log.cleaner.backoff.ms": "400",
    "log.cleaner.min.cleanable.ratio": "0.2",
    "log.cleaner.delete.retention.ms": "20000",
    "log.cleaner.dedupe.buffer.size": "2000000",
    "offsets.topic.segment.bytes": "1024",
    "transaction.state.log.segment.bytes": "1024",
}


class Plan(NamedTuple):
    """The parameters of a simulation. All but ``script`` are derived from the seed."""

    partitions: int
    flush_messages: int | None  # None: acknowledge without fsync
    min_isr: int
    faults: tuple[str, ...] = KINDS
    script: tuple[Fault, ...] = ()  # fixed faults instead of a random pattern
    encrypted: bool = False  # encryption at rest
    schedules: int = 1
    coordinated: bool = False  # transactions and offset commits
    managed: bool = False  # ACLs and a bandwidth limit that is sometimes reached
    slow: bool = False  # latency spikes of disks and ZooKeeper, and page cache misses
    trimmed: bool = False  # DeleteRecords, and compaction of the internal topics
    faulty_disks: bool = False  # disks fill up, fail or are replaced
    dropping: bool = False  # disks lose unsynced writes while their machines stay up
    wiping: bool = False  # all electable replicas come back with empty disks
    flaky: bool = False  # responses from ZooKeeper and brokers get lost
    recreating: bool = False  # another topic is repeatedly deleted and recreated
    queued: bool = False  # share consumers work through the topic
    suspicious: bool = False  # in every schedule, a firewall rejects a running broker's peers
    mixed: bool = False  # some or all brokers lack fast failover, like older releases
    silent_host: bool = False  # a broker is silent for about as long as its eviction takes
    lost_zookeeper: bool = False  # a broker is cut off from ZooKeeper only
    lost_peers: bool = False  # a broker is cut off from the other brokers only
    brokers: int = 3  # each replicates every partition, except during reassignments
    directories: int = 1  # log directories per broker
    snapshots: bool = False  # disks are restored from snapshots, and LeaderAndIsr handling raises
    rolled_back: bool = False  # after some schedules, ZooKeeper is wiped or restored from a backup
    damaged: bool = False  # in every schedule, records on one broker are damaged

    @classmethod
    def plain(cls, seed: int) -> "Plan":
        """Return a plan without traits, which is fast and detects most mutants."""
        rng = random.Random(seed)
        flush_messages, min_isr = rng.choice((*[(None, 2)] * 4, (None, 1), (1, 2), (1, 1)))
        # With min ISR 1 and no fsync, a power loss may legitimately lose records.
        may_lose_power = (flush_messages, min_isr) != (None, 1)
        return cls(
            partitions=rng.choice((1, 1, 1, 2)),
            flush_messages=flush_messages,
            min_isr=min_isr,
            faults=KINDS if may_lose_power else KINDS[:-2],
            schedules=SCHEDULES,
        )

    @classmethod
    def of(cls, seed: int) -> "Plan":
        """Return a plan with a random selection of traits."""
        rng = random.Random(f"traits {seed}")
        traits = {name: value for name, (value, share) in TRAITS.items() if rng.random() < share}
        return cls.plain(seed)._replace(**traits)

    @classmethod
    def suspecting(cls, seed: int) -> "Plan":
        """Return a plan with wrong suspicions. One in ten also has random traits."""
        plan = cls.of(seed) if seed % 10 == 0 else cls.plain(seed)._replace(partitions=1)
        return plan._replace(suspicious=True)

    @classmethod
    def cutting_off(cls, seed: int) -> "Plan":
        """Return a plan that silences and cuts off brokers. One in two also has random traits."""
        plan = cls.of(seed) if seed % 2 else cls.plain(seed)
        return plan._replace(silent_host=True, lost_zookeeper=True, lost_peers=True)

    @classmethod
    def restoring(cls, seed: int) -> "Plan":
        """Return a plan that restores disks and ZooKeeper. One in three also has random traits."""
        plan = cls.of(seed) if seed % 3 == 2 else cls.plain(seed)
        return plan._replace(snapshots=True, rolled_back=True)

    @classmethod
    def scrubbing(cls, seed: int) -> "Plan":
        """Return a cheap plan with only the traits that change what logs hold."""
        return cls.plain(seed)._replace(
            partitions=1,
            coordinated=seed % 4 == 0,
            trimmed=seed % 8 in (0, 1, 4),
            encrypted=seed % 5 == 0,
            queued=seed % 16 == 2,
        )

    @classmethod
    def damaging(cls, seed: int) -> "Plan":
        """Return a plan that damages one replica of records that at least two have."""
        return cls.scrubbing(seed)._replace(damaged=True, min_isr=2, faults=KINDS)


TRAITS = {  # the value of each trait, and the probability that a plan has it
    "encrypted": (True, 0.25),
    "coordinated": (True, 0.2),
    "managed": (True, 0.15),
    "slow": (True, 0.3),
    "trimmed": (True, 0.25),
    "faulty_disks": (True, 0.35),
    "flaky": (True, 0.4),
    "recreating": (True, 0.15),
    "brokers": (4, 0.15),
    "directories": (2, 0.2),
    "dropping": (True, 0.3),
    "wiping": (True, 0.25),
    "queued": (True, 0.15),
    "suspicious": (True, 0.4),
    "mixed": (True, 0.25),
    "snapshots": (True, 0.1),
    "rolled_back": (True, 0.1),
    "silent_host": (True, 0.15),
    "lost_zookeeper": (True, 0.15),
    "lost_peers": (True, 0.15),
}


class Simulation:
    """One simulation run."""

    def __init__(self, seed: int, plan: Plan) -> None:
        self.plan = plan
        self.world = World(seed)
        self.world.slowness = 0.05 if plan.slow else 0.0
        self.network = Network(self.world)
        self.outside = NetworkLoop(self.network, 0, "outside")
        self.zookeeper = ZooKeeper(self.world, Loop(self.world, "zookeeper"))
        settings = {
            "min.insync.replicas": str(plan.min_isr),
            "transaction.state.log.min.isr": str(plan.min_isr),
            "transaction.state.log.replication.factor": str(plan.brokers),
            "offsets.topic.replication.factor": str(plan.brokers),
            "log.dirs": ",".join(("/data", "/more")[: plan.directories]),
            "log.scrub.interval.ms": "2000",
        }
        if plan.flush_messages is not None:
            settings["log.flush.interval.messages"] = str(plan.flush_messages)
        if plan.silent_host or plan.lost_peers:
            settings["fast.failover.timeout.ms"] = str(int(cut_offs.TIMEOUT * 1000))
        if plan.encrypted:
            settings["log.encryption.enable"] = "true"
            settings["log.encryption.key.location"] = encryption.ONE
        if plan.managed:
            settings["authorizer.class.name"] = secured.AUTHORIZER
            settings["super.users"] = "User:ANONYMOUS"
            settings["instance.bandwidth.bytes"] = "20000"
        if plan.trimmed:
            settings |= _SHORT_INTERVALS
        if plan.queued:
            settings |= share_groups.SETTINGS
            settings["share.coordinator.state.topic.min.isr"] = str(plan.min_isr)
            settings["share.coordinator.state.topic.replication.factor"] = str(plan.brokers)
        self.nodes = {
            broker_id: Node(self.world, broker_id, self.network, self.zookeeper, settings)
            for broker_id in range(1, plan.brokers + 1)
        }
        if plan.mixed:
            rng = self.world.random
            for node in rng.sample(list(self.nodes.values()), rng.randint(1, plan.brokers)):
                node.settings["fast.failover.enable"] = "false"
        self.evictions = EvictionChecker(self.zookeeper)
        self.history = History(self.world)
        # All partitions. Those of the coordinators are added later.
        self.tps = [TopicPartition(TOPIC, index) for index in range(plan.partitions)]
        self.writers: list[Producer | CoordinatorClient] = []
        self.nemesis = Nemesis(
            plan, self.outside, self.network, self.zookeeper, self.nodes, self.tps, self.writers
        )
        self.invariants = InvariantChecker(
            self.zookeeper, self.nodes, self.tps, self.history, encrypted=plan.encrypted
        )
        self.share_group: share_groups.ShareGroup | None = None
        self.damager = Damager(self)
        self.schedules = 0  # schedules completed

    def run(self) -> None:
        self._begin()
        rollback = restores.ZooKeeperRollback(self) if self.plan.rolled_back else None
        if self.plan.damaged:
            self._recover()  # gives the first schedule records to damage
        for _ in range(self.plan.schedules):
            self.world.note(f"schedule {self.schedules}")
            if rollback is not None:
                rollback.back_up_soon()
            self._inject_faults()
            self._recover()
            if rollback is not None and rollback.run():
                self.nemesis.heal()
                self._recover()
            self.schedules += 1

    def _begin(self) -> None:
        for node in self.nodes.values():
            node.start()
        self._until(
            "all brokers are ready", 20, lambda: all(n.is_ready for n in self.nodes.values())
        )
        self.outside.start(self._create_topic(TOPIC, self.tps))
        self._until("the topic has leaders", 20, self.invariants.is_healthy)
        clients = self.world, self.network, self.nodes
        for number, tp in enumerate(self.tps * 2):
            producer = Producer(number, tp, self.history, *clients)
            # A replica that restarts its log after DeleteRecords has no producer state.
            producer.pipelines = number >= len(self.tps) and not self.plan.trimmed
            self.writers.append(producer)
            if number < len(self.tps):
                Consumer(101 + number, tp, self.history, *clients)
        self.writers.append(AcksOneProducer(100, self.tps[0], self.history, *clients))
        if self.plan.trimmed:
            RecordDeleter(150, self.tps[0], self.history, *clients)
        if self.plan.coordinated:
            self._coordinate(
                Committer(200, *clients),
                TransactionalClient(201, *clients),
                GroupClient(202, *clients),
            )
        if self.plan.queued:
            self._start_share_group(share_groups.ShareGroup(300, *clients))
        if self.plan.recreating or self.plan.snapshots:
            self._start_recreator(Recreator(151, RECREATED, self.history, *clients))
        self.invariants.watch(self.outside)

    def _start_recreator(self, recreator: Recreator) -> None:
        self.writers.append(recreator)
        if not self.plan.recreating:
            return
        recreator.group = GroupClient(152, self.world, self.network, self.nodes)
        recreator.group.name = "group of the recreated topic"
        self._until("the recreated topic's group works", 30, lambda: recreator.sent > 0)
        if (offsets := TopicPartition(GROUP_METADATA_TOPIC, 0)) not in self.tps:
            self.tps.append(offsets)

    def _start_share_group(self, group: share_groups.ShareGroup) -> None:
        self.share_group = group
        group.begin(self.tps[: self.plan.partitions], self.history)
        self._until("the share group works", 30, lambda: any(w.sent for w in group.workers))
        self.writers += group.workers
        internal = [TopicPartition(t, 0) for t in (GROUP_METADATA_TOPIC, SHARE_GROUP_STATE_TOPIC)]
        self.tps += [tp for tp in internal if tp not in self.tps]

    def _coordinate(
        self, committer: Committer, transactions: TransactionalClient, group: GroupClient
    ) -> None:
        """Start the offset and transaction clients, which creates the internal topics."""
        tps = [TopicPartition("transactional", index) for index in range(2)]
        self.outside.start(self._create_topic("transactional", tps))
        committer.begin(self.tps[0])
        group.name = "transactional group"
        transactions.begin(tps, group)
        self.invariants.transactions = transactions
        self.writers += [committer, transactions]
        self._until("coordinators work", 20, lambda: committer.sent > 0 and transactions.sent > 0)
        self.tps += [
            *tps,
            TopicPartition(GROUP_METADATA_TOPIC, 0),
            TopicPartition(TRANSACTION_STATE_TOPIC, 0),
        ]

    async def _create_topic(self, topic: str, tps: list[TopicPartition]) -> None:
        store = SimStore(self.zookeeper, 0, self.outside)
        await store.create(znodes.config_path("topics", topic), znodes.encode_config({}))
        brokers = list(self.nodes)
        replicas = {tp.partition: brokers[tp.partition :] + brokers[: tp.partition] for tp in tps}
        node = TopicNode(topic.ljust(16, "-").encode()[:16], replicas)
        await store.create(znodes.topic_path(topic), znodes.encode_topic(node))

    def _inject_faults(self) -> None:
        for writer in self.writers:
            writer.stopping = False
        self.nemesis.begin()
        if self.plan.damaged:
            self.damager.begin()
        self.world.run(self.world.now + SCHEDULE_TIMEOUT, lambda: self.nemesis.is_over)
        self.world.note("healing")
        self.nemesis.heal()

    def _check_removed_replicas(self) -> None:
        def is_tidy() -> bool:
            left = agreement.removed_replicas(self.zookeeper, self.nodes, self.tps)
            return not self.zookeeper.is_reassigning and not any(left)

        self._until("moves have ended, and left no replica behind", 60, is_tidy)

    def _recover(self) -> None:
        self._check_removed_replicas()
        self.nemesis.assign_all()
        if self.plan.damaged:
            self._until("the damage is repaired", 60, self.damager.is_repaired)
        self._until("the cluster has recovered", 30, self.invariants.is_healthy)
        self._until("all metadata is current", 30, lambda: cut_offs.metadata_agrees(self.nemesis))
        sent = [writer.sent for writer in self.writers]
        self._until(
            "all writers make progress",
            30,
            lambda: all(p.sent > before for p, before in zip(self.writers, sent, strict=True)),
        )
        for writer in self.writers:
            writer.stopping = True
        self._until("all writers are idle", 30, lambda: all(p.idle for p in self.writers))
        if self.plan.snapshots:
            self._until("no stray log is in use", 30, lambda: restores.has_no_strays(self.nodes))
        self._until("followers have caught up", 30, self.invariants.replicas_match)
        if self.share_group is not None:
            drained = self.share_group.loop.start(self.share_group.drain())
            self._until("the share group has completed every record", 60, drained.done)
            drained.result()
            self._until("the share state is replicated", 30, self.invariants.replicas_match)
        self.invariants.check_records()

    def _until(self, what: str, seconds: float, condition: Callable[[], bool]) -> None:
        if not self.world.run(self.world.now + seconds, condition):
            raise InvariantViolation(f"not within {seconds} s: {what}; {self.invariants.state()}")


class SimulationResult(NamedTuple):
    """The result of a run. ``problem`` is None if all invariants held."""

    seed: int
    problem: str | None
    trace: list[str]
    acknowledged: int
    messages: int
    schedules: int
    evictions: int
    wrong_evictions: int
    damages: int


@contextmanager
def _cold_disks(world: World) -> Iterator[None]:
    """Simulate page cache misses, which the broker never checks for with slices this small."""

    def is_cached(chunk: FetchSlice) -> bool:
        return chunk.empty or world.random.random() < 0.5

    with (
        mock.patch.object(FetchSlice, "is_cached", is_cached),
        mock.patch.object(Log, "read_recent", lambda *_: None),  # it would return no slice
    ):
        yield


def simulate(seed: int, plan: Plan | None = None) -> SimulationResult:
    """Run one seed, with ``plan`` or else the plan derived from the seed."""
    simulation = Simulation(seed, plan or Plan.of(seed))
    problem: str | None = None
    disks = _cold_disks(simulation.world) if simulation.plan.slow else nullcontext()
    cleaning = cleaning_in_steps() if simulation.plan.trimmed else nullcontext()
    # The simulated fetch sessions would be too small to have their changes tracked.
    tracking = mock.patch.object(changes, "TRACKED_PARTITIONS_MIN", 1 if seed % 2 else 1_000)
    with (
        watching_leaders(simulation.invariants),
        watching_replacements(simulation.zookeeper, simulation.nodes),
        simulation.damager.watching(),
        disks,
        cleaning,
        tracking,
    ):
        try:
            simulation.run()
        except InvariantViolation as violation:
            problem = str(violation)
        except Exception as error:  # a check failed on an impossible state
            problem = repr(error)
    count = sum(map(len, simulation.history.acknowledged.values()))
    result = SimulationResult(
        seed,
        problem,
        simulation.world.trace,
        count,
        simulation.network.messages,
        simulation.schedules,
        simulation.evictions.evictions,
        simulation.evictions.wrong_evictions,
        simulation.damager.count,
    )
    simulation.world.end()
    return result
