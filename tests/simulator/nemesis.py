"""Fault injection for simulated brokers, disks and connections (a nemesis, as in Jepsen)."""

import asyncio
import contextlib
import errno
import os
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller.controller import Controller
from kavka.replication.controller.operations import ElectionType
from tests.simulator import cut_offs
from tests.simulator.network import Network
from tests.simulator.node import Node
from tests.simulator.restores import SNAPSHOT_PATTERNS
from tests.simulator.store import SESSION_TIMEOUT, ZooKeeper
from tests.simulator.stories import FAULT_PATTERNS, electable_replicas_lose_disks, wrong_suspicions
from tests.simulator.world import Loop

if TYPE_CHECKING:
    from tests.simulator.clients import Producer
    from tests.simulator.coordinated import CoordinatorClient
    from tests.simulator.scenario import Plan

KINDS = (
    "reassign", "elect",
    "kill", "pause", "cut", "isolate", "zookeeper cut", "zookeeper drop", "break", "stop",
    "power", "last",
)  # fmt: skip
DOWN = ("kill", "power", "pause", "isolate", "zookeeper cut", "stop")
"""The faults that take a broker out of the cluster."""

_HARMLESS = ("kill", "pause", "cut", "isolate", "zookeeper cut", "zookeeper drop", "break")

IN_FLIGHT_TIME = 0.004  # virtual seconds for records to reach the leader and its followers
WAIT_TIMEOUT = 4.0  # virtual seconds that a fault pattern waits for a condition


class Fault(NamedTuple):
    """A fault that hits ``broker``, or its link to ``other``, at time ``at``."""

    at: float
    kind: str
    broker: int
    other: int
    lasting: float


