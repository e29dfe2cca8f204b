"""The KIP-848 consumer group protocol, with the clients and tools that support it."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, MemberDescription

from kavka.storage.inspect.decoders import decode_offsets_record
from kavka.storage.inspect.dump import DumpOptions
from kavka.storage.inspect.dump_log import LogDumpOptions
from tests.java import lines, run_tool
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.confluent import create, produce
from tests.support.dump_tools import assert_kafka_says_the_same
from tests.support.kafka_tools import CONSOLE_CONSUMER, GROUPS, NEW, TOOLS, server
from tests.support.sample_messages import sample

QUICK = {"group.consumer.heartbeat.interval.ms": "200"}


@pytest.fixture(scope="module")
def quick(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """A broker with a short heartbeat interval."""
    with running_broker(tmp_path_factory.mktemp("quick") / "data", QUICK) as broker:
        yield broker


@contextmanager
def member(broker: BrokerProcess, group: str, topic: str, **config: object) -> Iterator[Consumer]:
    consumer = Consumer(
        {
            "bootstrap.servers": broker.bootstrap,
            "group.id": group,
            "group.protocol": "consumer",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "reconnect.backoff.max.ms": 200,
            "metadata.recovery.strategy": "none",
            **config,
        }
    )
    consumer.subscribe(topic.split())
    try:
        yield consumer
    finally:
        consumer.close()


def _members(admin: AdminClient, group: str) -> list[MemberDescription]:
    try:
        return admin.describe_consumer_groups([group])[group].result().members
    except KafkaException:
        return []


def owned(*consumers: Consumer) -> list[list[int]]:
    for consumer in consumers:
        message = consumer.poll(0.05)
        assert message is None or message.error() is None, message.error()
    return [sorted(p.partition for p in consumer.assignment()) for consumer in consumers]


@pytest.mark.parametrize("assignor", ["uniform", "range"])
def test_partitions_are_rebalanced_when_a_member_joins_and_leaves(
    quick: BrokerProcess, topic: str, assignor: str
) -> None:
    create(quick, topic, partitions=6)
    config = {"group.remote.assignor": assignor}
    with member(quick, topic, topic, **config) as first:
        wait_for("all partitions", lambda: owned(first) == [[*range(6)]])
        with member(quick, topic, topic, **config) as second:
            wait_for(
                "three partitions each", lambda: [len(p) for p in owned(first, second)] == [3, 3]
            )
            assert sorted(p for each in owned(first, second) for p in each) == [*range(6)]
        wait_for("all partitions again", lambda: owned(first) == [[*range(6)]])


def test_a_second_member_gets_half_of_each_topic(quick: BrokerProcess, topic: str) -> None:
    names = [topic, f"{topic}-retry"]
    for name in names:
        create(quick, name, partitions=6)
    with member(quick, topic, " ".join(names)) as first:
        wait_for("all partitions", lambda: len(owned(first)[0]) == 12)
        with member(quick, topic, " ".join(names)) as second:
            wait_for("six each", lambda: [len(p) for p in owned(first, second)] == [6, 6])
            assert sorted(each.topic for each in second.assignment()) == sorted(names * 3)


def test_a_regex_subscription_picks_up_new_topics(quick: BrokerProcess, topic: str) -> None:
    create(quick, f"{topic}-a")
    with member(quick, topic, f"^{topic}-.*") as consumer:
        wait_for("the existing topic", lambda: owned(consumer) == [[0]])
        create(quick, f"{topic}-b")
        wait_for("the new topic too", lambda: owned(consumer) == [[0, 0]])


def test_new_matching_topic_is_spread_without_revocation(quick: BrokerProcess, topic: str) -> None:
    admin = AdminClient({"bootstrap.servers": quick.bootstrap})
    revoked: list[TopicPartition] = []
    regex = f"^{topic}-.*"
    with member(quick, topic, regex) as first, member(quick, topic, regex) as second:
        for consumer in (first, second):
            consumer.subscribe([regex], on_revoke=lambda _, partitions: revoked.extend(partitions))
        wait_for("two members", lambda: owned(first, second) and len(_members(admin, topic)) == 2)
        create(quick, f"{topic}-a", partitions=6)
        wait_for("three partitions each", lambda: [len(p) for p in owned(first, second)] == [3, 3])
        assert revoked == []


def test_transaction_survives_an_unrelated_member(quick: BrokerProcess, topic: str) -> None:
    """The member epoch rises between reading the group metadata and sending it (KIP-1251)."""
    create(quick, topic)
    create(quick, f"{topic}-other")
    producer = Producer({"bootstrap.servers": quick.bootstrap, "transactional.id": topic})
    producer.init_transactions(30)
    with member(quick, topic, topic) as consumer:
        wait_for("its partition", lambda: owned(consumer) == [[0]])
        metadata = consumer.consumer_group_metadata()
        with member(quick, topic, f"{topic}-other") as other:
            wait_for(
                "a new epoch",
                lambda: owned(consumer, other) and consumer.consumer_group_metadata() != metadata,
            )
            producer.begin_transaction()
            producer.send_offsets_to_transaction([TopicPartition(topic, 0, 5)], metadata, 30)
            producer.commit_transaction(30)
            assert consumer.committed([TopicPartition(topic, 0)], 30)[0].offset == 5


def test_regex_and_named_subscriptions_can_be_combined(quick: BrokerProcess, topic: str) -> None:
    create(quick, f"{topic}-a", partitions=2)
    create(quick, f"plain-{topic}")
    with member(quick, topic, f"^{topic}-.* plain-{topic}") as consumer:
        wait_for("both topics", lambda: owned(consumer) == [[0, 0, 1]])


def test_a_group_resumes_after_its_broker_is_killed(tmp_path: Path) -> None:
    with running_broker(tmp_path / "data", QUICK) as broker:
        create(broker, "t", partitions=2)
        produce(broker, "t", sample(20))
        with member(broker, "g", "t") as consumer:
            seen: list[int] = []

            def read(count: int) -> bool:
                message = consumer.poll(0.1)
                if message is not None and message.error() is None:
                    seen.append(message.offset())
                return len(seen) >= count

            wait_for("ten messages", lambda: read(10))
            consumer.commit(asynchronous=False)
            broker.kill()
            broker.start()
            wait_for("the rest", lambda: read(20))
            consumer.commit(asynchronous=False)
            assert len(seen) == 20, "nothing was read twice"


@pytest.mark.java
def test_a_pattern_subscription_may_match_no_topic_at_first(
    quick: BrokerProcess, topic: str
) -> None:
    """The Java client resolves the pattern itself and joins with an empty topic list."""
    with ThreadPoolExecutor(1) as thread:
        reading = thread.submit(
            run_tool,
            NEW, CONSOLE_CONSUMER, *server(quick), "--include", f"{topic}-.*", "--group", topic,
            "--command-property", "group.protocol=consumer", "--from-beginning",
            "--command-property", "metadata.max.age.ms=200", "--max-messages", "10",
        )  # fmt: skip
        admin = AdminClient({"bootstrap.servers": quick.bootstrap})
        wait_for("a member", lambda: len(_members(admin, topic)) == 1 or reading.done())
        create(quick, f"{topic}-a")
        produce(quick, f"{topic}-a", sample(10))
        got = reading.result()
    assert "Processed a total of 10 messages" in got.stderr + got.stdout


@pytest.mark.java
def test_java_consumer_and_groups_tool(quick: BrokerProcess, topic: str) -> None:
    create(quick, topic, partitions=2)
    produce(quick, topic, sample(10))
    got = run_tool(
        NEW, CONSOLE_CONSUMER, *server(quick), "--topic", topic, "--group", topic,
        "--command-property", "group.protocol=consumer", "--from-beginning",
        "--max-messages", "10",
    )  # fmt: skip
    assert "Processed a total of 10 messages" in got.stderr + got.stdout
    with member(quick, topic, topic, **{"client.id": "present"}) as consumer:
        wait_for("its partitions", lambda: owned(consumer) == [[0, 1]])
        tool = (NEW, GROUPS, *server(quick))
        assert re.search(rf"{topic}\s+Consumer", run_tool(*tool, "--list", "--type").stdout)
        described = run_tool(*tool, "--describe", "--group", topic, "--members", "--verbose")
        header, row = map(str.split, lines(described.stdout))
        assert "present" in row
        assert "ASSIGNMENT" in header or "CURRENT-ASSIGNMENT" in header
        assert f"{topic}(0,1)" in described.stdout or f"{topic}:0,1" in described.stdout
        state = run_tool(*tool, "--describe", "--group", topic, "--state").stdout
        assert "Stable" in state and "uniform" in state
    deleted = run_tool(*tool, "--delete", "--group", topic)
    assert f"Deletion of requested consumer groups ('{topic}') was successful." in deleted.stdout


@pytest.mark.parametrize("assignor", ["range,roundrobin", "cooperative-sticky"])
def test_members_change_their_protocol_one_by_one(
    quick: BrokerProcess, topic: str, assignor: str
) -> None:
    """A rolling restart, from the classic to the consumer protocol and back."""
    create(quick, topic, partitions=4)
    old = {
        "group.protocol": "classic",
        "heartbeat.interval.ms": 200,
        "partition.assignment.strategy": assignor,
    }

    def shared(*consumers: Consumer) -> bool:
        parts = owned(*consumers)
        return all(parts) and sorted(p for part in parts for p in part) == [0, 1, 2, 3]

    def join(**config: object) -> Consumer:
        return stack.enter_context(member(quick, topic, topic, **config))

    def commit(consumer: Consumer, offset: int) -> bool:
        try:
            consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)
        except KafkaException as failure:
            # Only a cooperative member has partitions while it rejoins.
            assert assignor == "cooperative-sticky"
            assert failure.args[0].name() in ("ILLEGAL_GENERATION", "REBALANCE_IN_PROGRESS")
            return False
        return True

    def committed(consumer: Consumer) -> int:
        (position,) = consumer.committed([TopicPartition(topic, 0)])
        return position.offset

    with ExitStack() as stack:
        first = join(**old)
        wait_for("a first assignment, which a sticky member reports", lambda: shared(first))
        second = join(**old)
        wait_for("the classic group", lambda: shared(first, second))
        wait_for("a commit", lambda: commit(first, 3))
        third = join()
        wait_for("a new member alongside two old ones", lambda: shared(first, second, third))
        second.close()
        wait_for("one of each", lambda: shared(first, third))
        assert committed(third) == 3
        wait_for("a commit", lambda: commit(first, 5))
        fourth = join()
        first.close()
        wait_for("new members only", lambda: shared(third, fourth))
        fifth = join(**old)
        wait_for("an old member alongside two new ones", lambda: shared(third, fourth, fifth))
        third.close()
        fourth.close()
        wait_for("the classic group again", lambda: shared(fifth))
        sixth = join(**old)
        wait_for("two old members", lambda: shared(fifth, sixth))
        assert committed(sixth) == 5


@pytest.mark.java
def test_a_classic_java_member_joins_a_consumer_protocol_group(
    quick: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    """Also checks that Kafka's dump tool decodes the records stored for such a group."""
    create(quick, topic, partitions=2)
    producer = Producer({"bootstrap.servers": quick.bootstrap})
    with member(quick, topic, topic, **{"client.id": "present"}) as consumer:
        wait_for("its partitions", lambda: owned(consumer) == [[0, 1]])
        with ThreadPoolExecutor(1) as thread:
            reading = thread.submit(
                run_tool,
                NEW, CONSOLE_CONSUMER, *server(quick), "--topic", topic, "--group", topic,
                "--command-property", "group.protocol=classic", "--max-messages", "1",
            )  # fmt: skip
            wait_for("half of them", lambda: len(owned(consumer)[0]) == 1 or reading.done())
            while not reading.done():
                for partition in range(2):
                    producer.produce(topic, b"value", partition=partition)
                producer.flush()
                owned(consumer)
        assert "Processed a total of 1 messages" in reading.result().stderr
        wait_for("all partitions again", lambda: owned(consumer) == [[0, 1]])
        # The Streams reset tool removes all members of the group, as an administrator would.
        reset = run_tool(
            NEW, f"{TOOLS}.StreamsResetter", *server(quick), "--application-id", topic,
            "--force", "--input-topics", topic,
        )  # fmt: skip
        assert reset.returncode == 0, reset.stdout + reset.stderr
    (kept,) = (
        data
        for path in Path(quick.data_dir).glob("__consumer_offsets-*/*.log")
        if topic.encode() in (data := path.read_bytes())
    )
    log = tmp_path / "00000000000000000000.log"
    end = 0  # end of the last batch; the file is preallocated while the broker runs
    while size := int.from_bytes(kept[end + 8 : end + 12], "big"):
        end += 12 + size
    log.write_bytes(kept[:end])
    shown = DumpOptions(LogDumpOptions(deep=True, data=True, decoder=decode_offsets_record))
    assert_kafka_says_the_same([log], "--offsets-decoder", shown)
