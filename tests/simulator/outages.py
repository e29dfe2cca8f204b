"""Overlapping outages of a compacted topic's replicas, with clean elections only.

Leaders die with records that no follower has, and nothing resends those. While a replica is away,
the others compact, and some copy the log to a new disk. Tombstones never expire, so no replica has
a reason to copy its log again or to truncate a committed record.
"""

import random
from contextlib import ExitStack, suppress
from unittest import mock

from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import Record, build_batch
from kavka.replication.fetching.followed_partitions import FollowedPartitions
from kavka.storage.log.log import Log
from kavka.storage.maintenance import truncated
from tests.simulator.cleaning import cleaning_in_steps
from tests.simulator.cluster import TP
from tests.simulator.compacted_steps import compacted, values
from tests.simulator.scenario import SimulationResult
from tests.simulator.steps import pass_time, state

SCHEDULES = 5
DAY_MS = 86_400_000
RARE_KEYS = [b"rare %d" % number for number in range(8)]


class Outages:
    """A cluster, the steps of its outages, and the problems that they have caused."""

    def __init__(self, seed=1, **settings):
        self.rng = random.Random(f"outages {seed}")
        self.cluster = compacted(
            DAY_MS,
            fills=False,
            seed=seed,
            log_initial_task_delay_ms="300",
            replica_high_watermark_checkpoint_interval_ms="1000",
            **settings,
        )
        self.nodes = self.cluster.nodes
        self.serial = 0
        self.committed = {}
        self.problems = set()

    def watching(self):
        """Return a context in which copies, damage and lost records count as problems."""
        stack = ExitStack()

        def watch(owner, name, problem, applies=lambda *_: True):
            original = getattr(owner, name)

            def watched(*arguments):
                if applies(*arguments):
                    self.problems.add(problem)
                return original(*arguments)

            stack.enter_context(mock.patch.object(owner, name, watched))

        watch(FollowedPartitions, "replace_log", "a log was copied again")
        watch(Log, "found_damage", "a log was marked as damaged")
        watch(
            truncated,
            "truncate_diverged",
            "committed records were truncated",
            lambda log, offset: offset < log.high_watermark,
        )
        return stack

    # -- steps ----------------------------------------------------------------------------------

    def leader(self):
        """Wait until the partition has a leader, and return its id."""

        def is_led():
            number = state(self.cluster).leader
            return number in self.nodes and self.cluster.leads(number)

        self.cluster.wait(is_led)
        return state(self.cluster).leader

    def _append(self, node, key, value):
        record = Record(0, node.clock.wall_ms(), key, value)

        def append():
            with suppress(KafkaError):  # it has just lost its leadership
                batch = bytearray(build_batch([record], base_offset=0))
                node.process.broker.replicas.append_internal(*TP, batch)

        node.process.loop.call_soon(append)
        pass_time(self.cluster, 0.02)

    def supersede(self, count):
        """Write records that compaction removes, except for the last."""
        for _ in range(count):
            self.serial += 1
            self._append(self.nodes[self.leader()], b"busy", (b"%d" % self.serial).ljust(1900))

    def commit(self, key):
        """Write a value that every replica must keep."""
        self.serial += 1
        value = b"%d" % self.serial
        while values(self.cluster.log(self.leader())).get(key) != value:
            self._append(self.nodes[self.leader()], key, value)
            self.cluster.wait(self._is_all_committed)
        self.committed[key] = value

    def _is_all_committed(self):
        log = self.cluster.log(self.leader())
        return log.high_watermark == log.log_end_offset

    def kill_leader_with_tombstone(self, key):
        """Kill the leader after it has appended a tombstone that no follower has fetched."""
        leader = self.nodes[self.leader()]
        followers = [each for each in self.nodes.values() if each.is_up and each is not leader]
        for follower in followers:
            follower.process.loop.pause()
        for _ in range(2):  # a follower has up to two fetches in flight
            self._append(leader, b"busy", b"in flight")
        self._append(leader, key, None)
        leader.kill(power=False)
        for follower in followers:
            follower.process.loop.resume()
        self._await_absence(leader.broker_id)

    def stop(self, number):
        process = self.nodes[number].process
        process.loop.start(process.stop())
        self.cluster.wait(lambda: not self.nodes[number].is_up, 60)
        self._await_absence(number)

    def kill(self, number, *, power=False):
        self.nodes[number].kill(power=power)
        self._await_absence(number)

    def _await_absence(self, number):
        self.cluster.wait(lambda: number not in self.cluster.isr())

    def start(self, number):
        self.nodes[number].start()
        self.cluster.wait(lambda: self.nodes[number].is_ready, 60)

    def rejoin(self, number):
        self.start(number)
        self.cluster.wait(lambda: number in self.cluster.isr(), 60)

    # -- schedules ------------------------------------------------------------------------------

    def play(self):
        """Take one replica away. Until it returns, the others write, fail and take over."""
        rng = self.rng
        self.supersede(rng.choice((0, 1, 3)))
        if rng.random() < 0.4:
            self.commit(rng.choice(RARE_KEYS))
        self._take_down(rng.choice([*self.nodes, self.leader()]))
        for _ in range(rng.choice((1, 1, 2))):
            self.supersede(rng.choice((0, 5, 5, 5)))
            pass_time(self.cluster, rng.choice((0.05, 0.6, 0.6, 0.6)))
            number = rng.choice(sorted(self.cluster.isr()))
            self._take_down(number)
            self._bring_back(number)
        if number != self.leader() and rng.random() < 0.7:
            self._take_down(self.leader())

    def _take_down(self, number):
        rng = self.rng
        if rng.random() < 0.3:
            self.stop(number)
        elif number == self.leader():
            self.kill_leader_with_tombstone(rng.choice([*self.committed] or RARE_KEYS))
        else:
            self.kill(number, power=rng.random() < 0.3)

    def _bring_back(self, number):
        rng = self.rng
        if rng.random() < 0.6:
            self.nodes[number].replace_disk()
        if rng.random() < 0.25:  # it crashes while it catches up, or just after
            self.start(number)
            pass_time(self.cluster, rng.uniform(0, 0.1))
            self.kill(number, power=rng.random() < 0.5)
        self.rejoin(number)

    def judge(self):
        """Start all brokers, compare their logs, and return all problems."""
        cluster = self.cluster
        for number, node in self.nodes.items():
            if not node.is_up:
                self.start(number)
        cluster.wait(lambda: cluster.isr() == set(self.nodes) and cluster.replicas_match(), 60)
        logs = [cluster.log(number) for number in self.nodes]
        tables = [values(log) for log in logs]
        if any(table != tables[0] for table in tables):
            self.problems.add("the replicas' values differ")
        if any(self.committed.items() - table.items() for table in tables):
            self.problems.add("a committed value is gone")
        if any(used_epochs(log) != used_epochs(logs[0]) for log in logs):
            self.problems.add("the replicas' leader epochs differ")
        return sorted(self.problems)


def used_epochs(log):
    """Return the leader epochs in which records were written."""
    return [each for each in log.leader_epochs.entries() if each.start_offset < log.log_end_offset]


def simulate_outages(seed):
    """Run one seed, and return its ``SimulationResult``."""
    with cleaning_in_steps():
        run = Outages(seed)
        problem = ""
        schedules = 0
        try:
            with run.watching():
                while schedules < SCHEDULES and not problem:
                    schedules += 1
                    run.play()
                    problem = "; ".join(run.judge())
        except AssertionError as error:
            problem = repr(error)
    world = run.cluster.world
    world.end()
    return SimulationResult(
        seed,
        problem or None,
        world.trace,
        acknowledged=run.serial,
        messages=run.cluster.network.messages,
        schedules=schedules,
        evictions=0,
        wrong_evictions=0,
        damages=0,
    )
