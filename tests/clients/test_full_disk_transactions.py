"""No client commits a transaction whose records were refused at the capacity threshold."""

import asyncio
import subprocess
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import aiokafka
import confluent_kafka
import kafka
import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.produce.fast_path import ProduceFastPath
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import ProduceResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.records.batch import Record, build_batch
from tests import java
from tests.support.broker_process import until, wait_for
from tests.support.config_client import BROKER, DELETE, ConfigClient
from tests.support.prerequisites import needs_programs
from tests.support.wire import produce_request
from tests.support.wire_producer import TransactionalProducer, TransactionClient, end_offset

BUDGET = "capacity.budget.bytes"


class Site(ConfigClient, TransactionClient):
    """A connection to a broker with the topic ``t``, whose budget can be exhausted."""

    def __init__(self, broker):
        super().__init__(int(broker.bootstrap.rpartition(":")[2]))
        self.broker = broker
        self.bootstrap = broker.bootstrap
        self.create_topics("t", "probe")
        self.find_coordinators()
        assert self._is_accepting()

    @property
    def rejections(self):
        return self.broker.parts.replicas.capacity.rejections

    def _is_accepting(self):
        response = self.produce("probe", build_batch([Record(0, -1, None, b"v")], base_offset=0))
        return not response.responses[0].partition_responses[0].error_code

    def fill(self):
        """Reject records from now on, and return the number of rejections so far."""
        assert self.change(BROKER, "", {BUDGET: "1"}) == (0, None)
        wait_for("a rejection", lambda: not self._is_accepting())
        return self.rejections

    def free(self):
        assert self.change(BROKER, "", {BUDGET: None}, DELETE) == (0, None)
        wait_for("room", self._is_accepting)

    def committed(self):
        wait_for("the markers", lambda: end_offset(self, "t", 0) == end_offset(self, "t", 1))
        config = {"bootstrap.servers": self.bootstrap, "enable.partition.eof": True}
        consumer = confluent_kafka.Consumer({**config, "group.id": "reader"})
        consumer.assign([confluent_kafka.TopicPartition("t", 0, 0)])
        values = []
        while not (record := consumer.poll(30)).error():
            values.append(record.value().decode())
        consumer.close()
        return values


@pytest.fixture
def site():
    with EmbeddedBroker({"num.partitions": "1"}) as broker, Site(broker) as site:
        yield site


@pytest.mark.parametrize(
    ("software", "is_transactional", "code"),
    [
        ("", True, ErrorCode.NOT_ENOUGH_REPLICAS),
        ("aiokafka", True, ErrorCode.NOT_ENOUGH_REPLICAS),
        ("aiokafka", False, ErrorCode.POLICY_VIOLATION),
        ("librdkafka", True, ErrorCode.POLICY_VIOLATION),
    ],
)
def test_pipelined_batches_get_their_clients_error(site, software, is_transactional, code):
    with TransactionClient(site.socket.getpeername()[1]) as client:
        if software:
            hello = ApiVersionsRequest(client_software_name=software, client_software_version="1")
            client.call(hello, ApiVersionsResponse, 3)
        producer = TransactionalProducer(client, "id").init()
        producer.add("t")

        def send(*sequences):
            for sequence in sequences:
                data = build_batch(
                    [Record(0, 1_700_000_000_000, None, b"v")],
                    base_offset=0,
                    producer_id=producer.producer_id,
                    producer_epoch=producer.epoch,
                    base_sequence=sequence,
                    transactional=is_transactional,
                )
                request = produce_request("t", data)
                request.transactional_id = "id" if is_transactional else None
                client.send(request, 9)
            responses = [client.receive(ProduceResponse, 9) for _ in sequences]
            return [each.responses[0].partition_responses[0] for each in responses]

        assert not any(send(sequence)[0].error_code for sequence in range(3))
        site.fill()
        real_run = ProduceFastPath.run
        with patch.object(ProduceFastPath, "run", autospec=True, side_effect=real_run) as run:
            first, second = send(3, 4)
        assert run.called, "the fast path took the request"
        assert first.error_code == code
        assert "budget" in first.error_message
        assert second.error_code == ErrorCode.NOT_ENOUGH_REPLICAS
        site.free()
        assert [each.base_offset for each in send(3, 4)] == [3, 4]


def test_a_request_that_reaches_the_threshold_is_stored_whole_and_the_next_not_at_all(site):
    producer = TransactionalProducer(site, "id").init()
    producer.add("t", "probe")
    assert site.change(BROKER, "", {BUDGET: "100000"}) == (0, None)
    wait_for("the budget", lambda: site.broker.parts.replicas.capacity.credit < 100_000)

    def send(sequence):
        record = Record(0, 1_700_000_000_000, None, bytes(100_000))
        identity = {"producer_id": producer.producer_id, "producer_epoch": producer.epoch}
        data = build_batch(
            [record], base_offset=0, **identity, base_sequence=sequence, transactional=True
        )
        request = produce_request("t", data)
        request.topic_data += produce_request("probe", data).topic_data
        request.transactional_id = "id"
        topics = site.call(request, ProduceResponse, 7).responses
        return [each.partition_responses[0].error_code for each in topics]

    assert send(0) == [ErrorCode.NONE] * 2
    assert send(1) == [ErrorCode.NOT_ENOUGH_REPLICAS] * 2


