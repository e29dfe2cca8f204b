"""Kafka Streams counts words exactly once, even when the application and the broker are killed."""

import random
from pathlib import Path

import pytest

from tests.support.broker_process import running_broker, wait_for
from tests.support.confluent import create
from tests.support.streams import (
    INPUT,
    OUTPUT,
    Counts,
    WordProducer,
    assert_exact_counts,
    counting,
)

pytestmark = pytest.mark.java

# A killed application leaves an open transaction and a group member behind. Both remain until they
# time out, so the timeouts are short.
BROKER = {
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "200",
    "group.initial.rebalance.delay.ms": "0",
}


def test_word_count_is_exact_when_the_application_and_broker_are_killed(tmp_path: Path) -> None:
    with running_broker(tmp_path / "data", BROKER) as broker:
        create(broker, INPUT, partitions=2)
        create(broker, OUTPUT, partitions=2)
        counts, producer = Counts(broker, 2), WordProducer(broker, random.Random(9))
        with counting(broker, tmp_path) as words:
            producer.send(100)
            wait_for("the first counts", lambda: counts.reached(50), 60)
            producer.send(100)
            words.kill()
            words.start()
            wait_for("all counts so far", lambda: counts.reached(800), 60)
            producer.send(100)
            broker.kill()
            broker.start()
            producer.send(50)
            wait_for("all counts", lambda: counts.reached(producer.sent.total()), 60)
            words.stop()
        assert_exact_counts(counts, producer.sent)
