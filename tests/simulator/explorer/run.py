"""The actions that a step can name, and the run of one schedule."""

import re
import traceback
from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random
from typing import NamedTuple

from kavka.protocol.topics import TopicPartition
from kavka.storage.log.segment import Segment
from tests.simulator.blackouts.client import GROUP_RESOURCE
from tests.simulator.cleaning import cleaning_in_steps
from tests.simulator.damage import batches_in, last_gap_end, overwrite
from tests.simulator.explorer.aims import Aims
from tests.simulator.explorer.consumers import Consumer, Worker, share_group_of
from tests.simulator.explorer.dead_process import DeadProcess
from tests.simulator.explorer.faults import Faults
from tests.simulator.explorer.features import ONE_HOST, SHAPES, THREE_HOSTS
from tests.simulator.explorer.judge import Judge
from tests.simulator.explorer.late_isr import LateMessages
from tests.simulator.explorer.model import Model
from tests.simulator.explorer.observer import Observer
from tests.simulator.explorer.procedures import Operator
from tests.simulator.explorer.process import Process
from tests.simulator.explorer.producers import OtherProducer, OtherTransactor, Producer, Transactor
from tests.simulator.explorer.schedule import Schedule, Step
from tests.simulator.explorer.site import Site
from tests.simulator.node import Node

APPLICATIONS = (Producer, OtherProducer, Transactor, OtherTransactor, Consumer, Worker)
_BUSY_ACTIONS = (
    "produce",
    "produce-other",
    "commit-transaction",
    "extend-other-transaction",
    "consume",
    "share-consume",
)


