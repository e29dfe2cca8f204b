"""The persister and the share coordinator on a real standalone broker."""

import asyncio

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.share.state import pruning, wire
from kavka.broker.share.state.coordinator import NO_ARGUMENTS, Operation
from kavka.broker.share.state.model import (
    ACKNOWLEDGED,
    AVAILABLE,
    UNKNOWN,
    SharePartitionKey,
    ShareState,
    StateBatch,
    coordinator_key,
)
from kavka.cli.main import execute
from kavka.config import limits
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.records.batch import iter_batches, iter_records, read_header
from kavka.protocol.topics import SHARE_GROUP_STATE_TOPIC as STATE
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient

ONE_PARTITION = {"share.coordinator.state.topic.num.partitions": "1"}


class Node:
    """A broker with the topic ``jobs``, and blocking access to its persister."""

    def __init__(self, directory, settings):
        self.embedded = EmbeddedBroker(settings, data_dir=str(directory)).start()
        with self.connect() as client:
            client.create_topics("jobs", partitions=2)
        topic_id = self.broker.metadata.topic_id("jobs")
        self.key, self.other = (SharePartitionKey("g", topic_id, index) for index in (0, 1))

    @property
    def broker(self):
        return self.embedded.parts

    @property
    def log(self):
        return self.broker.replicas.partition(STATE, 0).log

    def connect(self):
        return WireClient(int(self.embedded.bootstrap.rpartition(":")[2]))

    def restart(self):
        self.embedded.stop()
        self.embedded.start()

    def run(self, work):
        async def on_loop():
            return await work(self.broker.share_persister)

        return asyncio.run_coroutine_threadsafe(on_loop(), self.broker.loop).result(30)

    def initialize(self, start=UNKNOWN, epoch=1, key=None):
        key = key or self.key
        return code(self.run(lambda persister: persister.initialize({key: start}, epoch))[key])

    def read(self, leader_epoch=0, key=None):
        return self.run(lambda persister: persister.read(key or self.key, leader_epoch))

    def summary(self, key=None):
        key = key or self.key
        return self.run(lambda persister: persister.read_summaries([key]))[key]

    def write(self, start, *batches, state_epoch=1, leader_epoch=0, completed=0):
        batches = [StateBatch(*batch) for batch in batches]
        update = ShareState(state_epoch, leader_epoch, start, completed, batches)

        def work(persister):
            done = asyncio.get_running_loop().create_future()
            persister.write(self.key, update, done.set_result)
            return done

        return code(self.run(work))

    def records(self):
        with self.connect() as client:
            data = client.fetch(STATE, self.log.log_start_offset).responses[0].partitions[0].records
        return [
            (record.key, record.value)
            for at, _, _ in iter_batches(data)
            for record in iter_records(data, at, read_header(data, at), 1 << 20)
        ]


def code(error):
    return error and error.code


@pytest.fixture
def start(tmp_path):
    nodes = []

    def start(settings=ONE_PARTITION):
        nodes.append(Node(tmp_path, settings))
        return nodes[-1]

    yield start
    for node in nodes:
        node.embedded.stop()


def test_state_survives_a_restart_with_default_settings(start):
    node = start({})
    assert STATE not in node.broker.metadata.topics
    assert node.initialize() is None
    assert len(node.broker.metadata.topics[STATE].partitions) == 50
    assert node.read() == ShareState(1, 0, UNKNOWN, UNKNOWN, ())
    assert node.write(0, (0, 9, AVAILABLE, 1)) is None
    assert node.write(3, (5, 6, ACKNOWLEDGED, 2), completed=2) is None
    node.restart()
    batches = ((3, 4, AVAILABLE, 1), (5, 6, ACKNOWLEDGED, 2), (7, 9, AVAILABLE, 1))
    assert node.summary() == ShareState(1, 0, 3, 2, ())
    assert node.read() == ShareState(1, 0, 3, 2, batches)


