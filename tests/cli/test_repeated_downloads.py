"""Commands that read a whole topic download each record about once."""

from contextlib import closing
from functools import partial

import pytest

from kavka.client.consumer import search
from kavka.client.consumer.tail import Subscription, TailReader
from kavka.client.producer import Producer, ProducerRecord
from kavka.protocol.topics import TopicPartition
from tests.support.admin import run_admin
from tests.support.cli import kavka, run
from tests.support.round_trips import count_round_trips
from tests.support.scale import others_long

RECORD = ProducerRecord(b"v" * 9_990, key=b"k")


def fill(broker, topic, partitions, batches, records):
    """Write batches of 10 kB records to each partition, and return their total size."""

    async def write(cluster):
        producer = Producer(cluster)
        tps = [TopicPartition(topic, each) for each in range(partitions)]
        for _ in range(batches):
            await producer.write(dict.fromkeys(tps, [RECORD] * records))

    kavka(broker, f"topics create {topic} -p {partitions}").check_returncode()
    run_admin(broker, write)
    return partitions * batches * records * 10_000


@pytest.mark.parametrize("order", ["", "--newest"])
@pytest.mark.parametrize(
    ("shape", "seconds"),
    others_long(((6, 25, 6), 0), ((6, 25, 6), 600), ((2, 8, 60), 600)),
    ids=["many pages, as on a narrow link", "one page", "large batches"],
)
def test_a_search_downloads_records_once(broker, topic, monkeypatch, shape, seconds, order):
    size = fill(broker, topic, *shape)
    monkeypatch.setattr(search, "Budget", partial(search.Budget, seconds=seconds))
    with count_round_trips() as traffic:
        done = kavka(broker, f"records find {topic} --key absent {order}")
    assert f"({size // 10_000} searched)" in done.stderr
    assert traffic.bytes_received < 1.15 * size, traffic


def test_large_batches_are_consumed_and_copied_once(broker, topic, tmp_path):
    size = fill(broker, topic, 1, 16, 60)
    with count_round_trips() as traffic:
        done = kavka(broker, f"consume {topic} --from-beginning -n 960")
    assert len(done.stdout.splitlines()) == 960
    assert traffic.bytes_received < 1.15 * size, traffic
    with count_round_trips() as traffic:
        done = run("copy", "--from", broker.bootstrap, "--to", str(tmp_path / "b"), "-t", topic)
    assert done.returncode == 0, done.stderr
    assert size < traffic.bytes_received < 1.15 * size, traffic


def test_a_reader_at_the_end_leaves_room_for_larger_batches(broker, topic):
    fill(broker, topic, 3, 0, 0)
    tps = [TopicPartition(topic, each) for each in range(3)]

    async def check(cluster):
        producer = Producer(cluster)
        reader = TailReader(cluster, Subscription(topic), reset="earliest", partition_bytes=100_000)
        with closing(reader):
            for records in (6, 9):
                await producer.write(dict.fromkeys(tps, [RECORD] * records))
                assert set(await reader.poll()) == set(tps)

    run_admin(broker, check)
