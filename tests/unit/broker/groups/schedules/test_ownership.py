"""A group under random restarts, added partitions and coordinator changes, in virtual time.

No partition ever has two owners. Once nothing changes, each has exactly one, as the group's
assignor would give it. A failure prints the seed's last events.
"""

import random
import re
from collections import Counter, deque
from itertools import count

import pytest

from kavka.broker.groups.consumer.assignors import ASSIGNORS, AssignableTopic, MemberSubscription
from kavka.broker.groups.consumer.group import ConsumerGroup
from kavka.broker.groups.consumer.member import TopicIdPartition
from kavka.broker.groups.consumer.steps import at_once
from kavka.broker.groups.consumer.topics import NoTopics
from kavka.broker.groups.model import GroupState
from kavka.broker.groups.settings import ConsumerGroupSettings, GroupSettings
from kavka.protocol.errors import ErrorCode
from tests.support.scale import scaled
from tests.unit.broker.groups.consumer.harness import ConsumerHarness
from tests.unit.broker.groups.schedules.consumers import (
    COOPERATIVE,
    ClassicConsumer,
    Config,
    ModernConsumer,
    client_assignment,
)

SUBSCRIPTIONS = ("t", "t", "tu", "tu", "u")
SETTLING_SECONDS = 240  # several session and rebalance timeouts


class Topics(NoTopics):
    def __init__(self):
        self.version = 0
        self._counts = {"t": 6, "u": 3}

    def grow(self, name):
        self._counts[name] += 1
        self.version += 1

    def counts(self, names):
        return {name: self._counts[name] for name in sorted(names)}

    def find(self, names):
        return {n: AssignableTopic(n.encode() * 16, c) for n, c in self.counts(names).items()}

    def name_of(self, topic_id):
        return chr(topic_id[0])

    def matching(self, regex):
        return frozenset(name for name in self._counts if re.fullmatch(regex, name))