def run_aiokafka(site, scenario, **settings):
    """Run ``scenario(transact)``, and return the committed offset of the pipeline's input."""
    source = aiokafka.TopicPartition("probe", 0)

    async def main():
        address = {"bootstrap_servers": site.bootstrap}
        async with aiokafka.AIOKafkaProducer(**address, transactional_id="t", **settings) as sender:

            async def transact(offset):
                async with sender.transaction():
                    await sender.send("t", b"%d" % offset)  # without awaiting its delivery
                    await sender.send_offsets_to_transaction({source: offset + 1}, "pipeline")

            await scenario(transact)
        async with aiokafka.AIOKafkaConsumer(**address, group_id="pipeline") as consumer:
            return await consumer.committed(source)

    return asyncio.run(main())


def test_aiokafka_waits_for_room(site):
    async def scenario(transact):
        await transact(0)
        before = site.fill()
        waiting = asyncio.create_task(transact(1))
        await until(lambda: site.rejections > before)
        site.free()
        await waiting
        await transact(2)

    assert run_aiokafka(site, scenario) == 3
    assert site.committed() == ["0", "1", "2"]


@pytest.mark.long
def test_aiokafka_fails_if_the_disk_stays_full(site):
    async def scenario(transact):
        await transact(0)
        site.fill()
        with pytest.raises(aiokafka.errors.ProducerFenced):
            await transact(1)

    assert run_aiokafka(site, scenario, transaction_timeout_ms=5000) == 1
    assert site.committed() == ["0"]


def test_librdkafka_is_told_at_once_and_can_abort(site):
    config = {"bootstrap.servers": site.bootstrap, "transactional.id": "t"}
    producer = confluent_kafka.Producer(config)
    producer.init_transactions(30)
    producer.list_topics("t", 30)

    def transact(value):
        producer.begin_transaction()
        producer.produce("t", value)
        producer.commit_transaction(30)

    transact("first")
    site.fill()
    with pytest.raises(confluent_kafka.KafkaException, match="POLICY_VIOLATION"):
        transact("rejected")
    producer.abort_transaction(30)
    site.free()
    with pytest.raises(confluent_kafka.KafkaException, match="OUT_OF_ORDER_SEQUENCE_NUMBER"):
        transact("skips the rejected sequence")
    producer.abort_transaction(30)
    transact("last")
    assert site.committed() == ["first", "last"]


def test_kafka_python_is_told_at_once_and_can_abort(site):
    producer = kafka.KafkaProducer(bootstrap_servers=site.bootstrap, transactional_id="t")
    producer.init_transactions()

    def transact(value):
        producer.begin_transaction()
        producer.send("t", value)
        producer.commit_transaction()

    transact(b"first")
    site.fill()
    with pytest.raises(kafka.errors.KafkaError, match="PolicyViolation"):
        transact(b"rejected")
    producer.abort_transaction()
    site.free()
    with pytest.raises(kafka.errors.KafkaError, match=r"ProducerFenced|BUMPING_PRODUCER_EPOCH"):
        transact(b"skips the rejected sequence")
    producer.close()
    producer = kafka.KafkaProducer(bootstrap_servers=site.bootstrap, transactional_id="t")
    producer.init_transactions()
    transact(b"last")
    producer.close()
    assert site.committed() == ["first", "last"]


@contextmanager
def running(command):
    """Start a program that commits each line of its input, and yield it after its first commit."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, **pipes, text=True, bufsize=1) as client:
        try:
            assert transact_in(client, "first") == "committed"
            yield client
        finally:
            client.kill()


def transact_in(client, value):
    print(value, file=client.stdin)
    return client.stdout.readline().strip()


@pytest.mark.long
@pytest.mark.java
def test_java_is_told_at_once_and_can_abort(site):
    with running(java.own_command("Transactions", site.bootstrap, "t")) as client:
        before = site.fill()
        assert transact_in(client, "rejected") == "aborted"
        assert site.rejections == before + 1
        site.free()
        assert transact_in(client, "last") == "committed"
    assert site.committed() == ["first", "last"]


@pytest.mark.long
@needs_programs("node", "npm")
def test_kafkajs_waits_for_room_and_aborts_after_its_retries(site, kafkajs):
    script = Path(__file__).with_name("kafkajs_transactions.js")
    with running(["node", script, kafkajs, site.bootstrap, "t"]) as client:
        before = site.fill()
        print("retried", file=client.stdin)
        wait_for("a rejection", lambda: site.rejections > before)
        site.free()
        assert client.stdout.readline() == "committed\n"
        site.fill()
        assert transact_in(client, "rejected") == "aborted"
        site.free()
        assert transact_in(client, "last") == "committed"
    assert site.committed() == ["first", "retried", "last"]
