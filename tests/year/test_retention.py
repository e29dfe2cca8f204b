"""Retention with default segments and check intervals, on 1 GB of storage for each broker."""

import platform
import random
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from confluent_kafka import KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from tests.support.broker_process import wait_for
from tests.support.prerequisites import needs_programs
from tests.support.volumes import mounted
from tests.year.clock import HOUR, MINUTE, SimulatedClock
from tests.year.deployments import Deployment, Managed, Standalone
from tests.year.workload import QUICK_RETRIES

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the clock needs glibc"),
    needs_programs("gcc"),
]

STORAGE_MB = 1024
VALUE = bytes(20_000)
RECORDS_PER_HOUR = int(0.55 * (STORAGE_MB << 20) / 72 / len(VALUE))
RETENTION_BYTES = 10_000_000
CHECK_INTERVAL = 5 * MINUTE
TOPIC_PARTITIONS_MAX = 50  # of a managed instance

Partition = tuple[str, int]


class Records:
    """A producer, and the timestamps of its records by partition and offset."""

    def __init__(self, deployment: Deployment, clock: SimulatedClock) -> None:
        self._deployment = deployment
        self._clock = clock
        self._settings = deployment.client_settings | QUICK_RETRIES
        self._timestamps: dict[Partition, dict[int, int]] = defaultdict(dict)

    def create(self, name: str, count: int, configs: dict[str, str]) -> list[Partition]:
        """Create as many topics as ``count`` partitions need."""
        topics = [
            NewTopic(f"{name}{first}", min(count - first, TOPIC_PARTITIONS_MAX), config=configs)
            for first in range(0, count, TOPIC_PARTITIONS_MAX)
        ]
        admin = AdminClient(self._settings)
        for created in admin.create_topics(topics).values():
            created.result()
        return [(each.topic, index) for each in topics for index in range(each.num_partitions)]

    def write(self, partitions: list[Partition]) -> None:
        """Write one record for each entry of ``partitions``, none of which may be rejected."""
        now_ms = self._clock.now_ms()

        def delivered(error: KafkaError | None, message: Message) -> None:
            assert error is None
            self._timestamps[message.topic(), message.partition()][message.offset()] = now_ms

        producer = Producer(self._settings)
        producer.list_topics(timeout=60)
        for topic, index in partitions:
            producer.produce(topic, VALUE, None, index, delivered, timestamp=now_ms)
        assert producer.flush(120) == 0

    def skip(self, period: int) -> None:
        self._deployment.await_idle()
        self._clock.skip_to_next(period)
        self._deployment.await_idle()

    def kept(self, partitions: list[Partition]) -> list[int]:
        """Return the timestamps of the records that are still readable."""
        admin = AdminClient(self._settings)
        request = {TopicPartition(*each): OffsetSpec.earliest() for each in partitions}
        return [
            timestamp
            for each, start in admin.list_offsets(request).items()
            for offset, timestamp in self._timestamps[each.topic, each.partition].items()
            if offset >= start.result().offset
        ]

    def check_ages(self, partitions: list[Partition], retention: int) -> float:
        """Check that no record went early or stays too long; return the oldest's age in hours."""
        oldest_ms = (self._clock.now() - 1.1 * retention - 2 * CHECK_INTERVAL) * 1000
        wait_for("old records to go", lambda: min(self.kept(partitions)) >= oldest_ms)
        kept = self.kept(partitions)
        written = [at for each in partitions for at in self._timestamps[each].values()]
        expired_ms = self._clock.now_ms() - retention * 1000
        assert sum(at > expired_ms for at in kept) == sum(at > expired_ms for at in written)
        return (self._clock.now() - min(kept) / 1000) / HOUR


@pytest.fixture(params=[Standalone, pytest.param(Managed, marks=pytest.mark.cluster)])
def records(request, tmp_path, storage) -> Iterator[Records]:
    clock = SimulatedClock(tmp_path)
    brokers = (1, 2, 3) if request.param is Managed else (1,)
    with ExitStack() as stack:
        parent = tmp_path
        if storage == "volume":
            parent = stack.enter_context(mounted("ext4", tmp_path, STORAGE_MB * len(brokers)))
        deployment = request.param(parent / "home", clock)
        stack.callback(deployment.stop)
        deployment.start()
        if storage == "budget":
            deployment.renew_token()
            budget = {"configs": {"capacity.budget.bytes": str(STORAGE_MB << 20)}}
            for broker in brokers:
                deployment.send("PATCH", f"/api/v1/brokers/{broker}/configs", budget)
        yield Records(deployment, clock)


@pytest.mark.parametrize(
    ("count", "load", "storage"),
    [
        (3, "even", "volume"),
        (3, "skewed", "budget"),
        (30, "even", "budget"),
        (30, "skewed", "volume"),
        (297, "even", "volume"),  # with the other three, the most that the instance allows
        (297, "skewed", "budget"),
    ],
)
def test_records_go_on_time_and_storage_does_not_fill(records: Records, count, load) -> None:
    busy = records.create("busy", count, {})
    quiet = records.create("quiet", 1, {})
    brief = records.create("brief", 1, {"retention.ms": str(HOUR * 1000)})
    capped = records.create("capped", 1, {"retention.bytes": str(RETENTION_BYTES)})
    weights = [1 / (number + 1) if load == "skewed" else 1 for number in range(count)]
    rng = random.Random(1)

    def capped_bytes() -> int:
        return len(records.kept(capped)) * len(VALUE)

    brief_ages, sizes = [], []
    for _ in range(24):
        records.write(brief + 35 * capped)
        records.skip(CHECK_INTERVAL + 1)
        brief_ages.append(records.check_ages(brief, HOUR))
        wait_for(
            "retention.bytes", lambda: capped_bytes() <= 1.1 * RETENTION_BYTES + 35 * len(VALUE)
        )
        sizes.append(capped_bytes())

    ages = []
    for hour in range(0, 132, 2):  # without deletions, the storage would be full after 125 hours
        records.write(quiet + rng.choices(busy, weights, k=2 * RECORDS_PER_HOUR))
        records.skip(2 * HOUR)
        if hour >= 72:
            ages.append(records.check_ages(quiet + busy, 72 * HOUR))
    print(f"Kept for 1 h: {max(brief_ages):.2f}, 72 h: {max(ages):.1f}, 10 MB: {max(sizes)}")
