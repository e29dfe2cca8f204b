"""Operators who restore old data: a broker's disk from a snapshot, or ZooKeeper from a backup."""

import random
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from kavka.broker.cluster.recovery.rebuild import recover_broker
from kavka.broker.cluster.recovery.rejoin import rejoin_broker
from kavka.broker.cluster.recovery.survey import survey_disks
from kavka.broker.world import World as Machine
from kavka.config.broker import BrokerConfig
from kavka.replication import znodes
from kavka.replication.replicas.controller_requests import ControllerRequests
from kavka.runtime.thread_pool import ThreadPoolFactory
from kavka.storage.directories import meta
from tests.simulator.network import NetworkLoop
from tests.simulator.node import Node
from tests.simulator.recreating import RECREATED, Recreator
from tests.simulator.store import EMPTY, SESSION_TIMEOUT, Backup, SimStore
from tests.simulator.world import InvariantViolation, SimWorkers
from tests.support.power_loss_fs import Directory, Inode, PowerLossFileSystem

if TYPE_CHECKING:
    from tests.simulator.nemesis import Nemesis
    from tests.simulator.scenario import Simulation


# -- disks --------------------------------------------------------------------------------------


def snapshot(node: Node) -> PowerLossFileSystem:
    """Return a copy of a disk with all its writes, as a snapshot of a frozen file system has."""

    def copy(original: Inode | Directory) -> Inode | Directory:
        made: Inode | Directory
        if isinstance(original, Directory):
            made = Directory(original.mtime_ms)
            made.names = {name: copy(child) for name, child in original.names.items()}
        else:
            made, content = Inode(original.mtime_ms), original.content()
            made.resize(len(content))
            made.cache[: len(content)] = content
        made.sync()
        return made

    image = PowerLossFileSystem(node.clock.wall_ms)
    image.root = cast(Directory, copy(node.fs.root))
    return image


def restore_disk(node: Node, image: PowerLossFileSystem) -> None:
    """Kill a broker, and boot its machine from a snapshot."""
    if node.is_up:
        node.kill(power=False)
    node.world.note(f"the disk of {node.broker_id} is restored")
    node.fs = image
    node.lost_power = True
    node.out_of.clear()
    node.losses += 1
    node._boot()


def move_directories(node: Node) -> None:
    """Give a stopped broker's log directories new paths."""
    paths = node.settings["log.dirs"].split(",")
    for path in paths:
        node.fs.rename(path, f"{path}m")
    node.fs.sync_dir("/")
    node.settings["log.dirs"] = ",".join(f"{path}m" for path in paths)


async def disk_is_restored(nemesis: "Nemesis") -> None:
    """Restore a broker's disk to the state before a topic was deleted or created again."""
    rng = nemesis.world.random
    node = rng.choice(list(nemesis.nodes.values()))
    recreator = next(each for each in nemesis.writers if isinstance(each, Recreator))
    await nemesis.poll(lambda: node.log(RECREATED) is not None)
    await nemesis.moment()
    image, generation = snapshot(node), recreator.generation
    if rng.random() < 0.5:
        nemesis.down(node.broker_id, "kill")
        await nemesis.moment()
        nemesis.back(node.broker_id)
    await nemesis.poll(lambda: recreator.generation > generation)
    await nemesis.moment()

    def others_have_everything() -> bool:
        return all(set(nemesis.zookeeper.state(tp).isr) == set(nemesis.nodes) for tp in nemesis.tps)

    await nemesis.poll(others_have_everything)
    if others_have_everything():
        restore_disk(node, image)
        if rng.random() < 0.5:
            move_directories(node)
        await nemesis.moment()
        nemesis.back(node.broker_id)
        await nemesis.moment()


