"""Transactions with real clients and tools: atomicity and exactly-once delivery across crashes."""

import asyncio
import json
import random
import re
import shutil
from collections import Counter
from pathlib import Path

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from confluent_kafka import (
    OFFSET_END,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient

from tests.java import lines, run_tool
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.cli import kavka
from tests.support.confluent import create
from tests.support.exactly_once import (
    TIMEOUT,
    Killer,
    abort,
    assert_nothing_hangs,
    copy_exactly_once,
    read_all,
    reader,
    retried,
    transactional,
)
from tests.support.kafka_tools import NEW, TOOLS, transactions_tool
from tests.support.prerequisites import require_module


def test_read_committed_skips_aborted_transactions(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic)
    producer = transactional(broker, topic)
    expected = []
    for number in range(10):
        producer.begin_transaction()
        values = [f"{number}-{i}" for i in range(5)]
        for value in values:
            producer.produce(topic, value, partition=0)
        if number % 3 == 1:
            producer.flush(TIMEOUT)
            producer.abort_transaction(TIMEOUT)
        else:
            producer.commit_transaction(TIMEOUT)
            expected += values
    assert read_all(broker, topic) == expected
    assert len(read_all(broker, topic, isolation="read_uncommitted")) == 50


def test_nothing_is_read_beyond_an_open_transaction(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic)
    producer = transactional(broker, topic)
    producer.begin_transaction()
    producer.produce(topic, "open", partition=0)
    producer.flush(TIMEOUT)
    plain = Producer({"bootstrap.servers": broker.bootstrap})
    plain.produce(topic, "plain", partition=0)
    plain.flush(TIMEOUT)
    assert read_all(broker, topic) == []
    assert read_all(broker, topic, isolation="read_uncommitted") == ["open", "plain"]
    producer.commit_transaction(TIMEOUT)
    assert read_all(broker, topic) == ["open", "plain"]


def test_a_transaction_over_many_partitions_is_atomic(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic, partitions=20)
    producer = transactional(broker, topic)
    for committed in (True, False, True):
        producer.begin_transaction()
        for partition in range(20):
            producer.produce(topic, f"{committed}-{partition}", partition=partition)
        if committed:
            producer.commit_transaction(TIMEOUT)
        else:
            producer.flush(TIMEOUT)
            producer.abort_transaction(TIMEOUT)
    counts = Counter(read_all(broker, topic, partitions=20))
    assert counts == {f"True-{partition}": 2 for partition in range(20)}


def test_a_zombie_is_fenced(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic)
    zombie = transactional(broker, topic)
    zombie.begin_transaction()
    zombie.produce(topic, "from the zombie", partition=0)
    zombie.flush(TIMEOUT)
    successor = transactional(broker, topic)
    successor.begin_transaction()
    successor.produce(topic, "from its successor", partition=0)
    with pytest.raises(KafkaException) as caught:
        zombie.commit_transaction(TIMEOUT)
    assert caught.value.args[0].fatal()
    assert caught.value.args[0].code() == KafkaError._FENCED
    successor.commit_transaction(TIMEOUT)
    assert read_all(broker, topic) == ["from its successor"]


def test_offsets_are_part_of_the_transaction(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic)
    producer = transactional(broker, topic)
    producer.begin_transaction()
    producer.produce(topic, "one", partition=0)
    producer.commit_transaction(TIMEOUT)
    consumer = reader(broker, f"group-of-{topic}")
    partition = TopicPartition(topic, 0)
    consumer.subscribe([topic])
    wait_for("the message", lambda: (m := consumer.poll(1)) and m.error() is None)

    def commit(offset: int, committed: bool) -> int:
        producer.begin_transaction()
        producer.send_offsets_to_transaction(
            [TopicPartition(topic, 0, offset)], consumer.consumer_group_metadata(), TIMEOUT
        )
        if committed:
            producer.commit_transaction(TIMEOUT)
        else:
            producer.abort_transaction(TIMEOUT)
        return consumer.committed([partition], TIMEOUT)[0].offset

    assert commit(7, False) < 0
    assert commit(8, True) == 8
    assert commit(9, False) == 8
    assert commit(10, True) == 10
    consumer.close()


def test_a_former_group_member_cannot_commit_transactional_offsets(
    broker: BrokerProcess, topic: str
) -> None:
    create(broker, topic)
    producer = transactional(broker, topic)
    consumer = reader(broker, f"group-of-{topic}")
    consumer.subscribe([topic])
    wait_for("an assignment", lambda: consumer.poll(0.1) or consumer.assignment())
    metadata = consumer.consumer_group_metadata()
    consumer.close()
    producer.begin_transaction()
    with pytest.raises(KafkaException) as caught:
        producer.send_offsets_to_transaction([TopicPartition(topic, 0, 1)], metadata, TIMEOUT)
    assert caught.value.args[0].txn_requires_abort()
    producer.abort_transaction(TIMEOUT)


def test_an_idle_transaction_times_out_and_is_aborted(tmp_path: Path) -> None:
    settings = {"transaction.abort.timed.out.transaction.cleanup.interval.ms": "200"}
    with running_broker(tmp_path / "data", settings) as broker:
        create(broker, "t")
        producer = transactional(broker, "x", **{"transaction.timeout.ms": 4_000})
        producer.begin_transaction()
        producer.produce("t", "left alone", partition=0)
        producer.flush(TIMEOUT)
        plain = Producer({"bootstrap.servers": broker.bootstrap})
        plain.produce("t", "plain", partition=0)
        plain.flush(TIMEOUT)
        wait_for("the abort", lambda: read_all(broker, "t") == ["plain"])
        with pytest.raises(KafkaException) as caught:
            producer.commit_transaction(TIMEOUT)
        assert caught.value.args[0].fatal() or caught.value.args[0].txn_requires_abort()
        assert "timed out and was aborted id=x" in broker.log()


def test_aiokafka_commits_and_aborts(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic)

    async def go() -> list[bytes | None]:
        producer = AIOKafkaProducer(bootstrap_servers=broker.bootstrap, transactional_id=topic)
        await producer.start()
        async with producer.transaction():
            await producer.send_and_wait(topic, b"committed", partition=0)
        with pytest.raises(ZeroDivisionError):
            async with producer.transaction():
                await producer.send_and_wait(topic, b"aborted", partition=0)
                raise ZeroDivisionError
        async with producer.transaction():
            await producer.send_and_wait(topic, b"the last", partition=0)
        await producer.stop()
        consumer = AIOKafkaConsumer(
            topic,
            bootstrap_servers=broker.bootstrap,
            isolation_level="read_committed",
            auto_offset_reset="earliest",
        )
        await consumer.start()
        async with asyncio.timeout(TIMEOUT):
            got = [(await consumer.getone()).value for _ in range(2)]
        await consumer.stop()
        return got

    assert asyncio.run(go()) == [b"committed", b"the last"]


def test_kafka_python_commits_and_aborts(broker: BrokerProcess, topic: str) -> None:
    kafka = require_module("kafka")
    create(broker, topic)
    producer = kafka.KafkaProducer(bootstrap_servers=broker.bootstrap, transactional_id=topic)
    producer.init_transactions()
    for value in (b"committed", b"aborted", b"the last"):
        producer.begin_transaction()
        producer.send(topic, value, partition=0).get(TIMEOUT)
        if value == b"aborted":
            producer.abort_transaction()
        else:
            producer.commit_transaction()
    producer.close()
    assert read_all(broker, topic) == ["committed", "the last"]


# -- crashes --------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.crash
def test_transactions_are_atomic_across_broker_kills(tmp_path: Path) -> None:
    """Run transactions over five partitions while the broker is killed repeatedly."""
    broker = BrokerProcess(tmp_path / "data").start()
    killer = Killer(broker)
    partitions = 5
    create(broker, "t", partitions=partitions)
    producer = transactional(broker, "x")
    rng = random.Random(6)
    fate: dict[int, bool] = {}
    for number in range(300):
        strikes = number % 40 == 20
        moment = rng.choice(["begin", "middle", "end"]) if strikes else ""
        if moment == "begin":
            killer.strike()
        producer.begin_transaction()
        for partition in range(partitions):
            producer.produce("t", str(number), partition=partition)
        if moment == "middle":
            killer.strike()
        should_commit = rng.random() < 0.8
        if moment == "end":
            producer.flush(TIMEOUT)
            killer.strike()
        fate[number] = should_commit and retried(lambda: producer.commit_transaction(TIMEOUT))
        if not fate[number]:
            abort(producer)
    assert killer.wait() == 7
    seen = Counter(int(value) for value in read_all(broker, "t", partitions))
    assert seen == {number: partitions for number, committed in fate.items() if committed}
    everything = Counter(
        int(value) for value in read_all(broker, "t", partitions, "read_uncommitted")
    )
    assert everything.keys() >= seen.keys()
    assert_nothing_hangs(broker, [TopicPartition("t", p) for p in range(partitions)])
    assert broker.stop() == 0


@pytest.mark.crash
def test_consume_transform_produce_exactly_once_through_kills(tmp_path: Path) -> None:
    broker = BrokerProcess(tmp_path / "data").start()
    killer = Killer(broker)
    count = 1_000
    create(broker, "input", partitions=2)
    create(broker, "output", partitions=2)
    plain = Producer({"bootstrap.servers": broker.bootstrap})
    for number in range(count):
        plain.produce("input", str(number), partition=number % 2)
    assert plain.flush(TIMEOUT) == 0
    copied = copy_exactly_once(broker, killer, count)
    assert killer.wait() >= 4
    assert copied >= count
    output = [int(value) for value in read_all(broker, "output", 2)]
    assert Counter(output) == dict.fromkeys(range(count), 1)
    for parity in (0, 1):
        in_partition = [value for value in output if value % 2 == parity]
        assert in_partition == sorted(in_partition), "order within a partition"
    assert_nothing_hangs(broker, [TopicPartition("output", 0), TopicPartition("output", 1)])
    assert broker.stop() == 0


# -- Java -----------------------------------------------------------------------------------------


@pytest.mark.java
@pytest.mark.parametrize(
    ("release", "tool"),
    [
        (NEW, f"{TOOLS}.ProducerPerformance"),
        ("2.3", f"{TOOLS}.ProducerPerformance"),
    ],
)
def test_java_producers_commit_transactions(
    broker: BrokerProcess, topic: str, release: str, tool: str
) -> None:
    create(broker, topic, partitions=3)
    produced = run_tool(
        release, tool, "--topic", topic, "--num-records", "3000", "--record-size", "100",
        "--throughput", "-1", "--transactional-id", topic, "--transaction-duration-ms", "20",
        "--producer-props", f"bootstrap.servers={broker.bootstrap}",
    )  # fmt: skip
    assert "3000 records sent" in produced.stdout
    assert len(read_all(broker, topic, partitions=3)) == 3000
    assert_nothing_hangs(broker, [TopicPartition(topic, p) for p in range(3)])
    (described,) = transactions_tool(broker, "describe", "--transactional-id", topic)
    # Only the new release uses transaction protocol 2 (KIP-890), which bumps the epoch after every
    # transaction.
    assert (int(described["ProducerEpoch"]) > 0) == (release == NEW)


@pytest.mark.java
def test_console_consumer_reads_committed_only(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic)
    producer = transactional(broker, topic)
    for value, committed in (("one", True), ("no", False), ("two", True)):
        producer.begin_transaction()
        producer.produce(topic, value, partition=0)
        producer.flush(TIMEOUT)
        (producer.commit_transaction if committed else producer.abort_transaction)(TIMEOUT)
    for release, tool in (
        (NEW, f"{TOOLS}.consumer.ConsoleConsumer"),
        ("2.3", "kafka.tools.ConsoleConsumer"),
    ):
        got = run_tool(
            release, tool, "--bootstrap-server", broker.bootstrap, "--topic", topic,
            "--from-beginning", "--max-messages", "2", "--isolation-level", "read_committed",
        )  # fmt: skip
        assert lines(got.stdout) == ["one", "two"]


@pytest.mark.java
def test_transactions_tool_lists_describes_and_aborts(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic)
    producer = transactional(broker, topic)
    producer.begin_transaction()
    producer.produce(topic, "hanging", partition=0)
    producer.flush(TIMEOUT)
    (listed,) = (
        row for row in transactions_tool(broker, "list") if row["TransactionalId"] == topic
    )
    assert listed["TransactionState"] == "Ongoing"
    (described,) = transactions_tool(broker, "describe", "--transactional-id", topic)
    assert described["CoordinatorId"] == "1"
    assert described["ProducerId"] == listed["ProducerId"]
    assert described["TopicPartitions"] == f"{topic}-0"
    selection = ("--topic", topic, "--partition", "0")
    (writer,) = transactions_tool(broker, "describe-producers", *selection)
    assert writer["ProducerId"] == listed["ProducerId"]
    assert writer["CurrentTransactionStartOffset"] == "0"
    run_tool(
        NEW, f"{TOOLS}.TransactionsCommand", "--bootstrap-server", broker.bootstrap,
        "abort", *selection, "--start-offset", "0",
    )  # fmt: skip
    (writer,) = transactions_tool(broker, "describe-producers", *selection)
    assert writer["CurrentTransactionStartOffset"] == "None"
    assert_nothing_hangs(broker, [TopicPartition(topic, 0)])


@pytest.mark.java
def test_a_hanging_transaction_is_found_and_aborted(tmp_path: Path) -> None:
    """The transaction hangs because the coordinator's log was lost."""
    broker = BrokerProcess(tmp_path / "data").start()
    create(broker, "t")
    producer = transactional(broker, "the-id")
    producer.begin_transaction()
    producer.produce("t", "hanging", partition=0)
    producer.flush(TIMEOUT)
    broker.kill()
    for log in broker.data_dir.glob("__transaction_state-*"):
        shutil.rmtree(log)
    broker.start()
    find = ("find-hanging", "--broker-id", "1", "--max-transaction-timeout", "0")
    (hanging,) = transactions_tool(broker, *find)
    assert hanging["Topic"] == "t" and hanging["StartOffset"] == "0"
    (ours,) = json.loads(kavka(broker, "transactions", *find, "--json").stdout)
    assert (ours["partition"], ours["producer"]["open_since"]) == (["t", 0], 0)
    run_tool(
        NEW, f"{TOOLS}.TransactionsCommand", "--bootstrap-server", broker.bootstrap,
        "abort", "--topic", "t", "--partition", "0", "--start-offset", "0",
    )  # fmt: skip
    assert transactions_tool(broker, *find) == []
    assert_nothing_hangs(broker, [TopicPartition("t", 0)])
    assert broker.stop() == 0


@pytest.mark.java
def test_kafka_dump_tool_reads_the_transaction_log(tmp_path: Path) -> None:
    with running_broker(tmp_path / "data", {"transaction.state.log.num.partitions": "1"}) as broker:
        create(broker, "t")
        producer = transactional(broker, "the-id")
        producer.begin_transaction()
        producer.produce("t", "value", partition=0)
        producer.commit_transaction(TIMEOUT)
    (log,) = (tmp_path / "data" / "__transaction_state-0").glob("*.log")
    for release, tool in (
        (NEW, f"{TOOLS}.DumpLogSegments"),
        ("2.3", "kafka.tools.DumpLogSegments"),
    ):
        shown = run_tool(release, tool, "--transaction-log-decoder", "--files", str(log)).stdout
        assert "the-id" in shown
        states = re.findall(r"state[:=](\w+)|\"transactionStatus\":(\d)", shown)
        names = [name or number for name, number in states]
        assert names in (
            ["Empty", "Ongoing", "PrepareCommit", "CompleteCommit"],
            ["0", "1", "2", "4"],
        ), shown
    (log,) = (tmp_path / "data" / "t-0").glob("*.log")
    shown = run_tool("2.3", "kafka.tools.DumpLogSegments", "--files", str(log)).stdout
    assert re.search(r"isTransactional: true isControl: true", shown), shown


def test_a_producer_continues_after_its_records_are_deleted(tmp_path: Path) -> None:
    """This holds even if the producer state was lost together with the records."""
    with running_broker(tmp_path / "data", {}) as broker:
        topic = "deleted"
        create(broker, topic)
        producer = transactional(broker, "goes-on")
        admin = AdminClient({"bootstrap.servers": broker.bootstrap})

        def commit(value: str) -> None:
            producer.begin_transaction()
            for _ in range(3):
                producer.produce(topic, value, partition=0)
            producer.commit_transaction(TIMEOUT)

        def delete_all() -> None:
            (done,) = admin.delete_records([TopicPartition(topic, 0, OFFSET_END)]).values()
            start = done.result(TIMEOUT).low_watermark
            directory = broker.data_dir / f"{topic}-0"
            wait_for(
                "the deletion of the segments",
                lambda: [int(each.stem) for each in directory.glob("*.log")] == [start],
            )

        commit("one")
        delete_all()
        commit("two")
        delete_all()
        broker.kill()
        broker.start()
        commit("three")
        consumer = reader(broker, "of-the-rest")
        consumer.subscribe([topic])
        values = [message.value() for message in consumer.consume(3, TIMEOUT)]
        consumer.close()
        assert values == [b"three"] * 3
