"""Diagnosis of consumer lag and broker load, on a real broker and with constructed samples."""

from dataclasses import dataclass

import confluent_kafka
import pytest
from confluent_kafka import Consumer, Producer

from kavka.client.admin.groups import (
    Group,
    GroupLag,
    Member,
    PartitionLag,
    TopicAssignment,
)
from kavka.client.admin.statistics import read_broker
from kavka.client.admin.topics import Partition, Topic
from kavka.client.diagnostics import damage, group_progress
from kavka.client.diagnostics import group as subject
from kavka.client.diagnostics.broker import QUESTIONS, diagnose_broker
from kavka.client.diagnostics.broker import explain as explain_load
from kavka.client.diagnostics.group import diagnose_group, explain
from kavka.client.diagnostics.group_observation import GroupObservation
from kavka.client.diagnostics.group_progress import Sample, measure
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30004_describe_rebalances import (
    AwaitedMember,
    RebalanceDescription,
)
from kavka.protocol.messages.k30007_describe_health import DescribeHealthResponse, ReplicaRange
from kavka.protocol.topics import TopicPartition
from tests.support.admin import produce_numbers, run_admin
from tests.support.broker_process import BrokerProcess
from tests.support.cli import kavka


@dataclass
class Situation:
    """A test scenario. The default is a group with one consumer on topic t."""

    offsets: tuple[int | None, ...] = (10, 10)
    read: int = 0  # messages consumed per partition between the two samples
    written: int = 0
    end: int = 100
    members: int = 1
    state: str = "Stable"

    def look(self, **more: object) -> GroupObservation:
        members = [
            Member(
                f"m{n}",
                None,
                "app",
                "/10.0.0.7",
                ["t"],
                [TopicAssignment("t", [0, 1])] if not n else [],
            )
            for n in range(self.members)
        ]
        state = self.state if members else "Empty"
        group = Group("g", state, "Classic", "consumer", "range", 1, members, None, None)

        def rows(read: int, written: int) -> GroupLag:
            found = []
            for index, offset in enumerate(self.offsets):
                at = None if offset is None else offset + read
                end = self.end + written
                reads = state == "Stable"
                reader = ("m0", "/10.0.0.7", "app") if reads else (None, None, None)
                found.append(
                    PartitionLag(
                        "t", index, at, None, end, None if at is None else end - at, *reader
                    )
                )
            return GroupLag(group, found)

        unread = [f"t-{index}" for index, offset in enumerate(self.offsets) if offset is None]
        # The records are old. So is the last commit, unless the group is reading.
        tps = [TopicPartition("t", index) for index in range(len(self.offsets))]
        first, last = (0, 5) if self.read else (-600, -600)
        samples = [
            Sample(0, rows(0, 0), dict.fromkeys(tps, first)),
            Sample(5, rows(self.read, self.written), dict.fromkeys(tps, last)),
        ]
        return GroupObservation(
            progress=measure(samples, dict.fromkeys(tps, -1), more.get("stable", {})),
            uncommitted=unread if self.end else [],
            before=rows(0, 0),
            now=rows(self.read, self.written),
            seconds=5.0 * bool(members),
            **more,
        )


def diagnosis_of(look: GroupObservation, question: str) -> tuple[bool | None, str]:
    [result] = [each for each in explain(look) if each.question == question]
    return result.good, f"{result.text}. {result.advice}"


@pytest.mark.parametrize(
    ("offset", "damaged_broker", "results"),
    [(10, 1, [False]), (29, 1, [False]), (30, 1, []), (10, 2, []), (None, 1, [None])],
)
def test_only_the_leaders_unread_damage_explains_a_stuck_group(offset, damaged_broker, results):
    span = ReplicaRange(topic="t", partition=0, first_offset=20, last_offset=29)
    look = Situation((offset, 10)).look(
        topics=[Topic("t", None, False, [Partition(0, 1, [1, 2], [1, 2], [], 0)])],
        reports={damaged_broker: DescribeHealthResponse(broker_id=1, damaged_ranges=[span])},
    )
    assert [each.good for each in explain(look) if each.question == damage.QUESTION] == results
    assert ("another system" in diagnosis_of(look, subject._SPEED)[1]) == (results != [False])


STUCK = Situation(state="PreparingRebalance").look(
    awaited=[AwaitedMember(member_id="m0", client_id="app", client_host="/10.0.0.7")]
)
REBALANCES = [
    RebalanceDescription(time_ms=n, reason="member left", client_id="app") for n in range(10)
]


