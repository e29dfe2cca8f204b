"""Random rolling restarts with members of both protocols, crashes and failing writes.

No partition ever has two owners, and once the group is stable, every partition has one.
"""

import random
from itertools import count

import pytest

from kavka.broker.groups.consumer.member import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    NO_PARTITIONS,
    TopicIdPartition,
)
from kavka.broker.groups.consumer.messages import HeartbeatOutcome, HeartbeatParams
from kavka.broker.groups.model import (
    JoinedMember,
    JoinParams,
    JoinResult,
    LeavingMember,
    SyncParams,
    SyncResult,
)
from kavka.protocol.errors import ErrorCode
from tests.support.scale import scaled
from tests.unit.broker.groups.classic_payloads import assignment, partitions, subscription
from tests.unit.broker.groups.consumer.harness import TOPIC_ID, ConsumerHarness

PARTITIONS = range(4)


class ClassicConsumer:
    """A classic-protocol consumer with eager rebalancing: it revokes everything before it
    rejoins.
    """

    def __init__(self, harness: ConsumerHarness, name: str) -> None:
        self.harness = harness
        self.name = name
        self.member_id, self.generation = "", -1
        self.owned: set[int] = set()
        self.led: tuple[JoinedMember, ...] = ()
        self.next = self.join

    def wait(self) -> None:
        """Do nothing until the response arrives."""

    def rejoin(self, error: ErrorCode) -> None:
        self.owned = set()
        if error in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_INSTANCE_ID):
            self.member_id = ""
        self.next = self.join

    def join(self) -> None:
        self.next = self.wait
        protocols = (("range", subscription()),)
        join = JoinParams(
            member_id=self.member_id,
            instance_id=None,
            client_id=self.name,
            client_host="/h",
            session_timeout_ms=10_000,
            rebalance_timeout_ms=20_000,
            protocol_type="consumer",
            protocols=protocols,
            needs_known_id=True,
        )
        self.harness.groups.join("g", join, self.joined)

    def joined(self, result: JoinResult) -> None:
        if result.error is ErrorCode.MEMBER_ID_REQUIRED:
            self.member_id = result.member_id
        if result.error is not ErrorCode.NONE:
            self.rejoin(result.error)
            return
        self.member_id, self.generation = result.member_id, result.generation
        self.led = result.members if result.leader == result.member_id else ()
        self.next = self.sync

    def sync(self) -> None:
        self.next = self.wait
        given = tuple(
            (member.member_id, assignment(*PARTITIONS[index :: len(self.led)]))
            for index, member in enumerate(self.led)
        )
        sync = SyncParams(self.member_id, None, self.generation, "consumer", "range", given)
        self.harness.groups.sync("g", sync, self.synced)

    def synced(self, result: SyncResult) -> None:
        if result.error is not ErrorCode.NONE:
            self.rejoin(result.error)
            return
        self.owned = set(partitions(result.assignment))
        self.next = self.beat

    def beat(self) -> None:
        error = self.harness.groups.heartbeat("g", self.member_id, None, self.generation)
        if error is not ErrorCode.NONE:
            self.rejoin(error)

    def leave(self) -> None:
        self.owned = set()
        self.harness.groups.leave("g", [LeavingMember(self.member_id)], lambda *_: None)


class ModernConsumer:
    """A consumer that uses the consumer protocol."""

    def __init__(self, harness: ConsumerHarness, name: str) -> None:
        self.harness = harness
        self.name = name
        self.epoch = JOIN_EPOCH
        self.owned: set[int] = set()

    def next(self) -> None:
        owned = frozenset(TopicIdPartition(TOPIC_ID, number) for number in self.owned)
        beat = HeartbeatParams(self.name, self.epoch, client_id=self.name, owned=owned)
        if self.epoch == JOIN_EPOCH:
            beat = beat._replace(
                rebalance_timeout_ms=20_000, topics=frozenset("t"), regex="", owned=NO_PARTITIONS
            )
        self.harness.groups.consumers.heartbeat("g", beat, self.on_response)

    def on_response(self, outcome: HeartbeatOutcome) -> None:
        if outcome.reply is None:
            if outcome.error in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH):
                self.epoch, self.owned = JOIN_EPOCH, set()
            return
        self.epoch = outcome.reply.epoch
        if outcome.reply.assigned is not None:
            self.owned = {slot.partition for slot in outcome.reply.assigned}

    def leave(self) -> None:
        self.owned = set()
        beat = HeartbeatParams(self.name, LEAVE_EPOCH)
        self.harness.groups.consumers.heartbeat("g", beat, lambda _: None)


@pytest.mark.parametrize("seed", [*range(scaled(20)), 58])
def test_partition_never_has_two_owners(seed: int) -> None:
    rng = random.Random(seed)
    ids = map(str, count())
    harness = ConsumerHarness(random_id=lambda: next(ids))
    members: list[ClassicConsumer | ModernConsumer] = []

    def turn() -> None:
        for member in rng.sample(members, len(members)):
            member.next()
            owned = [partition for each in members for partition in each.owned]
            assert len(owned) == len(set(owned)), [(m.name, m.owned) for m in members]
        harness.timers.advance(rng.choice([0, 1, 3]))

    for number in range(40):
        what = rng.random()
        if len(members) < 5 and what < 0.35:
            members.append(rng.choice([ClassicConsumer, ModernConsumer])(harness, f"m{number}"))
        elif members and what < 0.5:
            member = members.pop(rng.randrange(len(members)))
            if rng.random() < 0.7:
                member.leave()
        elif what < 0.6:
            harness.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
            turn()
            harness.log.append_error = None
        elif what < 0.65:
            harness.reload()
        for _ in range(rng.randrange(4)):
            turn()
    members.append(rng.choice([ClassicConsumer, ModernConsumer])(harness, "last"))
    for _ in range(150):
        turn()
    assert sorted(p for member in members for p in member.owned) == [*PARTITIONS]