class Run:
    """A site with its clients, which takes the steps of a schedule."""

    def __init__(self, schedule: Schedule, counts: Counter[str]) -> None:
        self.schedule = schedule
        self.site = Site(schedule, counts)
        self.model = Model(self.site)
        self.faults = Faults(self.model)
        self.observer = Observer(self.model)
        self.aims = Aims(self.faults, self._begin)
        self.processes = {kind: kind(self.model) for kind in (*APPLICATIONS, Operator)}
        self.judge = Judge(self.model, self.processes, self.observer)
        self._actors = {ACTIONS[step.action].actor for step in schedule.steps}
        self._uses: Counter[int] = Counter()  # of each step's number
        self._is_aimed = False  # the previous step has ended in a state that must not pass

    def play(self) -> None:
        self.site.run(self._prepare())
        if any(step.action == "restore" for step in self.schedule.steps):
            for node in self.site.nodes.values():
                self.faults.take_snapshot(node)
                self.site.wait_until_ready()
        self.site.world.slowness = 0.03 if "slow" in self.site.features else 0.0
        for step in self.schedule.steps:
            self._take(step)
        self.inspect()
        self.judge.count_excuses()

    async def _prepare(self) -> None:
        operator = self.processes[Operator]
        if self._actors & {Transactor, OtherTransactor, Consumer, Worker, Aims}:
            await operator.client.find_coordinators()
        for topic in self.schedule.topics:
            await operator.create(topic, Random(topic.name))
            if Worker in self._actors:
                earliest = {"share.auto.offset.reset": "earliest"}
                group = share_group_of(topic.name)
                await operator.client.configure(GROUP_RESOURCE, group, earliest)

    def _take(self, step: Step) -> None:
        world = self.site.world
        action = ACTIONS[step.action]
        rng = Random(f"{step.action} {step.number}")
        # A repeated seed would give two brokers the same random ids and file names.
        world.random.seed(step.number + (self._uses[step.number] << 32))
        self._uses[step.number] += 1
        is_busy = "busy" in self.site.features and not self._is_aimed
        if is_busy and action.actor in (Faults, Operator):
            self._keep_clients_busy(step)
        self._is_aimed = action.actor is Aims
        node = self.site.node(step.broker, step.topic)
        world.note(f"STEP {step.action} topic={step.topic} broker={node.broker_id}")
        if process := self.processes.get(action.actor):
            self._begin(step.action, step.topic, rng)
            world.run(world.now + step.wait, lambda: not process.jobs)
            return
        if action.actor is Faults:
            has_happened = action.method(self.faults, node, rng)
        else:
            actor = self.aims if action.actor is Aims else self
            has_happened = action.method(actor, step.topic, node, rng)
        self.site.counts[f"step {step.action}"] += has_happened
        self.site.sleep(step.wait)

    def _keep_clients_busy(self, step: Step) -> None:
        """Give the schedule's idle clients work, and return while their requests are in flight."""
        rng = Random(f"busy {step.number}")
        for name in _BUSY_ACTIONS:
            actor = ACTIONS[name].actor
            is_idle = actor in self._actors and not self.processes[actor].jobs
            if is_idle and rng.random() < 0.5:
                self._begin(name, step.topic, Random(rng.random()))
        self.site.sleep(rng.uniform(0.001, 0.03))

    def _begin(self, name: str, topic: str, rng: Random) -> None:
        """Let a client or the operator begin an action, after its earlier ones."""
        process = self.processes[ACTIONS[name].actor]
        process.submit(partial(self._work, process, name, topic, rng))

    async def _work(self, process: Process, name: str, topic: str, rng: Random) -> None:
        ledger = self.model.ledgers[topic]
        if ledger.is_open and await ACTIONS[name].method(process, ledger, rng):
            self.site.counts[f"step {name}"] += 1

    # -- steps that involve brokers and clients ---------------------------------------------------

    def inspect(self, *_: object) -> bool:
        self.site.world.note("INSPECTION")
        self.faults.heal()
        self.judge.inspect()
        return True

    def restart_clients(self, *_: object) -> bool:
        for kind in APPLICATIONS:
            self.processes[kind].restart()
        return True

    def restore(self, topic: str, node: Node, rng: Random) -> bool:
        """Restore a broker's snapshot, or take one if it has none."""
        is_standalone = self.site.is_standalone
        if is_standalone and self.processes[Operator].jobs:
            return False
        if not self.faults.restore(node, rng):
            self.faults.take_snapshot(node)
            return False
        if is_standalone:  # as the manual demands
            self.restart_clients()
            self.observer.note_rollback(self.model.ledgers)
        return True

    def return_behind_late_messages(self, topic: str, node: Node, rng: Random) -> bool:
        if self.site.leader(topic) is None or len(self.site.state(topic).isr) < 2:
            return False
        write = partial(self._begin, "produce", topic, Random(rng.random()))
        return LateMessages(self.faults, topic, rng).play(write)

    def restart_ahead_of_requests(self, topic: str, node: Node, rng: Random) -> bool:
        def begin(action: str) -> None:
            if ACTIONS[action].actor in {Producer, *self._actors}:
                self._begin(action, topic, Random(rng.random()))

        return node.is_ready and DeadProcess(self.faults, topic, node, begin, rng).play()

    def flip_bit(self, topic: str, node: Node, rng: Random) -> bool:
        def flip(segment: Segment) -> None:
            file = node.fs._find(segment.path)
            batch = rng.choice(batches_in(file))
            position = batch.position + rng.randrange(17, batch.size)  # the CRC, or what it covers
            overwrite(file, position, bytes([file.cache[position] ^ 1 << rng.randrange(8)]))

        return self._damage(topic, node, rng, flip)

    def remove_segment(self, topic: str, node: Node, rng: Random) -> bool:
        def remove(segment: Segment) -> None:
            directory, _, stem = segment.path.removesuffix("log").rpartition("/")
            for name in node.fs.listdir(directory):
                if name.startswith(stem):
                    node.fs.unlink(f"{directory}/{name}")

        def is_after_all_gaps(segment: Segment) -> bool:
            # The bounds of a copy do not show how far its source had compacted.
            return segment.base_offset >= last_gap_end(node, TopicPartition(topic, 0))

        return self._damage(topic, node, rng, remove, is_detectable=is_after_all_gaps)

    def _damage(
        self,
        topic: str,
        node: Node,
        rng: Random,
        harm: Callable[[Segment], None],
        is_detectable: Callable[[Segment], bool] = lambda _: True,
    ) -> bool:
        """Damage an inner segment that another replica has, and wait for the repair."""
        replicas = self.site.replicas(topic)
        has_small_segments = "small-segments" in self.model.ledgers[topic].topic.features
        if len(replicas) < 2 or node.broker_id not in replicas or not has_small_segments:
            return False
        self.inspect()
        segments = [*filter(is_detectable, self._inner_segments(topic, node))]
        if not segments or self.faults.has_failed_sync(node):
            return False
        self.faults.halt(node)
        self.observer.damaged.add((node, topic))
        harm(rng.choice(segments))
        self.faults.skip(0)
        node.start()
        self.site.wait_until_ready()
        if rng.random() < 0.5:
            self._disturb_repair(topic, node, rng)
        return self.inspect()

    def _disturb_repair(self, topic: str, damaged: Node, rng: Random) -> None:
        """Add a fault that leaves the intact copy on its disk."""
        faults = self.faults
        fault = rng.choice((faults.kill, faults.stop, faults.fill_disk, faults.reset_connections))
        self.site.sleep(rng.choice((0.05, 1.0)) * rng.random())
        victim = rng.choice((damaged, self.site.node("leader", topic)))
        self.site.world.note(f"{fault.__name__} of broker {victim.broker_id}")
        self.site.counts["event fault after damage"] += fault(victim, rng)
        self.site.sleep(1)

    def _inner_segments(self, topic: str, node: Node) -> list[Segment]:
        log = node.log(TopicPartition(topic, 0))
        if log is None or len(self.site.replicas(topic)) < 2:
            return []
        # In the compacted part, a missing segment looks like a gap.
        compacted_to = max(log.files.uncleaned_from, log.bounds.value.clean_to)
        first = max(compacted_to if log.may_be_compacted else 0, log.log_start_offset + 1)
        return [each for each in [*log.segments][1:-1] if each.size and each.base_offset >= first]


class Action(NamedTuple):
    actor: type
    method: Callable
    weight: int = 1
    shapes: tuple[str, ...] = tuple(SHAPES)


