"""A compacted topic whose replicas are copied, away or damaged.

In a schedule, one replica falls behind, because it is away or its copy is throttled. Meanwhile keys
are written, deleted and compacted, and random events happen. Then everything is healed, and:

* All replicas return to the ISR, and each yields the model's keys and values.
* No replica has fetched records that it already had, unless there was damage, or it was behind for
  about ``delete.retention.ms``.

Damage hits one broker per schedule, and only records that another replica has intact.

Some seeds have a tight quota for consumers. In some, the brokers send no compaction bounds, like
Kafka and releases before 0.7.0.
"""

import random
from contextlib import ExitStack, suppress
from unittest import mock

from kavka.protocol.errors import KafkaError
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from kavka.protocol.messages.k45_alter_partition_reassignments import (
    AlterPartitionReassignmentsResponse,
)
from kavka.wire_client import BrokerUnavailable
from tests.simulator import admin
from tests.simulator.agreement import removed_replicas
from tests.simulator.cleaning import cleaning_in_steps
from tests.simulator.cluster import TP, Cluster
from tests.simulator.damage import batches_in, overwrite, segment_files
from tests.simulator.key_values import CopyWatcher, Model, Unreadable, read_replica, serials_in
from tests.simulator.scenario import SimulationResult
from tests.simulator.world import InvariantViolation

SCHEDULES = 4  # per cluster, so that later ones meet replicas that were copied or repaired
DAY = 86_400
SHORT_RETENTION = 3  # seconds; a long absence lasts two or three times as long
STEP = 0.05  # virtual seconds between checks of a condition
HOME = f"/data/{TP}"
SIDES = ("leader", "follower")
TOPIC, ALL_BROKERS = (2, TP.topic), (4, "")  # the types and names of configuration resources

SETTINGS = {
    "log.cleanup.policy": "compact",
    "log.retention.ms": "-1",
    "log.segment.bytes": "1024",
    "log.segment.delete.delay.ms": "200",
    "log.initial.task.delay.ms": "300",
    "log.cleaner.enable": "true",
    "log.cleaner.backoff.ms": "500",
    "log.cleaner.min.cleanable.ratio": "0.01",
    "log.cleaner.dedupe.buffer.size": "2000000",
    "min.insync.replicas": "1",  # writes go on while two replicas are away
    "producer.id.expiration.ms": "500",  # compaction keeps an active producer's last marker
    "producer.id.expiration.check.interval.ms": "500",
    "replica.fetch.max.bytes": "700",  # a copy takes many requests, as that of a real log does
    "replica.high.watermark.checkpoint.interval.ms": "500",
    "replication.quota.window.num": "2",
}
QUOTA = {"quota.consumer.default": "100"}
TRAITS = ("quota", "no bounds")


def config_change(name, value, resource):
    configs = [k44.AlterableConfig(name=name, value=value)]
    kind, owner = resource
    change = k44.AlterConfigsResource(resource_type=kind, resource_name=owner, configs=configs)
    return k44.IncrementalAlterConfigsRequest(resources=[change])


