"""librdkafka reaches the end offset of a quiet partition that has been compacted to its end."""

from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

from tests.support.broker_process import running_broker, wait_for
from tests.support.confluent import create

SETTINGS = {
    "log.cleanup.policy": "compact",
    "log.cleaner.max.compaction.lag.ms": "100",
    "log.cleaner.delete.retention.ms": "0",
    "log.cleaner.backoff.ms": "50",
    "transaction.state.log.num.partitions": "1",
}


def write_and_delete(bootstrap: str, ending: str) -> None:
    is_transactional = ending != "tombstone"
    settings = {"transactional.id": "writer"} if is_transactional else {}
    producer = Producer({"bootstrap.servers": bootstrap, **settings})
    if is_transactional:
        producer.init_transactions(30)
        producer.begin_transaction()
    producer.produce("users", b"secret", b"user")
    producer.produce("users", None, b"user")
    assert producer.flush(30) == 0
    if ending == "commit":
        producer.commit_transaction(30)
    elif ending == "abort":
        producer.abort_transaction(30)


@pytest.mark.parametrize(
    ("ending", "end", "values"),
    [
        ("tombstone", 2, [None]),
        pytest.param("commit", 3, [], marks=pytest.mark.long),
        pytest.param("abort", 3, [], marks=pytest.mark.long),
    ],
)
def test_the_position_reaches_the_end(
    tmp_path: Path, ending: str, end: int, values: list[None]
) -> None:
    checkpoint = tmp_path / "data/cleaner-offset-checkpoint"

    def is_clean() -> bool:
        return checkpoint.exists() and f"users 0 {end}" in checkpoint.read_text()

    with running_broker(tmp_path / "data", SETTINGS) as broker:
        create(broker, "users")
        write_and_delete(broker.bootstrap, ending)
        wait_for("the pass that sets the delete horizon", is_clean)
        broker.stop()
        checkpoint.unlink()  # a new replica has none either
        broker.start()
        wait_for("a pass after the horizon", is_clean)
        settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True}
        with closing(Consumer({"bootstrap.servers": broker.bootstrap, **settings})) as consumer:
            consumer.assign([TopicPartition("users", 0, OFFSET_BEGINNING)])
            read = []
            while (message := consumer.poll(30)).error() is None:
                read.append(message.value())
            assert message.error().code() == KafkaError._PARTITION_EOF
            assert consumer.position([TopicPartition("users", 0)])[0].offset == end
            assert read == values
