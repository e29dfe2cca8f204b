"""Helpers that run ``kavka copy``, and fill and read clusters with librdkafka."""

import asyncio
import json
import re
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

from kavka.cli.connection import ConnectionOptions
from kavka.client.consumer.fetcher import fetch
from kavka.client.copy.report import Report
from kavka.client.copy.restore import Choice, SnapshotSide
from kavka.protocol.records.batch import BatchHeader, iter_batches, read_header
from kavka.protocol.topics import TopicPartition as KavkaPartition
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.cli import HasAddress, kavka, run

Side = HasAddress | Path
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")


def line(source: Side, target: Side, *options: str) -> list[str]:
    one, other = (str(s) if isinstance(s, Path) else s.bootstrap for s in (source, target))
    return ["copy", "--from", one, "--to", other, *options]


def copy(source: Side, target: Side, *options: str) -> dict[str, Any]:
    """Run a copy that must succeed, and return its report."""
    done = run(*line(source, target, *options, "--json"))
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


def refusal(source: Side, target: Side, *options: str) -> str:
    """Run a copy that must fail, and return its messages."""
    done = run(*line(source, target, *options))
    assert done.returncode == 1, done.stdout + done.stderr
    return done.stderr


@contextmanager
def copying(source: Side, target: Side, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a copy in a process, which is killed when the block ends."""
    process = subprocess.Popen([sys.executable, "-m", "kavka", *line(source, target, *options)])
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def must(broker: HasAddress, command: str) -> str:
    done = kavka(broker, command)
    assert done.returncode == 0, done
    return done.stdout


def create(broker: HasAddress, topic: str, *configs: str, partitions: int = 1) -> None:
    options = "".join(f" --config {each}" for each in configs)
    must(broker, f"topics --create --topic {topic} --partitions {partitions}{options}")


def producer(broker: HasAddress, **settings: Any) -> Producer:
    named = {key.replace("_", "."): value for key, value in settings.items()}
    return Producer({"bootstrap.servers": broker.bootstrap, "log_level": 0, **named})


def send(client: Producer, topic: str, numbers: Iterable[int], **fields: Any) -> None:
    """Produce compressible records with ten different keys."""
    client.list_topics(topic, 60)
    time.sleep(0.002)  # with segment.ms=1, only a timestamp at least 2 ms later starts a segment
    errors = []
    for n in numbers:
        record = {"key": str(n % 10), "value": f"{n:0100}", "headers": {"n": str(n)}, **fields}
        client.produce(topic, **record, on_delivery=lambda error, _: errors.append(error))
    assert client.flush(120) == 0
    assert not any(errors)


def consumer(broker: HasAddress, group: str = "reader") -> closing[Consumer]:
    settings = {
        "bootstrap.servers": broker.bootstrap,
        "group.id": group,
        "enable.auto.commit": False,
        "enable.partition.eof": True,
        "auto.offset.reset": "earliest",
        "check.crcs": True,
        "fetch.wait.max.ms": 10,
        "log_level": 0,
    }
    return closing(Consumer(settings))


def drain(client: Consumer) -> list[tuple[Any, ...]]:
    """Return the records up to the end of the consumer's only partition."""
    records = []
    while (each := client.poll(120)).error() is None:
        records.append((each.offset(), each.timestamp(), each.key(), each.value(), each.headers()))
    assert each.error().code() == KafkaError._PARTITION_EOF
    return records


def read(broker: HasAddress, topic: str, partition: int = 0) -> list[tuple[Any, ...]]:
    with consumer(broker) as client:
        client.list_topics(topic, 60)
        client.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
        return drain(client)


def bounds(broker: HasAddress, topic: str, partition: int = 0) -> tuple[int, int]:
    """Return the start offset and the last stable offset, or zeros for an unknown topic."""
    with consumer(broker) as client:
        if client.list_topics(topic, 60).topics[topic].error:
            return 0, 0
        return client.get_watermark_offsets(TopicPartition(topic, partition), 60)


def await_end(broker: HasAddress, topic: str, offset: int) -> None:
    wait_for(f"offset {offset} of {topic}", lambda: bounds(broker, topic)[1] >= offset)


def commit(broker: HasAddress, group: str, topic: str, offset: int) -> None:
    with consumer(broker, group) as client:
        client.commit(offsets=[TopicPartition(topic, 0, offset, "note")], asynchronous=False)


def committed(broker: HasAddress, group: str, topic: str) -> tuple[int, str | None]:
    with consumer(broker, group) as client:
        [found] = client.committed([TopicPartition(topic, 0)], 60)
        return found.offset, found.metadata


def fill(broker: HasAddress, topic: str, *configs: str) -> None:
    create(broker, topic, *configs)
    send(producer(broker), topic, range(20))


def purge(broker: HasAddress, topic: str, offset: int) -> None:
    must(broker, f"records delete --topic {topic} --before-offset {offset} --execute")


def transact(
    writer: Producer, topic: str, count: int, *, aborts: bool = False, **fields: Any
) -> None:
    writer.begin_transaction()
    send(writer, topic, range(count), **fields)
    (writer.abort_transaction if aborts else writer.commit_transaction)(60)


def transactional(broker: HasAddress, name: str, **settings: Any) -> Producer:
    writer = producer(broker, transactional_id=name, **settings)
    writer.list_topics(timeout=60)
    writer.init_transactions(60)
    return writer


def send_after_gap(broker: HasAddress, topic: str) -> None:
    """Append three aborted records, an ordinary one and the abort marker."""
    writer, end = transactional(broker, topic), bounds(broker, topic)[1]
    writer.begin_transaction()
    send(writer, topic, range(3))
    send(producer(broker), topic, [1])
    writer.abort_transaction(60)
    await_end(broker, topic, end + 5)


def backup(action: str, directory: Path, *options: str, code: int = 0) -> Any:
    """Run ``kavka backup`` with and without ``--json``, and return its result."""
    done = run("backup", action, str(directory), *options, "--json")
    assert done.returncode == code, done.stdout + done.stderr
    assert run("backup", action, str(directory), *options).returncode == code
    return json.loads(done.stdout)


def restorable(
    directory: Path, choice: Choice, *, follows_notes: bool = True
) -> set[tuple[Any, ...]]:
    """Return the topic, offset, timestamp, key and value of all that a restore would write.

    That includes the other generations to which its report points.
    """

    async def collect(choice: Choice) -> Report:
        side, report = SnapshotSide(directory, choice), Report()
        for name, state in (await side.topics(lambda _: True)).items():
            [extent] = state.partitions
            offset = extent.start
            while offset < extent.stable:
                fetched = await side.read(KavkaPartition(name, 0), offset, extent.stable, 1 << 20)
                records = (each for batch in fetched.batches for each in batch.records()[0])
                found.update((name, r.offset, r.timestamp, r.key, r.value) for r in records)
                offset = fetched.next_offset
        side.annotate(report, lambda _: True)
        return report

    async def collect_all() -> None:
        report = await collect(choice)
        assert not any("pruned" in each for each in report.lost)
        notes = str(report.not_copied) if follows_notes else ""
        for number in set(re.findall(r"--snapshot (\d+)", notes)):
            await collect(Choice(snapshot=int(number)))

    found: set[tuple[Any, ...]] = set()
    asyncio.run(collect_all())
    return found


def finished_files(directory: Path) -> dict[Path, bytes]:
    return {each: each.read_bytes() for each in directory.glob("*/[!.]*")}


def headers(broker: BrokerProcess, topic: str) -> list[BatchHeader]:
    """Return the headers of the batches in one Fetch response from the start of partition 0."""
    start = {(tp := KavkaPartition(topic, 0)): bounds(broker, topic)[0]}
    options = ConnectionOptions(broker.bootstrap, None, {})
    data = options.run(lambda client: fetch(client, start, wait_ms=0))[tp].data
    return [read_header(data, pos) for pos, _, _ in iter_batches(data)]
