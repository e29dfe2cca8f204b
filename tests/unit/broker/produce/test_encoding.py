"""The encoder for successful Produce responses matches the generated codec in every version."""

from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.broker.produce.encoding import encode_success
from kavka.broker.produce.write import NO_RECORDS, Write
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceResponse,
    TopicProduceData,
    TopicProduceResponse,
)
from kavka.storage.log.append import AppendInfo
from tests.support.scale import scaled

int64 = st.integers(-1, 2**63 - 1)
results = st.tuples(st.integers(-(2**31), 2**31 - 1), int64, int64, int64)
names = st.sampled_from(["a", "b" * 249, "тема"])


def written(index: int, base_offset: int, append_time: int, log_start_offset: int) -> Write:
    write = Write("", index, NO_RECORDS)
    write.info = AppendInfo(base_offset, base_offset, append_time, log_start_offset, 0)
    return write


@settings(max_examples=scaled(40), deadline=None, derandomize=True)
@given(st.lists(st.tuples(names, st.lists(results, max_size=3), st.sampled_from([1, 50]))))
def test_every_version_equals_the_schema(drawn) -> None:
    topics, writes = [], []
    for name, partitions, repeats in drawn[:3]:
        writes.append([written(*each) for each in partitions] * repeats)
        data = [PartitionProduceData() for _ in writes[-1]]
        topic_id = name.encode()[:16].ljust(16)
        topics.append(TopicProduceData(name=name, topic_id=topic_id, partition_data=data))
    for version in range(5, ProduceResponse.MAX_VERSION + 1):
        responses = [
            TopicProduceResponse(
                name=topic.name,
                topic_id=topic.topic_id,
                partition_responses=[write.result(version) for write in own],
            )
            for topic, own in zip(topics, writes, strict=True)
        ]
        encoded = encode_success(version, topics, [write for own in writes for write in own])
        assert encoded == codec.encode(ProduceResponse(responses=responses), version)


def test_errors_and_old_versions_are_left_to_the_codec() -> None:
    topics = [TopicProduceData(name="t", partition_data=[PartitionProduceData()] * 2)]
    good, timed_out = written(0, 0, -1, 0), written(1, 0, -1, 0)
    timed_out.error = KafkaError(ErrorCode.REQUEST_TIMED_OUT)
    assert encode_success(9, topics, [good, timed_out]) is None
    assert encode_success(9, topics, [good, Write("t", 1, NO_RECORDS)]) is None
    assert encode_success(4, topics, [good, good]) is None