def test_records_have_kafkas_format(start):
    node = start({**ONE_PARTITION, "share.coordinator.snapshot.update.records.per.snapshot": "1"})
    node.initialize(7, epoch=3)
    node.write(8, (9, 10, ACKNOWLEDGED, 1), state_epoch=3, leader_epoch=4, completed=2)
    node.write(9, state_epoch=3, leader_epoch=4)
    node.run(lambda persister: persister.delete([node.key]))
    fields = b"\x00\x01g" + node.key.topic_id + bytes(4)
    first, update, second, tombstone = node.records()
    assert (first[0], second[0]) == (b"\0\0" + fields,) * 2
    assert first[1][:22] == bytes.fromhex("0000 00000000 00000003 ffffffff 0000000000000007")
    assert second[1][:22] == bytes.fromhex("0000 00000001 00000003 00000004 0000000000000009")
    value = "0000 00000000 00000004 0000000000000008 02 0000000000000009 000000000000000a 02 0001"
    assert update == (b"\0\1" + fields, bytes.fromhex(value + "00 01 00 04 00000002"))
    assert tombstone == (b"\0\0" + fields, None)


def test_old_epochs_are_fenced_also_after_a_restart(start):
    node = start()
    node.initialize(0, epoch=2)
    node.read(leader_epoch=5)
    for _ in range(2):
        assert node.write(9, state_epoch=2, leader_epoch=4) is ErrorCode.FENCED_LEADER_EPOCH
        assert node.write(9, state_epoch=1, leader_epoch=5) is ErrorCode.FENCED_STATE_EPOCH
        assert node.initialize(9, epoch=1) is ErrorCode.FENCED_STATE_EPOCH
        with pytest.raises(KafkaError, match="FENCED_LEADER_EPOCH"):
            node.read(leader_epoch=4)
        assert node.summary() == ShareState(2, 5, 0, 0, ())
        node.restart()


def test_late_requests_do_not_undo_progress_but_a_reset_does(start):
    node = start()
    node.initialize()
    node.write(10, (12, 12, ACKNOWLEDGED, 1), completed=1)
    assert node.write(4, (4, 12, AVAILABLE, 1)) is None
    assert node.write(10, completed=0) is None
    assert node.initialize() is None
    assert node.summary() == ShareState(1, 0, 10, 1, ())
    assert node.read().batches == ((10, 11, AVAILABLE, 1), (12, 12, ACKNOWLEDGED, 1))
    assert node.initialize(2, epoch=2) is None
    assert node.read() == ShareState(2, 0, 2, 0, ())


def test_invalid_operations_change_nothing(start, monkeypatch):
    node = start()
    assert node.write(0) is ErrorCode.INVALID_REQUEST  # not initialized
    assert node.summary() == ShareState(0, 0, UNKNOWN, UNKNOWN, ())
    unknown = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert node.initialize(key=node.key._replace(partition=2)) is unknown
    assert node.initialize(key=node.key._replace(topic_id=b"x" * 16)) is unknown
    assert node.initialize(key=node.key._replace(partition=-1)) is ErrorCode.INVALID_REQUEST
    node.initialize(0)
    for batch in ((5, 4, AVAILABLE, 1), (-1, 4, AVAILABLE, 1), (0, 4, 1, 1), (0, 4, 0, -1)):
        assert node.write(3, batch) is ErrorCode.INVALID_REQUEST
    monkeypatch.setattr(limits, "SHARE_STATE_BATCHES_MAX", 3)
    assert node.write(3, (3, 3, AVAILABLE, 1), (5, 5, AVAILABLE, 1)) is ErrorCode.INVALID_REQUEST
    assert node.log.log_end_offset == 1


def test_the_summary_of_a_partition_that_does_not_exist_is_an_error(start):
    node = start()
    node.initialize(0)
    for key in (node.key._replace(partition=2), node.key._replace(topic_id=b"x" * 16)):
        assert node.summary(key).code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_deleted_state_stays_deleted(start):
    node = start()
    node.initialize(5)
    node.write(6)
    keys = [node.key, node.other, node.key._replace(topic_id=b"x" * 16)]
    assert node.run(lambda persister: persister.delete(keys)) == dict.fromkeys(keys)
    node.restart()
    assert node.summary().start_offset == UNKNOWN


def test_a_busy_log_is_pruned_without_losing_idle_state(start, monkeypatch):
    monkeypatch.setattr(pruning, "RECORDS_PER_PRUNING", 20)
    monkeypatch.setattr(pruning, "_STEP_BYTES", 1)
    node = start()
    node.initialize(77, key=node.other)
    node.initialize(0)
    node.write(0, (500, 500, ACKNOWLEDGED, 1))
    for offset in range(1, 200):
        node.write(offset)
    wait_for("the pruning", lambda: node.log.log_start_offset > 100)
    node.restart()
    assert node.log.log_start_offset > 100
    assert node.read() == ShareState(1, 0, 199, 1, ((500, 500, ACKNOWLEDGED, 1),))
    assert node.summary(node.other).start_offset == 77


