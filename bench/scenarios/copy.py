"""Copy: ``kavka copy`` and MirrorMaker move 1 GB from Apache Kafka to Kavka.

The topic has 12 partitions and uncompressed 16 KB batches of 1 KB records. Throughput counts from
the first record on the target to the last, which leaves out MirrorMaker's startup. MirrorMaker has
two tasks and 256 KB producer batches. The targets are at least its throughput, and under 150 MB of
memory. ``--scale 10`` copies 10 GB, and needs 20 GB of disk.
"""

import asyncio
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from bench.brokers import KAFKA_JVM, Broker, Kafka, Kavka, running
from bench.measure import cpu_seconds
from bench.run import Run
from bench.wire import Client, batch_of, dated, produce_frame
from kavka.client.admin.offsets import Offset, end_offsets
from kavka.client.settings import open_cluster, parse_settings
from kavka.protocol.records.batch import read_header
from kavka.protocol.topics import TopicPartition

BYTES: Final = 1_000_000_000
PARTITIONS: Final = 12
TOPIC: Final = "orders"
STALL_SECONDS: Final = 300

_MIRROR: Final = f"""
clusters=old,new
old->new.enabled=true
old->new.topics={TOPIC}
replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
old.consumer.isolation.level=read_committed
new.producer.batch.size=262144
tasks.max=2
emit.heartbeats.enabled=false
emit.checkpoints.enabled=false
replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
config.storage.replication.factor=1
offset-syncs.topic.replication.factor=1
"""


def run(run: Run) -> None:
    has_java = Kafka in run.contenders
    tools = {"kavka": _kavka_copy} | ({"MirrorMaker": _mirror_maker} if has_java else {})
    batch = dated(batch_of(16 << 10), time.time_ns() // 1_000_000)
    count = max(int(BYTES * run.options.scale / len(batch)), 1)
    megabytes, records = count * len(batch) / 1e6, count * read_header(batch).records_count
    with running(Kafka if has_java else Kavka) as source:
        run.results.note(f"{megabytes:,.0f} MB from {source.name}. CPU and memory are the tool's.")
        with Client(source.bootstrap) as client:
            client.create_topic(TOPIC, PARTITIONS)
            frames = [produce_frame(TOPIC, each, batch) for each in range(PARTITIONS)]
            client.pump((frames[n % PARTITIONS] for n in range(count)), 16, TOPIC)
        for name, command in [*tools.items()] * run.rounds:
            with (
                running(Kavka, {"management.listener": ""}) as target,
                subprocess.Popen(command(source, target), stdout=subprocess.DEVNULL) as tool,
            ):
                try:
                    first, last = asyncio.run(_watch(target, records, tool))
                    cpu, memory = cpu_seconds(tool.pid), _peak_mb(tool.pid)
                finally:
                    tool.kill()
            print(f"  {name}: {last:.1f} s", flush=True)
            run.results.add("throughput, MB/s", name, megabytes / (last - first))
            run.results.add("elapsed with startup, s", name, last)
            run.results.add("CPU, s", name, cpu)
            run.results.add("peak memory, MB", name, memory)
            run.save()


def _kavka_copy(source: Broker, target: Broker) -> list[str]:
    sides = "--from", source.bootstrap, "--to", target.bootstrap
    return [sys.executable, "-m", "kavka", "copy", *sides, "--topic", TOPIC, "--follow", "--json"]


def _mirror_maker(source: Broker, target: Broker) -> list[str]:
    from tests import java

    file = target.directory / "mirror.properties"
    file.write_text(
        f"old.bootstrap.servers={source.bootstrap}\n"
        f"new.bootstrap.servers={target.bootstrap}{_MIRROR}"
    )
    main = "org.apache.kafka.connect.mirror.MirrorMaker"
    return ["java", *KAFKA_JVM, "-cp", java.class_path("mirror-4.3"), main, str(file)]


async def _watch(
    target: Broker, records: int, tool: subprocess.Popen[bytes]
) -> tuple[float, float]:
    """Return the seconds until the target was last seen empty, and until it had all records."""
    tps = [TopicPartition(TOPIC, each) for each in range(PARTITIONS)]
    began = empty_at = grown_at = time.monotonic()
    copied = 0
    async with open_cluster(parse_settings({}, target.bootstrap)) as cluster:
        while copied < records:
            assert tool.poll() is None and time.monotonic() - grown_at < STALL_SECONDS
            if not copied:
                empty_at = time.monotonic()
            await asyncio.sleep(0.05)
            ends = (await end_offsets(cluster, tps)).values()
            if (total := sum(each.offset for each in ends if isinstance(each, Offset))) > copied:
                copied, grown_at = total, time.monotonic()
    return empty_at - began, grown_at - began


def _peak_mb(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024
