"""Producing, searching and fetching records with the management client, on a real broker."""

import time

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from kavka.client import partitioner
from kavka.client import producer as producing
from kavka.client.admin import offsets, topics
from kavka.client.connection import ClusterClient
from kavka.client.consumer.batches import Fetched
from kavka.client.consumer.fetcher import fetch
from kavka.client.consumer.search import Budget, Page, Query, find_records, get_record
from kavka.client.producer import ProducerRecord
from kavka.protocol import topics as names
from kavka.protocol.errors import ErrorCode, KafkaError
from tests.support.admin import produce_numbers, run_admin
from tests.support.broker_process import BrokerProcess

START = 1_600_000_000_000


async def write(cluster: ClusterClient, topic: str, count: int, partitions: int = 1) -> None:
    """Create a topic and write records one second apart, round-robin over its partitions."""
    await topics.create_topics(cluster, [topics.NewTopic(topic, partitions)])
    producer = producing.Producer(cluster, codec=4)
    for index in range(partitions):
        messages = [
            ProducerRecord(b"v%d" % n, b"k%d" % (n % 10), (("n", b"%d" % n),), START + n * 1000)
            for n in range(index, count, partitions)
        ]
        written = await producer.write({names.TopicPartition(topic, index): messages})
        assert list(written.values()) == [0]


async def all_pages(
    cluster: ClusterClient, query: Query, budget: Budget | None = None
) -> list[Page]:
    pages = [await find_records(cluster, query, budget)]
    while pages[-1].cursor is not None:
        assert len(pages) < 100
        query = Query(
            topic=query.topic,
            newest_first=query.newest_first,
            limit=query.limit,
            contains=query.contains,
            cursor=pages[-1].cursor,
        )
        pages.append(await find_records(cluster, query, budget))
    return pages


@pytest.mark.parametrize("newest_first", [False, True])
def test_paging_returns_every_record_once_in_timestamp_order(
    broker: BrokerProcess, topic: str, newest_first: bool
) -> None:
    async def work(cluster: ClusterClient) -> None:
        await write(cluster, topic, 700, partitions=3)
        query = Query(topic=topic, newest_first=newest_first, limit=64)
        pages = await all_pages(cluster, query)
        assert {len(page.records) for page in pages[:-1]} == {64}
        found = [record.timestamp for page in pages for record in page.records]
        expected = [START + n * 1000 for n in range(700)]
        assert found == (expected[::-1] if newest_first else expected)

    run_admin(broker, work)


@pytest.mark.parametrize("newest_first", [False, True])
def test_a_search_stops_at_its_budget_and_resumes_from_the_cursor(
    broker: BrokerProcess, topic: str, newest_first: bool
) -> None:
    async def work(cluster: ClusterClient) -> None:
        producer = producing.Producer(cluster)
        await topics.create_topics(cluster, [topics.NewTopic(topic, 1)])
        tp = names.TopicPartition(topic, 0)
        for begin in range(0, 3000, 100):  # a fetch reads at least one whole batch
            await producer.write(
                {tp: [ProducerRecord(b"<%d>" % n) for n in range(begin, begin + 100)]}
            )
        query = Query(topic=topic, newest_first=newest_first, contains=b"<1234>")
        pages = await all_pages(cluster, query, Budget(records=500))
        found = [record.offset for page in pages for record in page.records]
        assert found == [1234]

    run_admin(broker, work)


@pytest.mark.parametrize("newest_first", [False, True])
def test_paging_handles_batches_larger_than_the_page(
    broker: BrokerProcess, topic: str, newest_first: bool
) -> None:
    async def work(cluster: ClusterClient) -> None:
        await topics.create_topics(cluster, [topics.NewTopic(topic, 3)])
        producer = producing.Producer(cluster)
        for begin in (0, 100):
            batch = [ProducerRecord(b"%01000d" % n) for n in range(begin, begin + 100)]
            places = [names.TopicPartition(topic, index) for index in range(3)]
            await producer.write(dict.fromkeys(places, batch))
        pages = await all_pages(cluster, Query(topic=topic, newest_first=newest_first, limit=90))
        found = {(r.partition, r.offset) for page in pages for r in page.records}
        assert len(found) == sum(len(page.records) for page in pages) == 600

    run_admin(broker, work)