async def replicas_fail_to_start(nemesis: "Nemesis") -> None:
    """Make one broker's LeaderAndIsr handling raise at times, while the other brokers fail."""
    rng = nemesis.world.random
    broken, *others = rng.sample(list(nemesis.nodes), len(nemesis.nodes))
    replicas = nemesis.nodes[broken].process.broker.replicas
    apply_state = ControllerRequests._apply_state

    def failing(requests: ControllerRequests, *arguments: Any) -> Any:
        if requests._replicas is not replicas:
            return apply_state(requests, *arguments)
        if rng.random() < 0.4:
            raise RuntimeError("a bug before the state is applied")
        partition = apply_state(requests, *arguments)
        if rng.random() < 0.6:
            raise RuntimeError("a bug after the state is applied")
        return partition

    ControllerRequests._apply_state = failing
    try:
        for broker in rng.sample(others, rng.choice((1, 2))):
            nemesis.down(broker)
            await nemesis.until(lambda broker=broker: not nemesis.is_in_sync(broker))
            await nemesis.moment()
            nemesis.back(broker)
    finally:
        ControllerRequests._apply_state = apply_state


SNAPSHOT_PATTERNS = (disk_is_restored, disk_is_restored, replicas_fail_to_start)


def has_no_strays(nodes: Mapping[int, Node]) -> bool:
    """Return whether no broker still uses a log of the topic that was deleted last."""
    return all(node.log(RECREATED) is None for node in nodes.values())


# -- ZooKeeper ----------------------------------------------------------------------------------


def run_recover(node: Node, brokers: Collection[int], kill_after: float | None = None) -> list[str]:
    """Run ``kavka cluster recover`` on a stopped broker's machine, and return its output."""
    return _run_command(node, partial(recover_broker, brokers=brokers), kill_after)


def run_rejoin(node: Node) -> list[str]:
    """Run ``kavka cluster rejoin`` on a stopped broker's machine, and return its output."""
    return _run_command(node, rejoin_broker, None)


def run_survey(node: Node) -> None:
    """Run the first step of ``kavka cluster recover``, which loads and closes the logs."""
    _run_command(node, lambda config, machine, *_, say: survey_disks(config, machine), None)


def _run_command(node: Node, command: Callable[..., Any], kill_after: float | None) -> list[str]:
    world, lines = node.world, []
    loop = NetworkLoop(node.network, node.broker_id, f"recovery {node.broker_id}")
    machine = Machine(
        clock=node.clock,
        disk=node.fs,
        chance=random.Random(world.random.random()),
        workers=cast(ThreadPoolFactory, SimWorkers),
        mount_id=lambda path: str(node.mounts),
    )

    async def open_store(config: BrokerConfig) -> SimStore:
        return SimStore(node.zookeeper, node.broker_id, loop)

    async def run() -> Exception | None:
        config = BrokerConfig(node.settings)
        try:
            await command(config, machine, open_store, say=lines.append)
        except Exception as error:  # raised again outside the simulated loop
            return error
        return None

    task = loop.start(run())
    finished = world.run(world.now + (60 if kill_after is None else kill_after), task.done)
    assert finished or kill_after is not None
    loop.kill()
    node.fs.restart()
    for line in lines:
        world.note(f"  {loop.name}: {line}")
    if finished and (error := task.result()) is not None:
        raise error
    return lines


def is_ahead(node: Node) -> bool:
    """Return whether a broker or its disks have a higher change count than ZooKeeper."""
    path, tree = znodes.change_count_path(node.broker_id), node.zookeeper.tree
    stored = znodes.decode_change_count(path, tree.get(path)[0]).latest if tree.exists(path) else 0
    if node.is_ready and node.process.broker.rollback._count > stored:
        return True  # the count is on its way to the disks
    return any(
        meta.read_change_count(node.fs, each, meta.read_meta(node.fs, each))[0] > stored
        for each in node.settings["log.dirs"].split(",")
    )