@pytest.mark.parametrize(
    ("look", "question", "good", "words"),
    [
        (Situation().look(), subject._BEHIND, False, "180 messages in 2 of 2"),
        (Situation((100, 100)).look(), subject._BEHIND, True, "No lag"),
        (Situation((None, 100)).look(), subject._BEHIND, None, "that contain messages: t-0"),
        (Situation((None,), end=0).look(), subject._BEHIND, True, "No lag"),
        (Situation(members=0).look(), subject._READERS, False, "no active consumers"),
        (
            Situation().look(rebalances=REBALANCES),
            subject._REBALANCES,
            False,
            "10 rebalances in the",
        ),
        (Situation().look(rebalances=REBALANCES[:1]), subject._REBALANCES, True, "10 minutes: 1"),
        (STUCK, subject._REBALANCES, False, "waiting for app at /10.0.0.7 (m0). That consumer is"),
        (STUCK, subject._SPEED, False, "were produced. None"),
        (STUCK, subject._ALL, True, "Yes"),
        (Situation((None, 10)).look(), subject._ALL, None, "1 of 2 have no committed offset: t-0"),
        (Situation((None, 10)).look(), subject._BEHIND, False, "t-0 is unknown and not included"),
        (
            Situation((200, 10)).look(stable={TopicPartition("t", 0): 50}),
            subject._TRANSACTION,
            True,
            "No",
        ),
        (Situation(members=0).look(), subject._ALL, None, "no active consumers"),
        (Situation((200, 10)).look(), subject._BEHIND, False, "90 messages in 1 of 2"),
        (Situation(written=5).look(), subject._SPEED, False, "were committed in 5 seconds"),
        (Situation(read=5, written=50).look(), subject._SPEED, False, "the lag is growing"),
        (Situation(read=50).look(), subject._SPEED, True, "catch up in 4 seconds"),
        (Situation((None, 10), read=50).look(), subject._SPEED, None, "partitions is unknown"),
        (Situation((1, 100)).look(), subject._HOT, False, "100% of the lag is in t-0"),
        (Situation().look(), subject._HOT, True, "50%"),
        (
            Situation((200, 10)).look(),
            subject._WITHIN,
            False,
            "past the log end in t-0 (200 > 100)",
        ),
        (Situation().look(starts={TopicPartition("t", 1): 40}), subject._WITHIN, False, "t-1 (30)"),
        (
            Situation().look(stable={TopicPartition("t", 0): 10}),
            subject._TRANSACTION,
            False,
            "open transaction",
        ),
        (
            Situation().look(stable={TopicPartition("t", 0): 90}),
            subject._TRANSACTION,
            True,
            "although",
        ),
        (Situation().look(limits={"app": 1000.0}), subject._QUOTA, None, "app: 1,000 B/s"),
        (Situation(members=3).look(), subject._ALL, True, "Idle consumers: 2"),
        (Situation().look(never=["t-2"]), subject._ALL, None, "never consumed t-2"),
    ],
)
def test_each_situation_gets_its_diagnosis(
    look: GroupObservation, question: str, good: bool | None, words: str
) -> None:
    found = diagnosis_of(look, question)
    assert found[0] is good
    assert words in found[1]


def test_an_open_transaction_is_diagnosed_as_blocking_a_group(
    broker: BrokerProcess, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    produce_numbers(broker, topic, 5)
    writer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": topic})
    writer.init_transactions(30)
    writer.begin_transaction()
    writer.produce(topic, b"open", partition=0)
    writer.flush(30)
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": topic})
    consumer.commit(offsets=[confluent_kafka.TopicPartition(topic, 0, 5)], asynchronous=False)
    consumer.close()
    young = kavka(broker, "doctor", "--group", topic, "--seconds", "1")
    assert (young.returncode, "Cannot tell: a transaction is open" in young.stdout) == (0, True)
    assert f"kavka doctor --group {topic} --seconds 120" in young.stdout
    monkeypatch.setattr(group_progress, "STALL_SECONDS", 0.1)
    found = run_admin(broker, lambda c: diagnose_group(c, topic, c, seconds=0.2))
    results = {each.question: each for each in found}
    assert results[subject._TRANSACTION].good is False
    assert f"find-hanging --topic {topic}," in results[subject._TRANSACTION].advice
    assert results[subject._READERS].good is False
    writer.abort_transaction(30)
    with pytest.raises(KafkaError, match="does not exist"):
        run_admin(broker, lambda c: diagnose_group(c, "nobody", c))


def test_a_broker_diagnosis_covers_every_question(broker: BrokerProcess) -> None:
    results = run_admin(broker, lambda c: diagnose_broker(c, 1, seconds=0.1))
    assert [each.question for each in results] == list(QUESTIONS)
    assert "DescribeStatistics" in results[2].text
    assert kavka(broker, "doctor", "--broker", "9").returncode == 1


@pytest.mark.parametrize(
    ("host", "own", "cores", "memory", "good"),
    [
        (99, 1, 8, 9, None),
        (99, -1, 8, 9, None),
        (99, 60, 8, 9, False),
        (99, 10, 0.1, 9, False),
        (40, 60, 8, 9, True),
        (99, 1, 8, 95, False),
    ],
)
def test_a_busy_host_fails_only_a_working_broker(
    broker: BrokerProcess, host: int, own: int, cores: float, memory: int, good: bool | None
) -> None:
    reading = run_admin(broker, lambda cluster: read_broker(cluster, 1))
    machine = type(reading.machine)
    start = machine(cpu_total_us=0, cpu_us=0, loop_us=min(own, 0))
    end = machine(
        cpu_total_us=100,
        cpu_us=host,
        loop_us=own,
        memory_total=100,
        memory_used=memory,
        cores=cores,
    )
    before = reading._replace(clock_us=0, machine=start)
    now = reading._replace(clock_us=100, machine=end)
    assert next(explain_load(before, now, [])).good is good