def test_records_are_found_by_key_time_and_offset(broker: BrokerProcess, topic: str) -> None:
    async def work(cluster: ClusterClient) -> None:
        await write(cluster, topic, 100)

        async def found(**query: object) -> list[int]:
            return [
                r.offset for r in (await find_records(cluster, Query(topic=topic, **query))).records
            ]

        assert await found(key=b"k7") == list(range(7, 100, 10))
        assert await found(since=START + 3000, until=START + 5000) == [3, 4, 5]
        assert await found(contains=b"v42") == [42]
        assert await found(offset=97) == [97, 98, 99]
        assert await found(offset=2, newest_first=True) == [2, 1, 0]
        one = await get_record(cluster, topic, 0, 42)
        assert (one.key, one.value, one.headers) == (b"k2", b"v42", [("n", b"42")])
        with pytest.raises(KafkaError) as missing:
            await get_record(cluster, topic, 0, 100_000)
        assert missing.value.code == ErrorCode.OFFSET_OUT_OF_RANGE
        with pytest.raises(KafkaError, match=r"no partition 5 \(partition count: 1"):
            await found(partitions=[5])

    run_admin(broker, work)


def test_an_empty_result_reports_its_reason(broker: BrokerProcess, topic: str) -> None:
    now = time.time_ns() // 1_000_000

    async def work(cluster: ClusterClient) -> None:
        async def why(name: str, **query: object) -> str | None:
            page = await find_records(cluster, Query(topic=name, **query))
            assert not page.records
            return page.why

        any_time = {"message.timestamp.after.max.ms": str(2**62)}
        await topics.create_topics(cluster, [topics.NewTopic(topic, 2, configs=any_time)])
        assert await why(topic) == "empty"
        tp = names.TopicPartition(topic, 0)
        for timestamp, expected in ((-1, "no-times"), (START, "later"), (now + 10**8, "future")):
            message = ProducerRecord(b"x", timestamp=timestamp)
            written = await producing.Producer(cluster).write({tp: [message]})
            assert not isinstance(written[tp], KafkaError)
            assert await why(topic, since=now - 1000, until=now) == expected
            assert await why(topic, contains=b"y") == "no-match"
            end = (await offsets.end_offsets(cluster, [tp]))[tp]
            assert isinstance(end, offsets.Offset)
            await offsets.delete_records(cluster, {tp: end.offset})
            assert await why(topic) == "deleted"
        await producing.Producer(cluster).write({tp: [ProducerRecord(b"x", timestamp=START)]})
        assert await why(topic, until=START - 1) == "aged"

    run_admin(broker, work)


def test_a_read_committed_fetch_skips_aborted_transactions(
    broker: BrokerProcess, topic: str
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    produce_numbers(broker, topic, 2)
    for commit in (False, True, False):
        producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": topic})
        producer.init_transactions()
        producer.begin_transaction()
        producer.produce(topic, f"commit={commit}", partition=0)
        producer.flush()
        producer.commit_transaction() if commit else producer.abort_transaction()
    tp = names.TopicPartition(topic, 0)

    async def values(cluster: ClusterClient, committed: bool) -> list[bytes | None]:
        found = (await fetch(cluster, {tp: 0}, committed=committed))[tp]
        assert isinstance(found, Fetched) and found.next_offset == 8
        return [record.value for batch in found.batches for record in batch.records()[0]]

    assert run_admin(broker, lambda cluster: values(cluster, True)) == [b"0", b"1", b"commit=True"]
    assert len(run_admin(broker, lambda cluster: values(cluster, False))) == 5


def test_librdkafka_reads_produced_records_with_every_codec(
    broker: BrokerProcess, topic: str
) -> None:
    headers = (("a", b"\0\xff"), ("b", None))
    for codec in range(5):
        message = ProducerRecord(b"v%d" % codec, b"k", headers)
        position = run_admin(
            broker,
            lambda cluster, m=message, c=codec: producing.produce_one(cluster, topic, m, codec=c),
        )
        assert position[1] == codec
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": topic})
    consumer.assign([TopicPartition(topic, position[0], 0)])
    read = consumer.consume(5, timeout=30)
    consumer.close()
    assert [each.value() for each in read] == [b"v%d" % codec for codec in range(5)]
    assert read[4].headers() == [("a", b"\0\xff"), ("b", None)]


def test_the_key_hash_matches_the_java_partitioner() -> None:
    # Expected values from the tests of Kafka's Java client.
    assert partitioner.murmur2(b"21") == -973932308 & 0xFFFFFFFF
    assert partitioner.murmur2(b"foobar") == -790332482 & 0xFFFFFFFF
    assert partitioner.murmur2(b"a-little-bit-long-string") == -985981536 & 0xFFFFFFFF
    assert partitioner.murmur2(b"abc") == 479470107