class World:
    """One group's coordinator, topics and consumers. The seed also selects the kinds of fault."""

    def __init__(self, seed):
        rng = self.rng = random.Random(seed)
        self.topics = Topics()
        self.consumers = []
        self.events = deque(maxlen=1_000)
        self._numbers = count()
        self._static_share = rng.choice([0, 0.5, 1])
        self._subscriptions = rng.choice([SUBSCRIPTIONS, ["t"]])
        self._is_cooperative = rng.random() < 0.5
        self._loss_rate = rng.choice([0, 0, 0.05])
        self._is_quiet = False
        self.harness = ConsumerHarness(
            settings=GroupSettings(initial_rebalance_delay_ms=rng.choice([0, 3_000])),
            random_id=lambda: str(next(self._numbers)),
            topics=self.topics,
            consumer_settings=ConsumerGroupSettings(may_downgrade=rng.random() < 0.9),
        )
        self.groups, self.log = self.harness.groups, self.harness.log
        self.log.replicates = rng.random() < 0.5

    def note(self, event):
        self.events.append(event)

    def loses_response(self):
        if self._is_quiet or self.rng.random() >= self._loss_rate:
            return False
        self.note("which is lost")
        return True

    # -- changes ----------------------------------------------------------------------------

    def change(self):
        changes = [self.start, self.restart, self.restart, self.restart, self.stop]
        changes += [self.subscribe, self.add_partition, self.move_coordinator, self.fail_writes]
        change = self.rng.choice(changes) if self.consumers else self.start
        self.note(change.__name__)
        change()

    def start(self):
        if len(self.consumers) < 5:
            is_static = self.rng.random() < self._static_share
            self._launch(self._config(f"i{next(self._numbers)}" if is_static else None))

    def _config(self, instance_id):
        rng = self.rng
        topics = rng.choice(self._subscriptions)
        if rng.random() < 0.45:
            assignors = rng.choice([(), ("uniform",), ("range",)])
            return Config(False, instance_id, topics, assignors, by_regex=rng.random() < 0.25)
        eager = tuple(rng.sample(["range", "roundrobin"], 2))
        return Config(True, instance_id, topics, (COOPERATIVE,) if self._is_cooperative else eager)

    def _launch(self, config):
        kind = ClassicConsumer if config.is_classic else ModernConsumer
        self.consumers.append(kind(self, f"m{next(self._numbers)}", config))
        self.note(f"started {self.consumers[-1]}")

    def stop(self):
        consumer = self.consumers.pop(self.rng.randrange(len(self.consumers)))
        is_killed = self.rng.random() < 0.2
        self.note(f"{'killed' if is_killed else 'closed'} {consumer}")
        if not is_killed:
            consumer.close()
        return consumer.config

    def restart(self):
        config = self.stop()
        if self.rng.random() < 0.4:  # the group changes while the consumer is down
            self.rng.choice([self.start, self.add_partition, self.move_coordinator])()
            self.run(self.rng.randrange(6))
        self._launch(config if self.rng.random() < 0.25 else self._config(config.instance_id))

    def subscribe(self):
        consumer = self.rng.choice(self.consumers)
        consumer.subscribe(self.rng.choice(self._subscriptions))
        self.note(f"subscribed {consumer}")

    def add_partition(self):
        self.topics.grow(self.rng.choice("tu"))
        self.note(f"partitions {self.topics.counts('tu')}")

    def fail_writes(self):
        self.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
        self.run(2)
        self.log.append_error = None

    def move_coordinator(self):
        self.note("the coordinator moves")
        self.groups.on_resigned(0)
        self.log.fail_partition(0, ErrorCode.NOT_LEADER_OR_FOLLOWER)
        self._compact()
        self.groups.on_elected(0, next(self._numbers))

    def _compact(self):
        """Compact a prefix of the log, with or without its tombstones."""
        records = [(bytes(r.key), r.value and bytes(r.value)) for r in self.log.records(0)]
        end, keeps_tombstones = self.rng.randint(0, len(records)), self.rng.random() < 0.5
        last = {key: at for at, (key, _) in enumerate(records[:end])}
        kept = [
            (key, value)
            for at, (key, value) in enumerate(records)
            if at >= end or (last[key] == at and (keeps_tombstones or value is not None))
        ]
        self.log.batches[0] = []
        if kept:
            self.log.append_records(0, kept)

    # -- time -------------------------------------------------------------------------------

    def run(self, rounds, seconds=1):
        for _ in range(rounds):
            self.log.replicate()
            for consumer in self.rng.sample(self.consumers, len(self.consumers)):
                if consumer.has_failed:
                    self.consumers.remove(consumer)
                    self._launch(consumer.config)
                elif not consumer.is_waiting and self.rng.random() < 0.8:
                    consumer.step()
                self._check_single_owners()
            self.harness.timers.advance(seconds)

    def _check_single_owners(self):
        owned = [each for consumer in self.consumers for each in consumer.owned]
        assert len(owned) == len(set(owned)), f"a partition has two owners: {self.consumers}"

    def settle(self):
        """Run without changes until dead members are gone, and check the assignment."""
        self._is_quiet = True
        self.run(SETTLING_SECONDS // 3, seconds=3)
        self._is_quiet = False
        if not self.consumers:
            return
        group = self.groups.registry.find("g")
        assert group.state is GroupState.STABLE
        members = [(c.member_id, c.config.instance_id, c.config.topics) for c in self.consumers]
        counts = self.topics.counts("".join(each.config.topics for each in self.consumers))
        owned = {each.member_id: each.owned for each in self.consumers}
        orphans = {(t, p) for t in counts for p in range(counts[t])}.difference(*owned.values())
        assert not orphans, f"{sorted(orphans)} have no owner: {self.consumers}"
        if isinstance(group, ConsumerGroup):
            assert owned == self._server_assignment(counts)
        else:
            assert owned == client_assignment(group.describe().protocol, members, counts)

    def _server_assignment(self, counts):
        votes = Counter(
            name for c in self.consumers if not c.config.is_classic for name in c.config.assignors
        )
        assignor = ASSIGNORS["range" if votes["range"] > votes["uniform"] else "uniform"]
        members = {
            each.member_id: MemberSubscription(
                frozenset(each.config.topics),
                each.config.instance_id,
                frozenset(TopicIdPartition(t.encode() * 16, p) for t, p in each.owned),
            )
            for each in self.consumers
        }
        return {
            member_id: {(self.topics.name_of(topic_id), index) for topic_id, index in target}
            for member_id, target in at_once(assignor(members, self.topics.find(counts))).items()
        }


@pytest.mark.parametrize("seed", range(scaled(3_000, default=40)))
def test_every_partition_has_one_owner(seed):
    world = World(seed)
    try:
        for _ in range(6):
            for _ in range(world.rng.randint(1, 6)):
                world.change()
                world.run(world.rng.choice([0, 1, 2, 4, 12]))
            world.settle()
    except AssertionError:
        print(*world.events, sep="\n")
        raise
