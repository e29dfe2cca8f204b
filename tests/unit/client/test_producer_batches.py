"""The producer's own batch encoder must write what the general one writes."""

import random

from kavka.client.producer import ProducerRecord, encode_batch
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import INT64_MAX, INT64_MIN, Record


def test_batches_equal_those_of_the_general_encoder() -> None:
    chance = random.Random(1)
    data = [None, b"", b"a", bytes(63), bytes(64), bytes(9_000)]
    times = [None, None, -1, -5, 0, 999, 1_001, INT64_MIN, INT64_MAX]
    for _ in range(200):
        messages = [
            ProducerRecord(
                value=chance.choice(data),
                key=chance.choice(data),
                headers=chance.choice([(), (), (("h", None), ("\udcff", b"1"))]),
                timestamp=chance.choice(times),
            )
            for _ in range(chance.choice([1, 2, 70]))
        ]
        records = [
            Record(offset, 1_000 if time is None else time, key, value, headers)
            for offset, (value, key, headers, time) in enumerate(messages)
        ]
        options = {"codec": chance.choice([0, 3]), "producer_id": 7, "base_sequence": 9}
        expected = build_batch(records, base_offset=0, **options)
        assert encode_batch(messages, now=1_000, **options) == expected