def test_periodic_pruning_deletes_the_state_of_deleted_topics(start):
    node = start({**ONE_PARTITION, "share.coordinator.state.topic.prune.interval.ms": "10"})
    with node.connect() as client:
        client.create_topics("gone")
    gone = SharePartitionKey("g", node.broker.metadata.topic_id("gone"), 0)
    node.initialize(1, key=gone)
    node.initialize(2)
    node.run(lambda _: node.broker.controller.delete_topics(["gone"], timeout_ms=10_000))

    def live_keys():
        return [key[5:21] for key, value in dict(node.records()).items() if value]

    wait_for(
        "the pruning", lambda: node.log.log_start_offset >= 2 and live_keys() == [node.key.topic_id]
    )
    assert node.summary().start_offset == 2


def test_retention_and_compaction_never_apply_to_the_state_topic(start):
    node = start({**ONE_PARTITION, "log.retention.bytes": "1", "log.cleanup.policy": "compact"})
    node.initialize()
    config = node.log.config
    assert (config.cleanup_policy, config.retention_ms, config.retention_bytes) == (
        ({"delete"}, -1, -1)
    )
    assert node.broker.metadata.pinned_counts[STATE] == 1


def test_find_coordinator_and_the_five_apis(start):
    node = start()
    key = node.key._replace(group_id="a:b")
    with node.connect() as client:

        def find(version, *keys):
            request = FindCoordinatorRequest(key_type=2, coordinator_keys=list(keys))
            found = client.call(request, FindCoordinatorResponse, version).coordinators
            return [(each.error_code, each.node_id) for each in found]

        def call(operation, arguments=NO_ARGUMENTS, group="a:b"):
            request = wire.build_request(operation, group, [(key, arguments)])
            response = client.call(request, wire.response_class(operation), request.MAX_VERSION)
            return wire.parse_response(operation, group, response).get(key, "missing")

        invalid = (ErrorCode.INVALID_REQUEST, -1)
        assert find(5, coordinator_key(key)) == [invalid]
        assert find(6, "g", "g:id:0") == [invalid] * 2
        assert call(Operation.READ).code is ErrorCode.NOT_COORDINATOR
        assert STATE not in node.broker.metadata.topics
        assert find(6, coordinator_key(key)) == [(0, 1)]
        wait_for(
            "the coordinator", lambda: not isinstance(call(Operation.READ_SUMMARY), KafkaError)
        )
        assert call(Operation.INITIALIZE, ShareState(2, UNKNOWN, 5, UNKNOWN, ())) is None
        batches = (StateBatch(8, 9, ACKNOWLEDGED, 1),)
        assert call(Operation.WRITE, ShareState(2, 3, 6, 2, batches)) is None
        assert call(Operation.READ) == ShareState(2, UNKNOWN, 6, UNKNOWN, batches)
        assert call(Operation.READ_SUMMARY) == ShareState(2, 3, 6, 2, ())
        assert call(Operation.DELETE, group="") == "missing"
        assert call(Operation.DELETE) is None
        assert call(Operation.READ).code is ErrorCode.INVALID_REQUEST


def test_dump_log_decodes_the_state_topic(start, tmp_path, capsys):
    node = start()
    node.initialize(7)
    node.write(8, (9, 10, ACKNOWLEDGED, 1), completed=2)
    node.embedded.stop()
    (segment,) = (tmp_path / f"{STATE}-0").glob("*.log")
    assert execute(["dump-log", "--share-group-state-decoder", str(segment)]) == 0
    output = capsys.readouterr().out
    assert 'key: {"type":"0","data":{"groupId":"g","topicId":"' in output
    assert (
        '{"snapshotEpoch":0,"leaderEpoch":0,"startOffset":8,"deliveryCompleteCount":2,'
        '"stateBatches":[{"firstOffset":9,"lastOffset":10,"deliveryState":2,"deliveryCount":1}]}'
    ) in output
