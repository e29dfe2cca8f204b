"""Groups that only look stuck or unstable, beside those that are, with real consumers."""

import os
from contextlib import ExitStack, closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from kavka.client.diagnostics import group_progress
from kavka.client.diagnostics.group_rebalances import is_repeating
from kavka.protocol.messages.k30004_describe_rebalances import RebalanceDescription
from kavka.testing import Kavka
from tests.support.broker_process import wait_for
from tests.support.cli import on_fixture


@pytest.fixture(scope="module")
def shared():
    with Kavka() as running:
        yield running


@pytest.fixture
def server(shared, monkeypatch):
    monkeypatch.setattr(group_progress, "STALL_SECONDS", 0.1)
    yield shared
    shared.reset()


def doctor(server):
    done = on_fixture(server, "doctor --group g --seconds 1")
    return done.returncode, done.stdout


def join(server, **more):
    settings = {"group.id": "g", "auto.offset.reset": "earliest"}
    consumer = Consumer(server.client_config() | settings | more)
    consumer.subscribe(["t"])
    return consumer


# -- offsets that no consumer receives ----------------------------------------------------------


def write(server, *transactions):
    """Write one committed record, and then transactions of ``(records, ending)``."""
    server.create_topic("t", config={"retention.ms": 3_600_000})
    producer = Producer(server.client_config() | {"transactional.id": "a", "linger.ms": 0})
    producer.init_transactions(60)
    for count, ending in ((1, "commit"), *transactions):
        producer.begin_transaction()
        for _ in range(count):
            producer.produce("t", os.urandom(1000))
        assert producer.flush(60) == 0
        if ending != "open":
            getattr(producer, f"{ending}_transaction")(60)
    return producer


def doctor_after_one_record(server):
    with closing(join(server, **{"enable.auto.commit": False})) as consumer:
        consumer.commit(consumer.poll(60), asynchronous=False)
        return doctor(server)


@pytest.mark.parametrize(
    ("transactions", "status", "words"),
    [
        ([(1, "abort")], 0, "No lag"),
        ([(3000, "abort"), (1, "abort")], 0, "No lag"),
        ([(1, "commit")], 1, "may be blocked"),
        ([(3000, "abort"), (1, "commit")], 1, "may be blocked"),
        ([(1, "abort"), (1, "open")], 1, "An open transaction is blocking"),
    ],
)
def test_only_records_that_it_could_receive_make_a_consumer_stuck(
    server, transactions, status, words
):
    write(server, *transactions)
    code, report = doctor_after_one_record(server)
    assert (code, words in report) == (status, True), report


def test_a_consumer_that_has_finished_may_leave(server):
    write(server, (1, "abort"))
    doctor_after_one_record(server)
    assert doctor(server)[0] == 0


@pytest.mark.parametrize(
    ("transactions", "status", "words"),
    [
        ([], 0, "may have been a transaction marker"),
        ([(5, "commit")], 1, "deleted before the group consumed them"),
    ],
)
def test_a_deleted_marker_is_no_lost_message(server, transactions, status, words):
    write(server, *transactions)
    doctor_after_one_record(server)
    server.clock.advance(hours=2)
    assert server.records("t") == []
    code, report = doctor(server)
    assert (code, words in report) == (status, True), report


@pytest.mark.parametrize(
    ("transaction", "status", "words"),
    [((1, "abort"), 0, "needs Read permission"), ((1500, "commit"), 1, "may be blocked")],
)
def test_a_lag_that_cannot_be_read_fails_only_if_it_is_large(server, transaction, status, words):
    write(server, transaction)
    with closing(join(server, **{"enable.auto.commit": False})) as consumer:
        consumer.commit(consumer.poll(60), asynchronous=False)
        consumer.pause([TopicPartition("t", 0)])
        server.faults.on("Fetch").error("TOPIC_AUTHORIZATION_FAILED").always()
        code, report = doctor(server)
    assert (code, words in report) == (status, True), report


# -- rebalances ---------------------------------------------------------------------------------

PROTOCOLS = {
    "eager": {"heartbeat.interval.ms": 50},
    "cooperative": {
        "heartbeat.interval.ms": 50,
        "partition.assignment.strategy": "cooperative-sticky",
    },
    "consumer": {"group.protocol": "consumer"},
}


@pytest.mark.parametrize(
    "protocol", ["eager", "consumer", pytest.param("cooperative", marks=pytest.mark.long)]
)
@pytest.mark.parametrize(("replaced", "status"), [(0, 0), (-1, 1)], ids=["deployment", "restarts"])
def test_a_deployment_passes_and_a_restarting_consumer_fails(server, protocol, replaced, status):
    server.create_topic("t", partitions=6)
    settings = server.client_config() | {"group.id": "g"} | PROTOCOLS[protocol]
    running = []

    def is_settled():
        for each in running:
            each.poll(0)
        counts = [len(each.assignment()) for each in running]
        return all(counts) and sum(counts) == 6

    with ExitStack() as stack:

        def start():
            running.append(stack.enter_context(closing(Consumer(settings))))
            running[-1].subscribe(["t"])
            wait_for("the assignment", is_settled)

        for _ in range(5):
            start()
        for _ in range(5):
            running.pop(replaced).close()
            wait_for("the assignment", is_settled)
            start()
        code, report = doctor(server)
    assert code == status, report
    assert "rebalances in the last 10 minutes. Latest cause" in report
    assert ("a rolling deployment looks the same" in report) == (status == 0)


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ([("leader rejoined", "a")] * 10, True),
        ([("member joined", str(n)) for n in range(10)], True),  # a killed one does not leave
        ([("member left", str(n)) for n in range(20)], False),
        ([(why, str(n)) for why in ("member joined", "member left") for n in range(10)], False),
    ],
    ids=["rejoining", "crashing", "scaling down", "scaling up and down"],
)
def test_patterns_of_rebalances(events, expected):
    history = [RebalanceDescription(reason=reason, member_id=member) for reason, member in events]
    assert is_repeating(history, {"a"}) == expected
