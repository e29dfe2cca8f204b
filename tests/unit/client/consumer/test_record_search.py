"""Searches and consumers on logs with unordered timestamps and with transactions."""

import asyncio
import json
import random
from collections.abc import Callable
from contextlib import closing
from itertools import accumulate
from zlib import crc32

import msgspec
import pytest

from kavka.client.admin import offsets
from kavka.client.admin.groups import committed_offsets
from kavka.client.connection import ClusterClient
from kavka.client.consumer import batches, search
from kavka.client.consumer.filter_parser import parse
from kavka.client.consumer.search import Budget, Page, Query, ReadAhead, find_records
from kavka.client.partitioner import murmur2
from kavka.client.producer import Producer, ProducerRecord
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from kavka.protocol.topics import TopicPartition
from tests.support.admin import run_admin
from tests.support.broker_process import BrokerProcess
from tests.support.cli import kavka
from tests.support.record_samples import (
    START,
    finished_transaction,
    read,
    transaction,
    wait_for_marker,
    write,
)


def at(*times: int) -> list[ProducerRecord]:
    return [ProducerRecord(b'{"n": 1}', timestamp=START + each) for each in times]


def empty_page(broker: BrokerProcess, topic: str, **criteria: object) -> Page:
    page = run_admin(broker, lambda cluster: find_records(cluster, Query(topic=topic, **criteria)))
    assert not page.records
    return page


def test_a_time_search_finds_records_with_unordered_timestamps(
    broker: BrokerProcess, topic: str
) -> None:
    write(broker, topic, at(0, 5000, 1000, 9000, 2000, 3000))
    for newest_first in (False, True):
        found = read(
            broker, topic, since=START + 1000, until=START + 3000, newest_first=newest_first
        )
        assert [each.offset for each in found] == [2, 4, 5]


def test_paging_finds_late_records_once_however_far_they_are(
    broker: BrokerProcess, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "_MARGIN", 20)
    chance = random.Random(1)
    logs = [
        [n if chance.random() < 0.8 else chance.randrange(300) for n in range(300)] for _ in "ab"
    ]
    write(broker, topic, *(at(*times) for times in logs))

    async def check(cluster: ClusterClient) -> None:
        for newest_first, offset in ((False, None), (True, None), (False, 70), (True, 250)):
            criteria = {"since": START + 50, "until": START + 99, "newest_first": newest_first}
            query, found = Query(topic=topic, offset=offset, limit=17, **criteria), []
            while True:
                page = await find_records(cluster, query, Budget(records=1))
                found += [(each.partition, each.offset) for each in page.records]
                if page.cursor is None:
                    break
                assert page.cursor != query.cursor
                query = msgspec.structs.replace(query, cursor=page.cursor)
            assert sorted(found) == [
                (partition, index)
                for partition, times in enumerate(logs)
                for index, time in enumerate(times)
                if 50 <= time <= 99
                and (offset is None or (index <= offset if newest_first else index >= offset))
            ]

    run_admin(broker, check)


async def follow(cluster: ClusterClient, query: Query, budget: Budget) -> list[Page]:
    pages = [await find_records(cluster, query, budget)]
    while pages[-1].cursor is not None:
        query = msgspec.structs.replace(query, cursor=pages[-1].cursor)
        pages.append(await find_records(cluster, query, budget))
    return pages


async def append(cluster: ClusterClient, topic: str, logs: list[list[ProducerRecord]]) -> None:
    """Write a list of records to each partition, in batches of 70."""
    producer = Producer(cluster)
    for start in range(0, max(map(len, logs)), 70):
        parts = {TopicPartition(topic, n): log[start : start + 70] for n, log in enumerate(logs)}
        await producer.write({tp: part for tp, part in parts.items() if part})


