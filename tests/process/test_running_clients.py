"""The leader epochs and producer ids that a running client remembers stay unambiguous."""

import os
import shutil

import pytest
from confluent_kafka import KafkaException, Producer, TopicPartition

from kavka.broker.embed import EmbeddedBroker
from kavka.protocol.messages import k22_init_producer_id as k22
from kavka.protocol.messages import k23_offset_for_leader_epoch as k23
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.records.batch import Record, build_batch
from kavka.runtime.clock import SystemClock
from tests.support.broker_process import running_broker, wait_for
from tests.support.cli import kavka
from tests.support.stale_commit import commit_after_recreation, member_after_recreation
from tests.support.wire import WireClient


def write(client, **producer):
    """Write one record, and return the size of its batch."""
    record = Record(0, SystemClock().wall_ms(), None, b"value")
    data = bytes(build_batch([record], base_offset=0, **producer))
    assert not client.produce("t", data).responses[0].partition_responses[0].error_code
    return len(data)


def leader_epochs(client):
    (topic,) = client.call(MetadataRequest(topics=None), MetadataResponse, 7).topics
    return [each.leader_epoch for each in topic.partitions]


def end_of_first_epoch(client):
    partition = k23.OffsetForLeaderPartition(partition=0, leader_epoch=0)
    topic = k23.OffsetForLeaderTopic(topic="t", partitions=[partition])
    request = k23.OffsetForLeaderEpochRequest(topics=[topic])
    return (
        client.call(request, k23.OffsetForLeaderEpochResponse, 2).topics[0].partitions[0].end_offset
    )


def new_producer_id(client):
    request = k22.InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=0)
    return client.call(request, k22.InitProducerIdResponse, 1).producer_id


@pytest.fixture
def broker(tmp_path):
    with running_broker(tmp_path / "data") as broker:
        with WireClient(broker.port) as client:
            client.create_topics("t", partitions=2)
        yield broker


def test_consumers_can_find_where_a_power_loss_has_cut_the_log(broker):
    with WireClient(broker.port) as client:
        flushed = write(client)
        write(client)
    broker.kill()
    os.truncate(broker.data_dir / f"t-0/{0:020}.log", flushed)
    (broker.data_dir / ".kavka_boot").write_text("an earlier boot")
    with WireClient(broker.start().port) as client:
        write(client)
        write(client)
        assert end_of_first_epoch(client) == 1


def test_only_the_partition_that_has_lost_its_log_gets_a_new_epoch(broker):
    with WireClient(broker.port) as client:
        write(client)
    broker.stop()
    shutil.rmtree(broker.data_dir / "t-0")
    with WireClient(broker.start().port) as client:
        lost, intact = leader_epochs(client)
        assert lost > intact == 0


def test_a_kill_or_a_restart_starts_no_epoch(broker):
    with WireClient(broker.port) as client:
        write(client)
    for end in (broker.kill, broker.stop):
        end()
        with WireClient(broker.start().port) as client:
            assert leader_epochs(client) == [0, 0]


def test_a_broker_on_a_new_disk_issues_no_producer_id_again(broker):
    with WireClient(broker.port) as client:
        earlier = new_producer_id(client)
    broker.stop()
    shutil.rmtree(broker.data_dir)
    with WireClient(broker.start().port) as client:
        assert new_producer_id(client) > earlier


def test_an_untrusted_producer_id_hides_no_other_in_its_log(broker):
    with WireClient(broker.port) as client:
        for producer_id in (2**60, 2**63 - 1):
            write(client, producer_id=producer_id, producer_epoch=0, base_sequence=0)
        assert new_producer_id(client) == 2**60 + 1


def test_a_recreated_topic_does_not_inherit_a_members_position(broker):
    assert commit_after_recreation(broker, "consumer") == {"kept": 1, "other": 1}


@pytest.mark.long
def test_a_restart_does_not_let_the_position_through(broker):
    def restart():
        broker.stop()
        broker.start()
        wait_for("the group", lambda: "g" in kavka(broker, "groups list").stdout.split())

    assert commit_after_recreation(broker, "consumer", meanwhile=restart) == {"kept": 1, "other": 1}


def test_a_member_that_has_read_the_recreated_topic_may_commit(broker):
    assert "recreated" in commit_after_recreation(broker, "consumer", leader_epoch=1)


def test_a_transaction_cannot_commit_without_its_position(broker):
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": "app"})
    producer.init_transactions(120)

    def commit(*topics):
        positions = [TopicPartition(each, 0, 1) for each in topics]
        producer.begin_transaction()
        producer.send_offsets_to_transaction(positions, member.consumer_group_metadata(), 120)
        producer.commit_transaction(120)

    with member_after_recreation(broker, "consumer") as member:
        with pytest.raises(KafkaException, match="ILLEGAL_GENERATION") as raised:
            commit("kept", "recreated")
        assert raised.value.args[0].txn_requires_abort()
        producer.abort_transaction(120)
        commit("kept")
        assert member.committed([TopicPartition("kept", 0)], timeout=120)[0].offset == 1


def test_a_test_broker_counts_producer_ids_from_zero():
    with EmbeddedBroker() as broker, WireClient(int(broker.bootstrap.split(":")[1])) as client:
        assert new_producer_id(client) == 0
