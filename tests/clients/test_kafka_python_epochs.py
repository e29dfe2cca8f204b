"""kafka-python is fenced where a new epoch would let it report an aborted transaction's commit."""

from contextlib import closing, suppress

import kafka
import pytest

from kavka.testing import Kavka


@pytest.mark.parametrize("api_version", [None, (2, 5)])  # 2.5 has version 3 of InitProducerId
def test_a_producer_that_has_skipped_a_sequence_is_fenced(api_version):
    with Kavka() as broker:
        broker.create_topic("t", config={"max.message.bytes": 1000})
        producer = kafka.KafkaProducer(
            bootstrap_servers=broker.bootstrap_servers,
            transactional_id="t",
            api_version=api_version,
        )

        def transact(value):
            producer.begin_transaction()
            producer.send("t", value, partition=0)
            producer.commit_transaction()

        with closing(producer):
            producer.init_transactions()
            transact(b"first")
            with suppress(kafka.errors.KafkaError):
                transact(b"too large" * 1000)
            producer.abort_transaction()
            fenced = r"ProducerFenced|BUMPING_PRODUCER_EPOCH"
            with pytest.raises(kafka.errors.KafkaError, match=fenced):
                transact(b"skips the refused sequence")