@pytest.mark.parametrize("newest_first", [False, True])
def test_reading_ahead_changes_no_result(
    broker: BrokerProcess, topic: str, monkeypatch: pytest.MonkeyPatch, newest_first: bool
) -> None:
    monkeypatch.setattr(search, "_MARGIN", 20)
    monkeypatch.setattr(search, "_FIRST_BYTES", 2_000)
    write(broker, topic, [], [])
    chance = random.Random(1)
    values = b'{"n": 1}', b'{"n": 2}', b'{"n": 3}', b"unreadable"
    times = [n if chance.random() < 0.8 else chance.randrange(900) for n in range(900)]
    logs = [[ProducerRecord(chance.choice(values), timestamp=START + n) for n in times]] * 2
    criteria = {"since": START + 50, "until": START + 600, "where": parse("n = 1")}
    query = Query(topic=topic, newest_first=newest_first, limit=17, **criteria)

    def totals(pages: list[Page], budget: Budget) -> object:
        records = [each for page in pages for each in page.records]
        if budget != Budget():  # partitions are not merged across the end of a budget
            records.sort(key=lambda each: each.partition)
        return records, sum(p.passed for p in pages), sum(p.unreadable for p in pages)

    async def check(cluster: ClusterClient) -> None:
        await append(cluster, topic, logs)
        expected = await follow(cluster, query, Budget())
        for budget in (Budget(), Budget(records=1), Budget(seconds=0)):
            with closing(ReadAhead()) as read_ahead:
                kept = msgspec.structs.replace(query, read_ahead=read_ahead)
                pages = await follow(cluster, kept, budget)
            assert totals(pages, budget) == totals(expected, budget)

    run_admin(broker, check)