class Nemesis:
    """Injects faults, following either a fixed script or a randomized fault pattern."""

    def __init__(
        self,
        plan: "Plan",
        loop: Loop,
        network: Network,
        zookeeper: ZooKeeper,
        nodes: dict[int, Node],
        tps: list[TopicPartition],
        writers: "Sequence[Producer | CoordinatorClient]",
    ) -> None:
        self.plan = plan
        self.loop = loop
        self.world = loop.world
        self.network = network
        self.zookeeper = zookeeper
        self.nodes = nodes
        self.tps = tps
        self.writers = writers
        self.healed = True
        self._wiping = False  # whether this schedule wipes disks
        self._tp = tps[0]  # the partition that the pattern targets
        self._faults: Sequence[str] = plan.faults  # the fault kinds of this schedule
        self._patterns: list[asyncio.Task[None]] = []
        self._ends: list[asyncio.TimerHandle] = []  # timers that end the active faults
        # Without fsync, losing the whole disk is the worst case of a power loss.
        self._loses_disks = plan.faulty_disks and plan.flush_messages is None
        if plan.flaky:
            zookeeper.on_write = self._after_zookeeper_write
        if plan.dropping:
            for node in nodes.values():
                node.after_failure = self._drop_after_failure

    # -- schedules ----------------------------------------------------------------------------

    def begin(self) -> None:
        """Start a new fault schedule."""
        self.healed = False
        self._end_all()
        self.network.reset_probability = 0.01 if self.plan.flaky else 0.0
        if self.plan.script:
            for fault in self.plan.script:
                self.loop.call_at(fault.at, self._inject, fault)
        else:
            rng = self.world.random
            self._tp = rng.choice(self.tps)
            self._faults = [kind for kind in self.plan.faults if rng.random() < 0.5] or ["kill"]
            pattern = rng.choice(FAULT_PATTERNS)
            self._wiping = self.plan.wiping and rng.random() < 0.3
            restoring = not self._wiping and self.plan.snapshots and rng.random() < 0.5
            loses_disks = self._wiping or restoring
            if loses_disks:  # the replicas that keep their disks must keep all records
                pattern = (
                    rng.choice(SNAPSHOT_PATTERNS) if restoring else electable_replicas_lose_disks
                )
                self._faults = [kind for kind in self._faults if kind in _HARMLESS] or ["kill"]
            self._start_patterns(pattern)
            if self.plan.suspicious:
                self._patterns.append(self.loop.start(wrong_suspicions(self)))
            for _ in range(rng.randint(1, 2) if self.plan.faulty_disks and not loses_disks else 0):
                moment = rng.choice((0.0, 0.5, 3.0)) * rng.random()
                self._later(moment, self.inject_random, rng.choice(("full", "disk error")))

    def _start_patterns(self, pattern: "Callable[[Nemesis], Coroutine[Any, Any, None]]") -> None:
        """Start ``pattern``. If the plan cuts brokers off, do that as well or instead."""
        rng = self.world.random
        patterns = {pattern.__name__: partial(pattern, self)}
        if (choices := cut_offs.patterns_of(self.plan)) and pattern in FAULT_PATTERNS:
            cut_off, alone = rng.choice(choices), rng.random() < 0.4
            if alone:
                patterns.clear()
            patterns[cut_off.__name__] = partial(
                cut_off, self, alone and cut_offs.is_calm(self.plan)
            )
        self.world.note(f"{' and '.join(patterns)} {self._faults}")
        self._patterns = [self.loop.start(each()) for each in patterns.values()]

    def join(self, pattern: Coroutine[Any, Any, None]) -> None:
        """Add a fault pattern to the running schedule."""
        self._patterns.append(self.loop.start(pattern))

    @property
    def is_over(self) -> bool:
        """Whether the fault patterns have finished."""
        return bool(self._patterns) and all(pattern.done() for pattern in self._patterns)

    def heal(self) -> None:
        """End all faults at once."""
        self.healed = True
        self.network.reset_probability = 0.0
        for pattern in self._patterns:
            pattern.cancel()
        self._end_all()
        self.network.heal_all()
        self.zookeeper.cut.clear()
        for node in self.nodes.values():
            node.free_disk()
            node.fs.failures.clear()
            self._bring_up(node)
        if self._wiping:
            self._elect_unclean()

    def _end_all(self) -> None:
        for end in self._ends:
            end.cancel()
        self._ends.clear()

    def _elect_unclean(self) -> None:
        """Run the unclean election that the controller's log advises, once all brokers are back."""
        if not self.healed:
            return
        self._later(0.2, self._elect_unclean)
        wiped = [tp for tp in self._all_partitions() if self.zookeeper.state(tp).wiped]
        if wiped and all(node.is_ready for node in self.nodes.values()):
            for node in self.nodes.values():
                broker = node.process.broker
                if broker.controller.active and len(broker.metadata.brokers) == len(self.nodes):
                    node.process.loop.start(_elect(broker.controller, wiped))

    def _all_partitions(self) -> list[TopicPartition]:
        return list(self.zookeeper._states)

    def assign_all(self) -> None:
        """Reassign every partition to all brokers again, which hides what a move left behind."""
        if not self.healed:
            return
        all_brokers = list(self.nodes)
        lacking = [tp for tp in self.tps if set(self.zookeeper.replicas(tp)) != set(all_brokers)]
        if lacking or self.zookeeper.is_reassigning:
            self.zookeeper.reassign(dict.fromkeys(lacking, all_brokers))
            self.loop.call_later(0.1, self.assign_all)

    # -- building blocks of fault patterns ----------------------------------------------------

    def leader(self) -> int | None:
        state = self.zookeeper.state(self._tp)
        return None if state is None or state.leader < 0 else state.leader

    def controller(self) -> int | None:
        stat = self.zookeeper.tree.exists(znodes.CONTROLLER)
        return None if stat is None else self.zookeeper.sessions[stat.ephemeral_owner].broker_id

    def is_in_sync(self, broker: int) -> bool:
        state = self.zookeeper.state(self._tp)
        return state is not None and broker in state.isr

    def may_lead(self, broker: int) -> bool:
        """Return whether a broker is in the ISR or the ELR of any partition."""
        return any(broker in self.zookeeper.state(tp).complete for tp in self.tps)

    def is_quiet(self, brokers: Sequence[int]) -> bool:
        """Return whether all writers are idle and these brokers have equal, stable end offsets."""
        if not all(writer.idle for writer in self.writers):
            return False
        for tp in self.tps:
            logs = [self.nodes[broker].log(tp) for broker in brokers]
            if None in logs:
                return False
            ends = {end for log in logs for end in (log.log_end_offset, log.last_stable_offset)}
            if len(ends) != 1:
                return False
        return True

    def wipe(self, broker: int) -> None:
        """Kill a broker and give it an empty disk."""
        node = self.nodes[broker]
        if node.is_up:
            node.kill(power=False)
        self.world.note(f"{broker} gets a new disk")
        node.lost_power = True
        node.out_of.clear()
        node.replace_disk()

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait until ``holds()`` is true, giving up silently after ``WAIT_TIMEOUT``."""
        end = self.world.now + WAIT_TIMEOUT
        while not condition() and self.world.now < end:
            await self._wait(self.world.changes, end - self.world.now)

    async def poll(self, condition: Callable[[], bool]) -> None:
        """Wait like ``until``, for a condition that no cluster change signals."""
        end = self.world.now + WAIT_TIMEOUT
        while not condition() and self.world.now < end:
            await asyncio.sleep(0.05)

    async def moment(self) -> None:
        """Continue at a random moment: now, soon, after a change, or with records in flight."""
        rng = self.world.random
        match rng.randrange(4):
            case 0:
                await asyncio.sleep(rng.choice((0.001, 0.02, 0.3, 1.0)) * rng.random())
            case 1:
                await self._wait(self.world.changes, 1.0)
                await asyncio.sleep(rng.choice((0.0, 0.001, 0.01, 0.1)) * rng.random())
            case 2:
                await self._wait(self.world.sendings, 0.5)
                await asyncio.sleep(rng.uniform(0.0, IN_FLIGHT_TIME))

    async def _wait(self, signal: "list[asyncio.Future[None]]", longest: float) -> None:
        future: asyncio.Future[None] = self.loop.create_future()
        signal.append(future)
        timer = self.loop.call_later(longest, _wake, future)
        await future
        timer.cancel()

    def down(self, broker: int, kind: str = "") -> None:
        """Take a broker down with a fault that the plan allows."""
        if kind not in self.plan.faults:
            kind = self.world.random.choice(
                [kind for kind in DOWN if kind in self._faults] or ["kill"]
            )
        self.inject(kind, broker, broker, 10.0)

    def back(self, broker: int) -> None:
        """Restart, resume and reconnect a broker."""
        self.world.note(f"{broker} is back")
        self.zookeeper.cut.discard(broker)
        for each in self.nodes:
            if each != broker:
                self.network.heal(broker, each)
        self._bring_up(self.nodes[broker])

    def _bring_up(self, node: Node) -> None:
        node.start_unless_up()
        _resume(node)
        if node.process is not None and node.process.stopping:
            self.loop.call_later(0.05, self._bring_up, node)

    def inject_random(self, kind: str = "") -> None:
        rng = self.world.random
        broker, other = rng.sample(list(self.nodes), 2)
        lasting = rng.choice((0.05, 0.5, 2.5, 5.0))
        kind = kind or rng.choice(self._faults)
        self.inject(kind, broker, other, lasting)

    def inject(self, kind: str, broker: int, other: int, lasting: float) -> None:
        self._inject(Fault(self.world.now, kind, broker, other, lasting))

    def _after_zookeeper_write(self, broker: int) -> None:
        """Sometimes drop or delay the response to a broker's ZooKeeper write."""
        rng = self.world.random
        if self.healed or rng.random() > 0.25:
            return
        lasting = rng.choice((0.05, 0.5, 2.5))
        for kind in ("zookeeper drop", rng.choice(self._faults))[: rng.randint(1, 2)]:
            other = rng.choice([each for each in self.nodes if each != broker])
            self.loop.call_soon(self._inject, Fault(0, kind, broker, other, lasting))

    # -- faults -------------------------------------------------------------------------------

    def _inject(self, fault: Fault) -> None:
        _, kind, broker, other, lasting = fault
        if not self.healed and self._apply_fault(kind, self.nodes[broker], other, lasting):
            self.world.note(f"fault: {kind} {broker} ({other}) for {lasting}")

    def _later(self, delay: float, end: Callable[..., object], *args: object) -> None:
        self._ends.append(self.loop.call_later(delay, end, *args))

    def _apply_fault(self, fault: str, node: Node, other: int, lasting: float) -> bool:
        later, broker_id = self._later, node.broker_id
        match fault:
            case "kill" | "power":
                power = fault == "power"
                if not node.is_up or (power and not self._may_lose_power(node)):
                    return False
                if power:
                    node.lost_power = True
                    node.out_of.clear()
                if power and self.plan.dropping and self.world.random.random() < 0.7:
                    self._fail_or_detach(node, lasting)
                    return True
                node.kill(power=power)
                if power and self._loses_disks and self.world.random.random() < 0.5:
                    self.world.note(f"{broker_id} gets a new disk")
                    node.replace_disk()
                later(lasting, node.start_unless_up)
            # kill the others, then cut this one's power before or after their sessions expire
            case "last":
                for each in self.nodes.values():
                    if each is not node:
                        self._apply_fault("kill", each, broker_id, 5.0)
                moment = self.world.random.uniform(0.0, 2 * SESSION_TIMEOUT)
                later(moment, self._inject, Fault(0, "power", broker_id, other, lasting))
            case "stop":
                if not node.is_ready:
                    return False
                # set now, because healing may run before the task starts
                node.process.stopping = True
                node.process.loop.start(node.process.stop())
                later(lasting + 5, node.start_unless_up)
            case "pause":
                if not node.is_running:
                    return False
                assert node.process is not None
                node.process.loop.pause()
                later(lasting, _resume, node)
            case "full":
                node.fill_disk()
                later(lasting, node.free_disk)
            case "disk error":
                if self.plan.flush_messages != 1 and not self._may_fail_disk(node):
                    return False
                node.fail_disk()
            case "cut":
                self.network.cut(broker_id, other)
                later(lasting, self.network.heal, broker_id, other)
            case "reject" | "block":
                cut = self.network.reject if fault == "reject" else self.network.block
                cut(other, broker_id)
                later(lasting, self.network.admit, other, broker_id)
            case "isolate":  # clients still reach it
                for each in self.nodes:
                    if each != broker_id:
                        self.network.cut(broker_id, each)
                        later(lasting, self.network.heal, broker_id, each)
                self.zookeeper.cut.add(broker_id)
                later(lasting, self.zookeeper.cut.discard, broker_id)
            case "reassign":
                rng = self.world.random
                tp = rng.choice(self.tps)
                replicas = rng.sample(list(self.nodes), rng.choice((2, 2, 3)))
                return self.zookeeper.reassign({tp: replicas})
            case "elect":
                return self.zookeeper.elect(self.tps)
            case "zookeeper cut":
                self.zookeeper.cut.add(broker_id)
                later(lasting, self.zookeeper.cut.discard, broker_id)
            case "zookeeper drop":
                process = node.process
                store = process.store if process is not None else None
                if store is None or process is None or process.loop.paused:
                    return False
                process.loop.call_soon(store.drop)
            case "break":
                self.network.break_some()
        return True

    def _fail_or_detach(self, node: Node, lasting: float) -> None:
        """Make a disk lose its unsynced writes while its machine stays up."""
        if node.is_ready and self.world.random.random() < 0.5:
            self.world.note(f"the disk of {node.broker_id} fails")
            node.disk_failed = node.will_drop_writes = True
            directories = node.process.broker.logs.directories
            for directory in directories:
                error = OSError(errno.EIO, os.strerror(errno.EIO))
                node.process.loop.call_soon(directories.failed, directory, error)
        else:
            self.world.note(f"the disk of {node.broker_id} is detached")
            node.kill(power=False)
            node.drop_writes(remount=True)
            self._later(lasting, node.start_unless_up)

    def _drop_after_failure(self, node: Node) -> None:
        """Drop the unsynced writes of a failed disk once its broker has stopped.

        If ZooKeeper has recorded the failure, the mount id stays the same, so that this record is
        the only evidence.
        """
        if node.will_drop_writes and not node.is_up:
            data, _ = self.zookeeper.tree.get(znodes.log_dirs_path(node.broker_id))
            recorded = all(each.failed for each in znodes.decode_log_dirs("", data).values())
            node.drop_writes(remount=not recorded)
            node.forget_failure()

    def _may_fail_disk(self, node: Node) -> bool:
        """Return whether a disk error is safe. It evicts the broker from all ISRs.

        The broker must therefore not hold the only complete copy.
        """
        return not any(each.lost_power for each in self.nodes.values() if each is not node)

    def _may_lose_power(self, node: Node) -> bool:
        """Return whether a power loss on this node is within Kavka's durability guarantee.

        Two replicas have each record, so only one at a time may lose data. A second one may follow
        once the first has left the ISR and ELR, provided that a third, electable replica has the
        records.
        """
        if self.plan.flush_messages == 1:
            return True
        if any(each.disk_failed for each in self.nodes.values() if each is not node):
            return False
        forgetful = {each.broker_id for each in self.nodes.values() if each.lost_power}
        forgetful.discard(node.broker_id)
        return not forgetful or all(
            state is not None
            and forgetful.isdisjoint(state.complete)
            and state.complete not in ((), (node.broker_id,))
            for state in map(self.zookeeper.state, self.tps)
        )


async def _elect(controller: Controller, tps: list[TopicPartition]) -> None:
    with contextlib.suppress(KafkaError):
        await controller.elect_leaders(ElectionType.UNCLEAN, tps, timeout_ms=2000)


def _resume(node: Node) -> None:
    if node.process is not None:
        node.process.loop.resume()


def _wake(future: "asyncio.Future[None]") -> None:
    if not future.done():
        future.set_result(None)
