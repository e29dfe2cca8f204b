"""The share coordinator's APIs and records, compared with those of Kafka 4.3."""

from pathlib import Path

import pytest

from kavka.broker.share.state import wire
from kavka.broker.share.state.coordinator import NO_ARGUMENTS, Operation
from kavka.broker.share.state.model import (
    SharePartitionKey,
    ShareState,
    StateBatch,
    coordinator_key,
    state_partition,
)
from kavka.broker.share.state.stored import ShareStateReplay
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages import k03_metadata as k03
from kavka.protocol.messages import k10_find_coordinator as k10
from kavka.storage.inspect.decoders import decode_share_state_record
from kavka.storage.inspect.dump import DumpOptions
from kavka.storage.inspect.dump_log import LogDumpOptions
from tests.support.broker_process import running_broker, wait_for
from tests.support.dump_tools import assert_kafka_says_the_same
from tests.support.kafka_node import KafkaNode
from tests.support.wire import WireClient

pytestmark = [pytest.mark.java, pytest.mark.long]

PARTITIONS = 7
SETTINGS = {
    "share.coordinator.state.topic.num.partitions": str(PARTITIONS),
    "share.coordinator.state.topic.replication.factor": "1",
    "share.coordinator.state.topic.min.isr": "1",
    "share.coordinator.snapshot.update.records.per.snapshot": "3",
}
INITIALIZE, READ, WRITE, DELETE, SUMMARY = Operation


def state(state_epoch=-1, leader_epoch=-1, start_offset=-1, completed=-1, *batches):
    batches = [StateBatch(*batch) for batch in batches]
    return ShareState(state_epoch, leader_epoch, start_offset, completed, batches)


SCRIPT = [
    *((operation, state(1, 1, 1)) for operation in (READ, WRITE, SUMMARY, DELETE)),
    (INITIALIZE, state(2)),
    (READ, state(leader_epoch=3)),
    (SUMMARY, NO_ARGUMENTS),
    (WRITE, state(2, 3, 0, 0, (0, 19, 0, 1))),
    (WRITE, state(2, 3, 2, 4, (5, 7, 2, 2), (8, 8, 4, 2))),
    (WRITE, state(2, 3, -1, 4, (10, 25, 0, 2))),
    (WRITE, state(2, 3, 3, 4, (9, 12, 0, 1))),
    (READ, state(leader_epoch=3)),
    (READ, state(leader_epoch=2)),
    (WRITE, state(2, 2, 9)),
    (WRITE, state(1, 3, 9)),
    (INITIALIZE, state(1, start_offset=9)),
    (SUMMARY, NO_ARGUMENTS),
    (DELETE, NO_ARGUMENTS),
    (READ, NO_ARGUMENTS),
    (INITIALIZE, state(1, start_offset=9)),
    (READ, state(leader_epoch=1)),
    *((WRITE, state(1, 1, 9 + n, n + 1, (20 + 2 * n, 20 + 2 * n, 2, 1))) for n in range(5)),
    (SUMMARY, NO_ARGUMENTS),
    (READ, NO_ARGUMENTS),
]


def run_script(port: int, copy: Path) -> tuple[list, SharePartitionKey]:
    """Return the outcomes of the script, and copy the key's state segment to ``copy``."""
    with WireClient(port) as client:
        client.create_topics("jobs")
        request = k03.MetadataRequest(topics=[k03.MetadataRequestTopic(name="jobs")])
        (topic,) = client.call(request, k03.MetadataResponse, 12).topics
        key = SharePartitionKey("a:group", topic.topic_id, 0)

        def find(text, version=6):
            request = k10.FindCoordinatorRequest(key_type=2, coordinator_keys=[text])
            return client.call(request, k10.FindCoordinatorResponse, version).coordinators[0]

        def call(operation, arguments, key=key):
            request = wire.build_request(operation, key.group_id, [(key, arguments)])
            response = client.call(request, wire.response_class(operation), request.MAX_VERSION)
            outcome = wire.parse_response(operation, key.group_id, response).get(key, "missing")
            return outcome.code.name if isinstance(outcome, KafkaError) else outcome

        invalid = [key._replace(partition=n) for n in (-1, 1)]
        invalid += [key._replace(topic_id=b"x" * 16), key._replace(group_id="")]
        wait_for("a coordinator", lambda: not find(coordinator_key(key)).error_code)
        for each in (key, *invalid):
            wait_for("loading", lambda k=each: "COORD" not in str(call(SUMMARY, NO_ARGUMENTS, k)))
        outcomes = [call(*step) for step in SCRIPT]
        outcomes += [call(each, state(1, 1, 1), bad) for bad in invalid for each in Operation]
        texts = ("g", "g:x:0", f" :{'A' * 22}:0", f"g:{'A' * 22}:x", f"g:{'A' * 22}:-1")
        outcomes += [find(text).error_code for text in texts]
        outcomes.append(find(coordinator_key(key), 5).error_code)
        index = state_partition(key, PARTITIONS)
        data = client.fetch("__share_group_state", 0, partition=index).responses[0].partitions[0]
    copy.mkdir()
    (copy / f"{0:020}.log").write_bytes(data.records)
    return outcomes, key


def test_responses_and_records_match_kafkas(tmp_path: Path) -> None:
    kafka = KafkaNode(tmp_path / "kafka", SETTINGS).start()
    try:
        expected, key = run_script(kafka.port, tmp_path / "kafka-log")
    finally:
        kafka.stop()
    with running_broker(tmp_path / "kavka", SETTINGS) as broker:
        outcomes, _ = run_script(broker.port, tmp_path / "kavka-log")
    assert outcomes == expected

    kafkas, ours = (tmp_path / name / f"{0:020}.log" for name in ("kafka-log", "kavka-log"))
    replay = ShareStateReplay()
    replay.feed(memoryview(kafkas.read_bytes()))
    replay.finish()
    stored = replay.states[key]
    assert [stored.state(), tuple(stored.batches)] == [
        expected[len(SCRIPT) - 2],
        expected[len(SCRIPT) - 1].batches,
    ]
    options = DumpOptions(LogDumpOptions(deep=True, data=True, decoder=decode_share_state_record))
    for path in (kafkas, ours):
        assert_kafka_says_the_same([path], "--share-group-state-decoder", options)
