"""An aged broker on a slow disk: a burst of rolls, a cold start, and deletion on a small volume.

Each measurement gets a new broker on a new emulated cloud volume (``slow_volume.py``). Records with
old timestamps age the broker. Kafka rolls none of its segments for them, and has no ``time_base``.
"""

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from bench import slow_volume
from bench.brokers import Broker, BrokerFactory, Kafka, running
from bench.clusters import NO_CONSOLE, Cluster
from bench.run import Run
from bench.slow_volume import SlowVolume
from bench.wire import PRODUCE_VERSION, Client, batch_of, dated, produce_many_frame
from kavka.protocol.messages.k00_produce import ProduceResponse

ROWS: Final = ("rolls", "synced-rolls", "cold-start", "time-base")
TOPIC: Final = "aged"
PARTITIONS: Final = 900
SYNCED: Final = {"flush.messages": "1"}
LIMIT: Final = 200  # seconds for any one step

_GIB: Final = 1 << 30
_PAUSE_HOURS: Final = 12  # more than a tenth of the default retention
_AGE_HOURS: Final = 70
_BURST_SECONDS: Final = 2.0  # for which the bystander goes on after the job has ended
_WARM_UP_TRANSACTIONS: Final = 20
_TRIMMED_PARTITIONS: Final = 300
_TRIMMED_WRITES: Final = 15_000  # of 100 kB; the last third arrive at a full volume
_WRITES_PER_SECOND: Final = 200


def run(run: Run) -> None:
    if not slow_volume.is_available():
        run.results.note(f"Not measured: the volume needs {slow_volume.NEEDS}.")
        return
    measures = {
        "rolls": partial(_rolls, kind="asynchronous", config={}),
        "synced-rolls": partial(_rolls, kind="synced", config=SYNCED),
        "cold-start": _starts,
        "time-base": _time_base,
    }
    for row in run.options.rows or ROWS:
        if row not in measures:
            continue
        for make in run.alternating():
            for label, value in measures[row](make, min(run.options.scale, 1)).items():
                run.results.add(label, make.name, value)
                print(f"  {make.name}, {label}: {value:.2f}", flush=True)
        run.save()


@contextlib.contextmanager
def _on_slow_volume(
    make: BrokerFactory, size: int, settings: Mapping[str, str] | None = None
) -> Iterator[tuple[Broker, SlowVolume]]:
    with slow_volume.slow_volume(size) as volume:
        place = {"log.dirs": str(volume.path / "data")}
        with running(make, {**place, **NO_CONSOLE, **(settings or {})}) as broker:
            yield broker, volume


def _write_everywhere(broker: Broker, count: int, size: int, hours_ago: float = 0) -> None:
    """Write a batch to each partition in one request, and wait until all of them have taken one."""
    batch = dated(batch_of(size, size), int((time.time() - hours_ago * 3600) * 1000))
    left, end = list(range(count)), time.monotonic() + LIMIT
    with Client(broker.bootstrap, timeout=LIMIT) as client:
        while time.monotonic() < end:
            client.socket.sendall(produce_many_frame(TOPIC, left, batch, acks=-1))
            (topic,) = client.receive(ProduceResponse, PRODUCE_VERSION).responses
            left = [each.index for each in topic.partition_responses if each.error_code]
            if not left:
                return
            time.sleep(0.05)  # polls until the broker leads them
    raise TimeoutError


def _seconds(step: Callable[[], object]) -> float:
    began = time.monotonic()
    step()
    return time.monotonic() - began


class _Bystander:
    """Another application, which has a synced topic and an asynchronous one."""

    def __init__(self, broker: Broker) -> None:
        Cluster([broker]).create("ledger", 1, SYNCED)
        Cluster([broker]).create("input", 100)
        client = {"bootstrap.servers": broker.bootstrap, "log_level": 0}
        self._producer = Producer(client | {"transactional.id": "bystander", "linger.ms": 0})
        self._consumer = Consumer(client | {"group.id": "bystander"})
        self._commits = 0
        self._producer.init_transactions(LIMIT)
        self._wait_for_coordinator()
        for _ in range(_WARM_UP_TRANSACTIONS):
            self.transact()

    def _wait_for_coordinator(self) -> None:
        """Commit until Kafka has loaded its offsets topic, which can outlast the retries."""
        end = time.monotonic() + LIMIT
        while True:
            try:
                return self.commit()
            except KafkaException as error:
                is_loading = error.args[0].code() == KafkaError.COORDINATOR_LOAD_IN_PROGRESS
                if not is_loading or time.monotonic() > end:
                    raise

    def transact(self) -> None:
        """Write a record to the synced topic in a transaction."""
        self._producer.begin_transaction()
        self._producer.produce("ledger", bytes(200))
        self._producer.commit_transaction(LIMIT)

    def commit(self) -> None:
        """Commit the group's first offset for a partition, which Kavka syncs."""
        position = TopicPartition("input", self._commits % 100, 0)
        self._commits += 1
        self._consumer.commit(offsets=[position], asynchronous=False)

    def close(self) -> None:
        self._consumer.close()