def test_a_fetch_that_fails_between_pages_is_repeated(
    broker: BrokerProcess, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(broker, topic, [])
    log = [ProducerRecord(b"<%d>%0200d" % (n, 0)) for n in range(3_000)]
    fetch = search.fetch_with_outcomes

    async def check(cluster: ClusterClient) -> None:
        page_has_ended = asyncio.Event()
        calls = []

        async def fail_second(cluster, positions, **options):
            calls.append(positions)
            if len(calls) != 2:
                return await fetch(cluster, positions, **options)
            await page_has_ended.wait()
            return dict.fromkeys(positions, KafkaError(ErrorCode.NETWORK_EXCEPTION, "lost"))

        await append(cluster, topic, [log])
        monkeypatch.setattr(search, "fetch_with_outcomes", fail_second)
        monkeypatch.setattr(batches, "_STEP_RECORDS", 1)
        monkeypatch.setattr(search, "_FIRST_BYTES", 100_000)
        with closing(ReadAhead()) as read_ahead:
            query = Query(topic=topic, contains=b"<100>", limit=1, read_ahead=read_ahead)
            first = await find_records(cluster, query)
            assert len(calls) == 2
            page_has_ended.set()
            query = msgspec.structs.replace(query, cursor=first.cursor)
            rest = await follow(cluster, query, Budget())
        assert sum(page.passed for page in [first, *rest]) == len(log)

    run_admin(broker, check)


def test_a_search_reads_each_record_once_and_reports_its_progress(
    broker: BrokerProcess, topic: str
) -> None:
    write(broker, topic, [], [], [])
    logs = [[ProducerRecord(b"<%d-%d>%0200d" % (p, n, 0)) for n in range(2_000)] for p in range(3)]

    async def check(cluster: ClusterClient) -> None:
        await append(cluster, topic, logs)
        for newest_first in (False, True):
            for budget in (Budget(scanned=900), Budget(seconds=0)):
                query = Query(topic=topic, contains=b"<1-1234>", newest_first=newest_first)
                pages = await follow(cluster, query, budget)
                assert [each.offset for page in pages for each in page.records] == [1234]
                assert len(pages) > 2 and sum(page.searched for page in pages) == 6_000
                assert 200 < sum(page.searched_bytes for page in pages) / 6_000 < 230
                done = list(accumulate(page.searched for page in pages))
                assert [page.offsets_done for page in pages] == done
                assert {page.offsets_total for page in pages} == {6_000}
        released = await find_records(cluster, Query(topic=topic, cursor="0:1999,2:1998:late"))
        assert [(r.partition, r.offset) for r in released.records] == [
            (0, 1999),
            (2, 1998),
            (2, 1999),
        ]

    run_admin(broker, check)


@pytest.mark.parametrize("hash_of", [lambda key: murmur2(key) & 0x7FFFFFFF, crc32, None])
def test_a_search_for_a_key_is_in_time_order_whichever_partitioners_wrote_it(
    broker: BrokerProcess, topic: str, hash_of: Callable[[bytes], int] | None
) -> None:
    logs: list[list[ProducerRecord]] = [[], [], [], []]
    write(broker, topic, *logs)
    for n in range(2_000):
        key = b"k%d" % n
        home = (n if hash_of is None else hash_of(key)) % 4
        logs[home].append(ProducerRecord(b"v", key, timestamp=START + n))
    stray = (home + 1) % 4
    logs[stray].append(ProducerRecord(b"stray", key, timestamp=START))

    async def check(cluster: ClusterClient) -> None:
        await append(cluster, topic, logs)
        query = Query(topic=topic, key=key, limit=1)
        pages = await follow(cluster, query, Budget())
        found = [each.partition for page in pages for each in page.records]
        assert found == [stray, home]
        logs[stray].pop()
        logs[stray].insert(0, ProducerRecord(b"corrected", key, timestamp=START + 5_000))
        await append(cluster, topic, logs)
        newest = await find_records(cluster, msgspec.structs.replace(query, newest_first=True))
        assert [each.value for each in newest.records] == [b"corrected"]

    run_admin(broker, check)


def test_an_empty_result_claims_only_what_the_log_confirms(
    broker: BrokerProcess, topic: str
) -> None:
    write(broker, topic, at(5000, 1000, 9000, 2000), [])

    def why(**criteria: object) -> str | None:
        return empty_page(broker, topic, **criteria).why

    gap = empty_page(broker, topic, since=START + 6000, until=START + 7000)
    assert (gap.why, gap.span.oldest, gap.span.newest) == ("no-match", START + 1000, START + 9000)
    assert why(until=START + 1500, contains=b"other") == "no-match"
    assert why(since=START + 9001) == "later"
    assert why(until=START) == "earlier"  # nothing has been deleted
    assert why(partitions=[1]) == "empty"
    assert why(where=parse("m = 1 or n = 2")) == "no-field"
    assert 'read as: n = "1 or 2"' in empty_page(broker, topic, where=parse("n=1 or 2")).explanation
    assert "offsets 0 to 3" in empty_page(broker, topic, offset=2**63 - 1).explanation
    run_admin(
        broker, lambda cluster: offsets.delete_records(cluster, {TopicPartition(topic, 0): 2})
    )
    assert why(until=START + 1500) == "aged"
    assert why(offset=1, newest_first=True) == "out-of-range"
    assert kavka(broker, "records find", "--topic", topic, "--offset", str(2**63)).returncode == 2


def test_records_carry_the_outcome_of_their_transaction(broker: BrokerProcess, topic: str) -> None:
    write(broker, topic, [])
    with transaction(broker, topic, b"slow", commit=True):
        assert empty_page(broker, topic, committed=True).why == "uncommitted"
        finished_transaction(broker, topic, b"good", commit=True)
        finished_transaction(broker, topic, b"bad", commit=False)
        assert [each.transaction for each in read(broker, topic)] == [
            "open",
            "committed",
            "aborted",
        ]
        lines = kavka(broker, "records find", "--topic", topic).stdout.splitlines()
        ends = [line.rpartition("\t")[2] for line in lines]
        assert ends == ["[open transaction]", "good", "[aborted]"]
    wait_for_marker(broker, topic)
    options = ("--topic", topic, "--from-beginning", "--max-messages", "3", "--json")
    printed = map(json.loads, kavka(broker, "consume", *options).stdout.splitlines())
    assert [each["transaction"] for each in printed] == ["committed", "committed", "aborted"]
    assert [each.value for each in read(broker, topic, committed=True)] == [b"slow", b"good"]


@pytest.mark.long
def test_a_marker_is_looked_for_beyond_the_fetched_records(
    broker: BrokerProcess, topic: str
) -> None:
    write(broker, topic, [])
    large = [bytes([n]) * 900_000 for n in range(8)]
    with transaction(broker, topic, *large):
        with transaction(broker, topic, b"second", *large):
            pass
        wait_for_marker(broker, topic)
        outcomes = [each.transaction for each in read(broker, topic)]
    assert outcomes[:8] == ["open"] * 8
    assert (outcomes[8], outcomes[-3:]) == ("unknown", ["aborted"] * 3)


def test_a_group_has_no_lag_after_markers_and_aborted_records(
    broker: BrokerProcess, topic: str
) -> None:
    write(broker, topic, at(0, 1))
    finished_transaction(broker, topic, b"good", commit=True)

    def consume(*options: str) -> tuple[int, int]:
        done = kavka(
            broker, "consume", "--topic", topic, "--group", topic, "--from-beginning", *options
        )
        found = run_admin(broker, lambda cluster: committed_offsets(cluster, [topic]))[topic]
        return len(done.stdout.splitlines()), found[TopicPartition(topic, 0)].offset

    assert consume("--max-messages", "1") == (1, 1)
    assert consume("--max-messages", "2") == (2, 4)
    finished_transaction(broker, topic, b"bad", commit=False)
    assert consume("--isolation-level", "read_committed", "--timeout-ms", "1000") == (0, 6)


def test_commands_use_deserializers(broker: BrokerProcess, topic: str) -> None:
    write(broker, topic, [ProducerRecord(each, each) for each in (b"\0\0\0*", b"ab", b"\0\0\0\7")])
    find = ("records find", "--topic", topic, "--key-deserializer", "int")
    assert kavka(broker, *find, "--key", "42").stdout.split("\t")[2] == "42"
    [found] = json.loads(kavka(broker, *find, "--where", "$key < 10", "--json").stdout)
    assert (found["key"], found["decoded_key"]) == ("AAAABw==", {"format": "int", "text": "7"})
    consume = ("consume", "--topic", topic, "--from-beginning", "--max-messages", "2")
    lenient = kavka(broker, *consume, "--value-deserializer", "int")
    assert lenient.stdout == "42\n6162\n" and "offset 1, value: Cannot" in lenient.stderr
    java = ("--property", "value.deserializer=IntegerDeserializer")
    stopped = kavka(broker, *consume, *java)
    assert (stopped.stdout, stopped.returncode) == ("42\n", 1)
    assert kavka(broker, *consume, *java, "--skip-message-on-error").stdout == "42\n7\n"


def test_full_pages_count_each_record_once(broker: BrokerProcess, topic: str) -> None:
    write(broker, topic, [], [], [])
    log = [ProducerRecord(b"miss" if n % 3 else b"hit", timestamp=START + n) for n in range(200)]

    async def check(cluster: ClusterClient) -> None:
        await append(cluster, topic, [log] * 3)
        size = (await find_records(cluster, Query(topic=topic, limit=1000))).searched_bytes
        for newest_first in (False, True):
            query = Query(topic=topic, contains=b"hit", newest_first=newest_first, limit=40)
            pages = await follow(cluster, query, Budget())
            assert sum(page.passed for page in pages) == 600
            assert sum(page.passed_bytes for page in pages) == size

    run_admin(broker, check)


def test_the_offsets_that_compaction_removed_are_not_counted() -> None:
    data = build_batch([Record(offset, START, b"k", b"v") for offset in (0, 4, 9)], base_offset=0)
    rest = batches.Batch(data, 0, len(data), 2, start=3, stop=10, base=0, end=10)
    assert asyncio.run(batches.count_records(TopicPartition("t", 0), rest)) == 2