_CLUSTERS = (ONE_HOST, THREE_HOSTS)
ACTIONS = {
    "produce": Action(Producer, Producer.produce, 8),
    "extend-transaction": Action(Transactor, Transactor.extend, 3),
    "commit-transaction": Action(Transactor, Transactor.commit, 3),
    "abort-transaction": Action(Transactor, Transactor.abort, 2),
    "produce-other": Action(OtherProducer, Producer.produce, 3),
    "extend-other-transaction": Action(OtherTransactor, Transactor.extend, 3),
    "commit-other-transaction": Action(OtherTransactor, Transactor.commit, 2),
    "abort-other-transaction": Action(OtherTransactor, Transactor.abort, 2),
    "consume": Action(Consumer, Consumer.consume, 7),
    "rewind": Action(Consumer, Consumer.rewind, 2),
    "share-consume": Action(Worker, Worker.work, 3),
    "restart-clients": Action(Run, Run.restart_clients, 2),
    "recreate": Action(Operator, Operator.recreate, 2),
    "configure": Action(Operator, Operator.configure),
    "delete-records": Action(Operator, Operator.delete_records),
    "change-directory": Action(Operator, Operator.change_directory, 2),
    "move": Action(Operator, Operator.move, 2, _CLUSTERS),
    "cancel-move": Action(Operator, Operator.cancel_move, 1, _CLUSTERS),
    "abandon-move": Action(Operator, Operator.abandon_move, 1, _CLUSTERS),
    "elect": Action(Operator, Operator.elect, 1, _CLUSTERS),
    "elect-unclean": Action(Operator, Operator.elect_unclean, 2, _CLUSTERS),
    "restore": Action(Run, Run.restore, 2),
    "kill": Action(Faults, Faults.kill, 5),
    "stop": Action(Faults, Faults.stop),
    "pause": Action(Faults, Faults.pause, 1, _CLUSTERS),
    "cut-power": Action(Faults, Faults.cut_power, 4),
    "black-out": Action(Faults, Faults.black_out),
    "crash-later": Action(Faults, Faults.crash_later, 3),
    "interrupt": Action(Faults, Faults.interrupt),
    "take-turns": Action(Faults, Faults.take_turns, 3, _CLUSTERS),
    "strand": Action(Faults, Faults.strand, 3, (THREE_HOSTS,)),
    "fill-disk": Action(Faults, Faults.fill_disk),
    "fail-disk": Action(Faults, Faults.fail_disk),
    "fail-syncs": Action(Faults, Faults.fail_syncs, 2),
    "late-messages": Action(Run, Run.return_behind_late_messages, 2, (THREE_HOSTS,)),
    "dead-process": Action(Run, Run.restart_ahead_of_requests, 3, (THREE_HOSTS,)),
    "replace-disk": Action(Faults, Faults.replace_disk, 2, _CLUSTERS),
    "flip-bit": Action(Run, Run.flip_bit, 1, _CLUSTERS),
    "remove-segment": Action(Run, Run.remove_segment, 1, _CLUSTERS),
    "cut-link": Action(Faults, Faults.cut_link, 1, (THREE_HOSTS,)),
    "isolate": Action(Faults, Faults.isolate, 1, (THREE_HOSTS,)),
    "cut-zookeeper": Action(Faults, Faults.cut_zookeeper, 1, _CLUSTERS),
    "reset-connections": Action(Faults, Faults.reset_connections),
    "idle-hours": Action(Faults, Faults.idle_hours, 2),
    "idle-days": Action(Faults, Faults.idle_days, 3),
    "at-open-transaction": Action(Aims, Aims.open_transaction, 2),
    "at-ending-transaction": Action(Aims, Aims.ending_transaction, 2),
    "at-unreplicated-tail": Action(Aims, Aims.unreplicated_tail, 3, (THREE_HOSTS,)),
    "at-retried-write": Action(Aims, Aims.retried_write, 3, (THREE_HOSTS,)),
    "at-fresh-election": Action(Aims, Aims.fresh_election, 2, _CLUSTERS),
    "heal": Action(Faults, Faults.heal, 0),
    "inspect": Action(Run, Run.inspect),
}


class Result(NamedTuple):
    problem: str | None
    counts: Counter[str]
    trace: list[str]

    @property
    def promise(self) -> str | None:
        """The kind of the problem, which stays the same while its schedule shrinks."""
        return self.problem and re.sub(r"\d+", "N", self.problem.partition(":")[0])


def run(schedule: Schedule) -> Result:
    counts = Counter(f"site {each}" for each in (schedule.shape, *schedule.features))
    for topic in schedule.topics:
        counts[f"topic replicas={topic.replicas}"] += 1
        counts.update(f"topic {each}" for each in topic.features or ("defaults",))
    problem = None
    with cleaning_in_steps():
        started = Run(schedule, counts)
        try:
            with started.observer.watching():
                started.play()
        except AssertionError as error:
            problem = str(error) or traceback.format_exc()
        except Exception as error:  # a check has met an impossible state
            problem = f"{type(error).__name__}: {traceback.format_exc()}"
    started.site.world.end()
    return Result(problem, counts, started.site.world.trace)