def _rolls(
    make: BrokerFactory, scale: float, kind: str, config: dict[str, str]
) -> dict[str, float]:
    """Write to every partition after a pause, as a nightly job does, beside a bystander."""
    count = int(PARTITIONS * scale)
    with _on_slow_volume(make, 2 * _GIB) as (broker, volume):
        Cluster([broker]).create(TOPIC, count, config)
        _write_everywhere(broker, count, 200, _PAUSE_HOURS)
        with contextlib.closing(_Bystander(broker)) as bystander, ThreadPoolExecutor(3) as pool:
            volume.sync()
            job = pool.submit(_seconds, partial(_write_everywhere, broker, count, 200))
            end = pool.submit(lambda: (job.result(), time.sleep(_BURST_SECONDS)))

            def slowest(step: Callable[[], None]) -> float:
                waits = [_seconds(step)]
                while not end.done():
                    time.sleep(0.2)  # so that each commit has a partition of its own
                    waits.append(_seconds(step))
                return max(waits)

            commit = pool.submit(slowest, bystander.commit)
            label = f"{count} {kind} partitions roll"
            return {
                f"{label}: slowest synced transaction, s": slowest(bystander.transact),
                f"{label}: slowest first commit, s": commit.result(),
                f"{label}: the job's own write, s": job.result(),
            }


def _starts(make: BrokerFactory, scale: float) -> dict[str, float]:
    """Start a broker that holds three days of a trickle, up to a write to every partition."""
    count = int(PARTITIONS * scale)
    with _on_slow_volume(make, 2 * _GIB) as (broker, volume):
        Cluster([broker]).create(TOPIC, count)
        for hours_ago in range(_AGE_HOURS, -1, -2):
            _write_everywhere(broker, count, 2500, hours_ago)
        broker.stop()
        volume.drop_cache()
        cold = _seconds(broker.start)
        written = cold + _seconds(partial(_write_everywhere, broker, count, 200))
        broker.stop()
        return {
            f"{count} partitions, three days old: cold start, s": cold,
            f"{count} partitions, three days old: cold start and a write to each, s": written,
            f"{count} partitions, three days old: warm start, s": _seconds(broker.start),
        }


def _time_base(make: BrokerFactory, scale: float) -> dict[str, float]:
    """Write half as much again as the volume holds. Retries are off, to count the failures."""
    if make is Kafka:
        return {}
    count, failures = int(_TRIMMED_WRITES * scale), []
    with _on_slow_volume(make, _GIB, {"capacity.policy": "time_base"}) as (broker, _):
        Cluster([broker]).create(TOPIC, _TRIMMED_PARTITIONS)
        client = {"bootstrap.servers": broker.bootstrap, "log_level": 0}
        client |= {"retries": 0, "linger.ms": 0, "delivery.report.only.error": True}
        client |= {"on_delivery": lambda error, _: failures.append(error)}
        producers = [Producer(client) for _ in range(4)]
        began = time.monotonic()
        for number in range(count):
            producer = producers[number % len(producers)]
            producer.produce(TOPIC, bytes(100_000), partition=number % _TRIMMED_PARTITIONS)
            producer.poll(0)
            time.sleep(max(began + number / _WRITES_PER_SECOND - time.monotonic(), 0))
        unsent = sum(each.flush(LIMIT) for each in producers)
        return {
            f"time_base on 1 GiB: failed writes of {count:,}": len(failures) + unsent,
            "time_base on 1 GiB: MB/s of 20 offered": count / 10 / (time.monotonic() - began),
        }