class Run:
    """One cluster, and the schedules that its seed selects."""

    def __init__(self, seed, traits=()):
        self.traits = traits
        settings = SETTINGS | (QUOTA if "quota" in traits else {})
        self.rng = rng = random.Random(f"compacted {seed}")
        self.retention = rng.choice((SHORT_RETENTION, SHORT_RETENTION, DAY))
        self.cluster = Cluster(
            seed=seed, log_cleaner_delete_retention_ms=str(self.retention * 1000), **settings
        )
        self.world, self.nodes = self.cluster.world, self.cluster.nodes
        self.model, self.copies = Model(rng), CopyWatcher()
        self.policy, self.replicas = "compact", [1, 2, 3]  # as last requested
        self.throttle = None  # the setting that lists the throttled replicas
        self.away = set()
        self.dropped = set()  # brokers whose logs a reassignment may be about to delete
        self.resent = set()  # serial numbers of values that may be in the log twice
        self.complete_at = dict.fromkeys(self.nodes, self.world.now)
        self.schedules = self.damages = 0
        self._begin()

    def _begin(self):
        self.events = []
        self.age = self.rng.choice((0, 2 * DAY))  # of the timestamps, in seconds
        self.long_absent = set()
        self.victim = None  # the damaged broker
        self.keepers = set()  # the brokers with intact copies of what is damaged
        self.lost_head = False
        self.copies.fetched_again.clear()

    def play(self, schedules):
        for side in SIDES:
            self._alter(f"{side}.replication.throttled.rate", "500", ALL_BROKERS)
        self.events.clear()
        self._append(self.model.filling(12, self._timestamp()))
        for _ in range(schedules):
            self.world.note(f"schedule {self.schedules}")
            self._schedule()
            self._heal()
            self._check()
            self.schedules += 1
            self._begin()
        if self.policy == "delete":
            self._free_space_by_hand()

    def _schedule(self):
        rng = self.rng
        if rng.random() < 0.3:
            self.reassign()
            self._await_replicas()
        for broker in self.replicas:
            self._note_held(broker)
        rng.choice((self.leave, self.leave, self.copy_slowly))()
        is_long = self.retention == SHORT_RETENTION and rng.random() < 0.7
        rounds = rng.randint(6, 9) if is_long else rng.randint(1, 3)
        self._churn(rounds, SHORT_RETENTION / 3 if is_long else 0.4, rng.randint(0, 3))
        if rng.random() < 0.3:
            self.damage()
        if rng.random() < 0.4:  # events also hit a replica that is catching up
            self.come_back()
            self._churn(2, rng.choice((0.05, 0.4)), rng.randint(1, 2))

    def _churn(self, rounds, pause, events):
        """Write in rounds, with random events in between."""
        rng = self.rng
        moments = [rng.randrange(rounds) for _ in range(events)]
        for number in range(rounds):
            self._append(self.model.batches(rng.randint(5, 10), self._timestamp()))
            for _ in range(moments.count(number)):
                rng.choices(list(EVENTS), EVENTS.values())[0](self)
            self._sleep(pause)

    def _heal(self):
        self.come_back()
        if self.throttle:
            self.toggle_throttle()
        self._append(self.model.markers(self._timestamp()))
        self._await_replicas()
        self._until(
            "removed replicas are deleted",
            lambda: not any(removed_replicas(self.cluster.zookeeper, self.nodes, [TP])),
        )

    # -- time and requests --------------------------------------------------------------------

    def _note(self, event):
        self.world.note(event)
        self.events.append(f"{self.world.now:.1f} {event}")

    def _step(self):
        self.world.run(self.world.now + STEP)
        now, in_sync = self.world.now, self._in_sync()
        end = max((self.nodes[each].log(TP).high_watermark for each in in_sync), default=0)
        for broker, node in self.nodes.items():
            is_unused = broker not in self.replicas and node.is_ready and node.log(TP) is None
            if is_unused or (broker in in_sync and node.log(TP).log_end_offset >= end):
                self.complete_at[broker] = now
            # A broker knows only roughly since when it is behind, and must err on the safe side.
            elif now - self.complete_at[broker] > self.retention / 2:
                self.long_absent.add(broker)

    def _sleep(self, seconds):
        until = self.world.now + seconds
        self._until("time passes", lambda: self.world.now >= until)

    def _until(self, what, condition, seconds=40):
        deadline = self.world.now + seconds
        while not (result := condition()):
            if self.world.now > deadline:
                raise InvariantViolation(f"not within {seconds} s: {what}")
            self._step()
        return result

    def _finish(self, loop, coroutine):
        task = loop.create_task(coroutine)
        self._until("a request completes", task.done)
        return task.result()

    def _ask_controller(self, request, response_class, error_of):
        def succeeds():
            if controller := self.cluster.controller():
                with suppress(BrokerUnavailable):
                    call = self.cluster.request(controller, request, response_class, 0)
                    return not error_of(self._finish(self.cluster.outside, call))
            return False

        self._until(f"the controller accepts {request}", succeeds)

    def _alter(self, name, value, resource=TOPIC):
        self._note(f"{name}={value}")
        self._ask_controller(
            config_change(name, value, resource),
            k44.IncrementalAlterConfigsResponse,
            lambda response: response.responses[0].error_code,
        )

    def _in_sync(self):
        """Return the members of the ISR that are running."""
        nodes, isr = self.nodes, self.cluster.zookeeper.state(TP).isr
        return [each for each in isr if nodes[each].is_ready and nodes[each].log(TP) is not None]

    def _leader(self):
        leader = self.cluster.zookeeper.state(TP).leader
        return (
            self.nodes[leader] if leader in self._in_sync() and self.cluster.leads(leader) else None
        )

    def _await_leader(self):
        def find():
            if self.away >= set(self.cluster.zookeeper.state(TP).isr):  # no other can be elected
                self.come_back()
            return self._leader()

        return self._until("there is a leader", find)

    def _await_replicas(self):
        def is_settled():
            logs = [self.nodes[each].log(TP) for each in self._in_sync()]
            ends = {end for log in logs for end in (log.log_end_offset, log.high_watermark)}
            return (
                self.cluster.zookeeper.replicas(TP) == self.replicas
                and sorted(self._in_sync()) == sorted(self.replicas)
                and len(ends) == 1
                and self._leader()
            )

        self._until("all replicas are in sync", is_settled)
        self.dropped = set(self.nodes) - set(self.replicas)

    # -- writes -------------------------------------------------------------------------------

    def _timestamp(self):
        return self.nodes[1].clock.wall_ms() - self.age * 1000

    def _append(self, batches):
        """Append batches until they are committed. Repeating them all changes no key's value.

        They bypass Produce, which would need a transaction coordinator, and could arrive late.
        """

        async def append(replicas):
            return [replicas.append_internal(*TP, bytearray(each)) for each in batches][-1]

        def commits():
            node = self._await_leader()
            partition, process = node.partition(TP), node.process
            epoch = partition.leader_epoch

            def leads():
                return partition.is_leader and partition.leader_epoch == epoch

            with suppress(KafkaError):
                last = self._finish(process.loop, append(process.broker.replicas)).last_offset
                self._until(
                    "a write is committed", lambda: not leads() or partition.high_watermark > last
                )
                if leads():
                    return True
            self.resent |= serials_in(b"".join(batches))
            return False

        if batches:
            self._until("a leader takes writes", commits)

    # -- events -------------------------------------------------------------------------------

    def _note_held(self, broker):
        if broker not in self.dropped:
            self.copies.note_held(self.nodes[broker], self.resent)

    def _take_down(self, broker, how):
        self._note(f"{how} {broker}")
        node = self.nodes[broker]
        self._until(f"broker {broker} is ready", lambda: node.is_ready)
        self._note_held(broker)
        if how == "pause":
            node.process.loop.pause()
        elif how == "kill":
            node.kill(power=False)
        else:
            node.process.loop.start(node.process.stop())
            self._until(f"broker {broker} stops", lambda: not node.is_up)

    def _bring_up(self, broker):
        self._note(f"start {broker}")
        node = self.nodes[broker]
        if node.is_up:
            node.process.loop.resume()
        else:
            node.start()
        self._until(f"broker {broker} is ready", lambda: node.is_ready)

    def leave(self):
        """Take a replica away until :meth:`come_back`, if another can lead."""
        broker = self.rng.choice(self.replicas)
        # A leader may be unable to commit before its damage is repaired.
        if broker not in self.away | self.keepers and set(self._in_sync()) - {broker, self.victim}:
            self._take_down(broker, self.rng.choice(("kill", "stop", "pause")))
            self.away.add(broker)

    def come_back(self):
        while self.away:
            self._bring_up(self.away.pop())

    def restart(self):
        broker = self.rng.choice([each for each in self.nodes if each not in self.away])
        self._take_down(broker, self.rng.choice(("kill", "stop")))
        self._bring_up(broker)

    def change_policy(self):
        if not self.lost_head:  # only compaction makes that damage
            policies = ["compact", "delete", "compact,delete"]
            if "no bounds" in self.traits:  # nothing would tell a follower of earlier compaction
                policies.remove("delete")
            others = [each for each in policies if each != self.policy]
            self.policy = self.rng.choice(others)
            self._alter("cleanup.policy", self.policy)

    def toggle_throttle(self):
        if "no bounds" in self.traits and self.retention == SHORT_RETENTION:
            return  # as in Kafka, a first copy must then end within delete.retention.ms
        if self.throttle:
            self._alter(self.throttle, "")
            self.throttle = None
        else:
            side = self.rng.choice(SIDES)
            self.throttle = f"{side}.replication.throttled.replicas"
            self._alter(self.throttle, "*")

    def reassign(self):
        chosen = self.rng.sample(list(self.nodes), self.rng.choice((2, 2, 3)))
        self._assign(chosen + sorted(self.keepers - set(chosen)))

    def _assign(self, replicas):
        self._note(f"reassign to {replicas}")
        for broker in set(self.nodes) - set(replicas):
            self.dropped.add(broker)
            self.copies.forget(broker)
        self.replicas = replicas
        self._ask_controller(
            admin.reassignment(replicas),
            AlterPartitionReassignmentsResponse,
            lambda response: response.error_code or response.responses[0].partitions[0].error_code,
        )

    def copy_slowly(self):
        """Start a throttled reassignment to a broker without a replica."""
        if len(self.replicas) == 3:
            self._assign(self.rng.sample(self.replicas, 2))
            self._await_replicas()
        [new] = set(self.nodes) - set(self.replicas)
        self.toggle_throttle()
        self._assign([new, *self.rng.sample(self.replicas, self.rng.randint(1, 2))])

    def elect(self):
        self._note("elect")
        self.cluster.zookeeper.elect([TP])

    # -- damage -------------------------------------------------------------------------------

    def damage(self):
        rng = self.rng
        leader = self._await_leader().broker_id
        broker = self.victim or rng.choice((leader, rng.choice(self.replicas)))
        peers = sorted(set(self._in_sync()) - self.dropped - {broker})
        if not peers:
            self._flip_kept_elsewhere(broker)
        elif rng.random() < 0.4:
            self._flip(broker, self._rolled_batches(broker), peers[0])
        else:
            self._remove_segment(broker, peers[0])

    def _rolled_batches(self, broker):
        """Return the batches of rolled segments, in which damage cannot look like a torn write."""
        files = segment_files(self.nodes[broker], TP)[:-1]
        return [(file, batch) for file in files for batch in batches_in(file)]

    def _flip_kept_elsewhere(self, broker):
        """Damage a batch that only a replica outside the ISR has, and that compaction keeps."""
        keeper = self.rng.choice([each for each in self.replicas if each != broker])
        held = b"".join(file.content() for file in segment_files(self.nodes[keeper], TP))
        shared = [
            (file, batch)
            for file, batch in self._rolled_batches(broker)
            if b"kept" in (data := bytes(file.cache[batch.position : batch.position + batch.size]))
            and data in held
        ]
        if keeper in self.away - self.dropped:
            self._flip(broker, shared, keeper)

    def _flip(self, broker, batches, keeper):
        if batches:
            file, batch = self.rng.choice(batches)
            # No CRC covers the offset or leader epoch, and between gaps nothing contradicts them.
            byte = self.rng.choice([*range(8, 12), *range(16, batch.size)])
            at = batch.position + byte
            overwrite(file, at, bytes([file.cache[at] ^ 1 << self.rng.randrange(8)]))
            self._damaged(broker, keeper, f"flip byte {byte} of batch {batch.base_offset}")

    def _remove_segment(self, broker, keeper):
        node = self.nodes[broker]
        if node.is_up and broker in self.away:
            return  # a paused process would keep the file open
        if broker not in self.away:
            self._take_down(broker, self.rng.choice(("kill", "stop")))
        names = self._segment_names(broker)
        # Without an index file that outlives it, a segment leaves a gap like those of compaction.
        inner = [name for name in names[1:-1] if node.fs._find(f"{HOME}/{name[:20]}.index")]
        if len(names) > 1 and self.policy == "compact" and self.rng.random() < 0.5:
            self.lost_head = True
            node.fs.unlink(f"{HOME}/{names[0]}")
            self._damaged(broker, keeper, f"remove oldest segment {int(names[0][:20])}")
        elif inner:
            name = self.rng.choice(inner)
            node.fs.unlink(f"{HOME}/{name}")
            self._damaged(broker, keeper, f"remove inner segment {int(name[:20])}")
        if broker not in self.away:
            self._bring_up(broker)

    def _segment_names(self, broker):
        home = self.nodes[broker].fs._find(HOME)
        return sorted(name for name in (home.names if home else ()) if name.endswith(".log"))

    def _damaged(self, broker, keeper, what):
        self._note(f"{what} on {broker}")
        self.victim = broker
        self.keepers.add(keeper)
        self.damages += 1

    # -- checks -------------------------------------------------------------------------------

    def _check(self):
        for broker in self.replicas:
            self._check_replica(broker)
        for broker, serials in self.copies.fetched_again.items():
            if serials and self.victim is None and broker not in self.long_absent:
                raise InvariantViolation(
                    f"broker {broker} was copied again without damage or a long absence: it "
                    f"fetched {len(serials)} values that it had, from number {min(serials)}"
                )

    def _check_replica(self, broker):
        """Read a replica. Errors may last until it is repaired, but wrong results may not."""
        deadline, wrong = self.world.now + 30, 0
        while True:
            self._await_replicas()
            reading = read_replica(
                self.cluster.network, broker, self._leader().log(TP).log_end_offset
            )
            try:
                problem = self.model.difference(self._finish(self.cluster.outside, reading))
            except (Unreadable, BrokerUnavailable) as error:
                problem = str(error)
                self._sleep(0.5)
            else:
                wrong += 1  # one read can straddle the replacement of the log
            if not problem:
                return
            if wrong > 1 or self.world.now > deadline:
                raise InvariantViolation(f"broker {broker} is in the ISR, but {problem}")

    def _free_space_by_hand(self):
        """Delete the preferred leader's oldest segment, which ``cleanup.policy=delete`` allows."""
        broker = self.replicas[0]
        self._take_down(broker, "stop")
        oldest, *others = self._segment_names(broker)
        if not others:
            return
        self._note(f"remove oldest segment on {broker}")
        self.nodes[broker].fs.unlink(f"{HOME}/{oldest}")
        self._bring_up(broker)
        self._await_replicas()
        self.elect()
        self._sleep(2)
        self._await_replicas()
        if oldest in self._segment_names(broker):
            raise InvariantViolation(f"broker {broker} refilled what was deleted to free space")
        if self._leader().broker_id == broker:
            raise InvariantViolation(f"broker {broker} was elected although its peers have more")
        for peer in self.replicas[1:]:
            self._check_replica(peer)

    def describe(self):
        """Return the circumstances of a failure."""
        state = self.cluster.zookeeper.state(TP)
        logs = [
            f"{broker}: {log.log_start_offset}-{log.log_end_offset}{' damaged' * log.is_damaged}"
            for broker, node in self.nodes.items()
            if (log := node.log(TP)) is not None
        ]
        return (
            f"schedule {self.schedules} at {self.world.now:.1f} s: {'; '.join(self.events)}\n"
            f"  cleanup.policy={self.policy}, delete.retention.ms={self.retention * 1000}, "
            f"timestamps {self.age} s old, traits {self.traits}; "
            f"leader {state.leader}, ISR {list(state.isr)} of "
            f"{self.replicas}; offsets {', '.join(logs)}"
        )


EVENTS = {
    Run.leave: 1,
    Run.restart: 3,
    Run.change_policy: 2,
    Run.toggle_throttle: 1,
    Run.reassign: 2,
    Run.elect: 1,
    Run.damage: 2,
}
"""The weight of each event."""


def simulate_compacted(seed, schedules=SCHEDULES, traits=None):
    """Run one seed, and return its ``SimulationResult``. By default the seed selects the traits."""
    if traits is None:
        chance = random.Random(f"compacted traits {seed}")
        traits = [each for each in TRAITS if chance.random() < 0.35]
    problem = None
    with cleaning_in_steps(), ExitStack() as patches:
        if "no bounds" in traits:
            patches.enter_context(
                mock.patch("kavka.broker.fetch.reader.encode_bounds", lambda _: None)
            )
        run = Run(seed, traits)
        try:
            with run.copies.watching():
                run.play(schedules)
        except InvariantViolation as violation:
            problem = f"{violation}\n  {run.describe()}"
    run.world.end()
    return SimulationResult(
        seed,
        problem,
        run.world.trace,
        acknowledged=run.model.serial,
        messages=run.cluster.network.messages,
        schedules=run.schedules,
        evictions=0,
        wrong_evictions=0,
        damages=run.damages,
    )