class ZooKeeperRollback:
    """The trait in which ZooKeeper is wiped or restored after a schedule, and then recovered."""

    def __init__(self, simulation: "Simulation") -> None:
        self.world = simulation.world
        self.zookeeper = simulation.zookeeper
        self.nodes = list(simulation.nodes.values())
        self.writers = simulation.writers
        self.backups: list[Backup] = [self.zookeeper.back_up()]

    def back_up_soon(self) -> None:
        """Take a backup at some moment of the fault schedule that is about to begin."""
        moment = self.world.random.uniform(0.0, 3.0)
        self.zookeeper.loop.call_later(
            moment, lambda: self.backups.append(self.zookeeper.back_up())
        )

    def run(self) -> bool:
        """Roll ZooKeeper back in half of all calls, and return whether this was one."""
        if self.world.random.random() < 0.5:
            return False
        self._roll_back()
        for writer in self.writers:
            writer.stopping = False
        return True

    def _roll_back(self) -> None:
        """Let the replicas drift apart, roll ZooKeeper back, and follow the manual's way back."""
        rng = self.world.random
        self.backups.append(self.zookeeper.back_up())
        for writer in self.writers:
            writer.stopping = isinstance(writer, Recreator)  # it writes to ZooKeeper directly
        for node in rng.sample(self.nodes, rng.randint(0, len(self.nodes))):
            self._pass(rng.choice((0.05, 0.5, 2 * SESSION_TIMEOUT)) * rng.random())
            self._stop(node)
        self._pass(rng.choice((0.05, 2 * SESSION_TIMEOUT)) * rng.random())
        backup = rng.choice((EMPTY, self.backups[-1], rng.choice(self.backups)))
        states = self.zookeeper.states()
        self.zookeeper.restore(backup)
        is_from_recovery = self.zookeeper.tree.exists(znodes.RECOVERY) is not None
        ahead = [node for node in self.nodes if is_ahead(node)]
        if ahead:
            self._let_brokers_notice(ahead)
        elif self.zookeeper.states() == states:  # nothing is lost, so the cluster simply goes on
            self.zookeeper.note_states()
            return
        else:  # no broker has counted the last change yet, so only the operator knows
            for node in self.nodes:
                if node.is_up:
                    node.kill(power=False)
        self._recover()
        # A backup of an unfinished recovery has outdated surveys. A broker whose survey was used
        # refuses to start, and asks for another recovery.
        if is_from_recovery and any(map(is_ahead, self.nodes)):
            self._recover()

    def _let_brokers_notice(self, ahead: list[Node]) -> None:
        """Start brokers on the outdated ZooKeeper, and stop them once they name the cause."""
        rng = self.world.random
        if self.zookeeper.tree.exists(znodes.CLUSTER_ID):
            # A broker that has missed every change cannot know, until one that can has told it.
            witness, tree = rng.choice(ahead), self.zookeeper.tree
            witness.start_unless_up()
            paths = znodes.RECOVERY, znodes.witness_path(witness.broker_id)
            self._until("the rollback is found", lambda: any(map(tree.exists, paths)))
        for node in rng.sample(self.nodes, rng.randint(0, len(self.nodes))):
            node.start_unless_up()
        self._pass(rng.uniform(0.0, 2 * SESSION_TIMEOUT))
        running = [node.process.broker for node in ahead if node.is_ready]
        self._until(
            "running brokers name the cause", lambda: all(b.rollback.problem for b in running)
        )
        for node in self.nodes:
            self._stop(node)

    def _recover(self) -> None:
        rng, ids = self.world.random, [node.broker_id for node in self.nodes]
        for interrupting in (rng.random() < 0.3, False):
            for node in rng.sample(self.nodes, len(self.nodes)):
                lines = run_recover(node, ids, rng.uniform(0.0, 0.6) if interrupting else None)
                if any(line.startswith("Recovered") for line in lines):
                    return
        raise InvariantViolation("the recovery did not finish")

    def _stop(self, node: Node) -> None:
        if node.is_ready and self.world.random.random() < 0.4:
            node.process.stopping = True
            node.process.loop.start(node.process.stop())
            self._until("the broker has stopped", lambda: not node.is_up)
        elif node.is_up:
            node.kill(power=False)

    def _pass(self, seconds: float) -> None:
        self.world.run(self.world.now + seconds)

    def _until(self, what: str, condition: Callable[[], object]) -> None:
        if not self.world.run(self.world.now + 30, lambda: bool(condition())):
            raise InvariantViolation(f"not within 30 s: {what}")
