"""Producers that reuse the sequence number of an aborted batch get an error, and recover."""

import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
from confluent_kafka import KafkaException, Producer

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k65_describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
)
from kavka.protocol.records.batch import read_header
from tests import java
from tests.support.broker_process import wait_for
from tests.support.prerequisites import needs_programs
from tests.support.wire_producer import (
    TransactionalProducer,
    TransactionClient,
    end_offset,
    fetch_committed,
)

HERE = Path(__file__).parent


@pytest.fixture
def connection(kavka):
    with TransactionClient(int(kavka.bootstrap_servers.rpartition(":")[2])) as connection:
        connection.create_topic("t")
        yield connection


def assert_committed(kavka, connection, *values):
    wait_for(
        "the markers", lambda: end_offset(connection, "t", 0) == end_offset(connection, "t", 1)
    )
    assert tuple(each.value for each in kavka.records("t")) == values


def test_librdkafka_commits_no_lost_record_after_a_lost_acknowledgement(kavka, connection):
    config = {"transactional.id": "t", "retry.backoff.ms": 1000}
    producer = Producer({"bootstrap.servers": kavka.bootstrap_servers, **config})
    producer.init_transactions(30)
    producer.list_topics("t", 30)
    fault = kavka.faults.on(api="Produce").disconnect(after=True).always()
    producer.begin_transaction()
    producer.produce("t", b"aborted")
    wait_for("the append", lambda: end_offset(connection, "t", 0))
    producer.flush(0.2)  # lets it notice the disconnect
    fault.remove()
    producer.abort_transaction(30)
    for _ in range(2):
        producer.begin_transaction()
        producer.produce("t", b"committed")
        with suppress(KafkaException):
            producer.commit_transaction(30)
            break
        producer.abort_transaction(30)
    assert_committed(kavka, connection, b"committed")


def abort_next_sequence(connection):
    """Write and abort a batch in the client's name, as if the client had forgotten sending it."""

    def describe():
        request = DescribeTransactionsRequest(transactional_ids=["t"])
        return connection.call(request, DescribeTransactionsResponse, 0).transaction_states[0]

    wait_for("the commit", lambda: describe().transaction_state == "CompleteCommit")
    twin, state = TransactionalProducer(connection, "t"), describe()
    twin.producer_id, twin.epoch = state.producer_id, state.producer_epoch
    first = read_header(fetch_committed(connection, "t").records)
    twin.sequences["t"] = int(first.producer_epoch == twin.epoch)
    assert [*twin.add("t"), twin.produce("t", b"aborted"), twin.end(False)] == [ErrorCode.NONE] * 3


def assert_recovers(kavka, connection, command):
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as client:

        def transact(value):
            print(value, file=client.stdin, flush=True)
            return client.stdout.readline().strip()

        try:
            assert transact("first") == "committed"
            abort_next_sequence(connection)
            assert transact("second") == "aborted"
            # Java does not bump its epoch after an abort that overtakes its sender thread.
            wait_for("a commit", lambda: transact("second") == "committed")
        finally:
            client.kill()
    assert_committed(kavka, connection, b"first", b"second")


@pytest.mark.java
@pytest.mark.long
@pytest.mark.parametrize("release", ["4.3", "3.9"])
def test_java_recovers(kavka, connection, release):
    command = java.own_command("Transactions", kavka.bootstrap_servers, "t", release=release)
    assert_recovers(kavka, connection, command)


@pytest.mark.long
@needs_programs("go")
def test_franz_go_recovers(kavka, connection, tmp_path):
    build = ["go", "build", "-o", tmp_path / "main", HERE / "go/transactions.go"]
    subprocess.run(build, cwd=HERE.parents[1] / "examples/go", check=True)
    assert_recovers(kavka, connection, [tmp_path / "main", kavka.bootstrap_servers, "t"])
