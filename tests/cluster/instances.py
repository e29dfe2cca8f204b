"""Scales and restarts managed instances under load: ``python -m tests.cluster.instances``.

An ``acks=all`` producer and a consumer group run throughout. First a standalone broker is expanded
to a cluster. Then an instance grows from flavour 100 to 300 and 600 and gets a rolling restart.
Everything is then repeated while the supervisor is killed during each operation. No send may fail,
and every record must be stored exactly once.
"""

import random
import signal
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from kavka.management.instances import operations, supervisor_status
from kavka.management.instances.home import Folder, Home
from kavka.management.instances.instance import Instance
from kavka.management.instances.process import find
from kavka.management.instances.states import Operation
from tests.instances.conftest import created, end_all, free_ports
from tests.support.broker_process import wait_for

TOPIC = "orders"
PARTITIONS = 6
PAUSE = 0.002  # seconds between records, to leave CPU for the brokers


class Load:
    """Produces and consumes numbered records, knowing only the original bootstrap servers."""

    def __init__(self, servers: str) -> None:
        self._client = {"bootstrap.servers": servers, "log_level": 0}
        self.failed: list[KafkaError] = []
        self.written = 0
        self.longest = 0.0  # seconds from a send to its acknowledgement
        self.read: Counter[int] = Counter()
        self._stop = threading.Event()
        self._all = threading.Event()
        self._threads = [threading.Thread(target=each) for each in (self._write, self._read)]

    def __enter__(self) -> "Load":
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *raised: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _write(self) -> None:
        # Without idempotence, retries may duplicate records, as with Kafka.
        producer = Producer({**self._client, "acks": "all", "enable.idempotence": True})

        def callback(began: float) -> Callable[[KafkaError | None, Message], None]:
            def on_delivery(error: KafkaError | None, message: Message) -> None:
                self.longest = max(self.longest, time.monotonic() - began)
                if error is not None:
                    self.failed.append(error)

            return on_delivery

        while not self._stop.is_set():
            now = time.monotonic()
            producer.produce(TOPIC, b"%d" % self.written, on_delivery=callback(now))
            self.written += 1
            producer.poll(0)
            time.sleep(PAUSE)
        assert producer.flush(60) == 0
        self._all.set()

    def _read(self) -> None:
        consumer = Consumer(
            {**self._client, "group.id": "billing", "auto.offset.reset": "earliest"}
        )
        consumer.subscribe([TOPIC])
        idle = 0.0
        while not self._all.is_set() or (len(self.read) < self.written and idle < 30):
            message = consumer.poll(0.2)
            idle = 0.0 if message is not None else idle + 0.2
            if message is not None and message.error() is None:
                self.read[int(message.value())] += 1
        consumer.close()

    def verify(self) -> str:
        """Assert that no record failed or was lost, duplicated or unread, and return a summary."""
        kept = Counter(self._kept())
        lost = self.written - len(kept)
        doubled = sum(kept.values()) - len(kept)
        unread = self.written - len(self.read)
        again = sum(self.read.values()) - len(self.read)
        text = (
            f"{self.written} records, {len(self.failed)} failed, {lost} lost, {doubled} repeated, "
            f"{unread} not read, {again} read again, longest send {self.longest:.1f} s"
        )
        assert not (self.failed or lost or doubled or unread), f"{text} {self.failed[:3]}"
        return text

    def _kept(self) -> "list[int]":
        consumer = Consumer({**self._client, "group.id": "verifier"})
        placement = [TopicPartition(TOPIC, number, 0) for number in range(PARTITIONS)]
        left = sum(consumer.get_watermark_offsets(each, timeout=30)[1] for each in placement)
        consumer.assign(placement)
        found = []
        while left:
            for message in consumer.consume(1000, 30):
                assert message.error() is None, message.error()
                found.append(int(message.value()))
                left -= 1
        consumer.close()
        return found


def follow(folder: Folder, begun: Instance, kills: int = 0) -> int:
    """Wait for an operation, killing its supervisor up to ``kills`` times at random moments.

    Return the number of kills.
    """
    done = 0
    while done < kills and (now := folder.try_read()) is not None and now.work is not None:
        time.sleep(random.uniform(0.0, 3.0))
        if (process := find(folder.path / "supervisor.pid")) is None:
            supervisor_status.wake(folder)
        elif (work := folder.read().work) is not None:
            process.signal(signal.SIGKILL)
            done += 1
            print(f"  killed during: {work.label}", flush=True)
    for label in supervisor_status.progress(folder, begun):
        print(f"  {label}", flush=True)
    return done


def expand_standalone_broker(home: Home, kills: int) -> None:
    """Expand a standalone broker to three brokers."""
    folder = created(home, "alone", brokers=1, max_brokers=3)
    servers = folder.read().addresses
    admin = AdminClient({"bootstrap.servers": servers})
    admin.create_topics([NewTopic(TOPIC, PARTITIONS, 1)])[TOPIC].result(60)
    with Load(servers) as load:
        wait_for("some records", lambda: load.written > 500)
        follow(folder, operations.extend(folder, "me", brokers=3), kills)
        before = load.written
        wait_for("some more", lambda: load.written > before + 500)
    print(f"one to three brokers: {load.verify()}", flush=True)


def scale_instance(home: Home, kills: int) -> None:
    """Create an instance, then scale it, restart it and add storage under load."""
    spec = operations.InstanceSpec(name="tried", unit="MB")
    folder = operations.create(home, spec, "me", port=free_ports(8))
    follow(folder, folder.read(), kills)
    servers = folder.read().addresses
    admin = AdminClient({"bootstrap.servers": servers})
    admin.create_topics([NewTopic(TOPIC, PARTITIONS, 3)])[TOPIC].result(60)
    works: dict[str, Callable[[], Instance]] = {
        "100 to 300": lambda: operations.extend(folder, "me", flavour="300"),
        "300 to 600": lambda: operations.extend(folder, "me", flavour="600"),
        "rolling restart": lambda: operations.submit(folder, Operation.ROLL, "me"),
        "more storage": lambda: operations.extend(folder, "me", storage=3000),
    }
    with Load(servers) as load:
        for name, begin in works.items():
            began, before = time.monotonic(), load.written
            print(name, flush=True)
            killed = follow(folder, begin(), kills)
            seconds = time.monotonic() - began
            print(f"{name}: {seconds:.0f} s, {load.written - before} records, {killed} kills")
    print(load.verify(), flush=True)
    verify_placement(AdminClient({"bootstrap.servers": servers}))
    found = folder.read()
    assert (found.state, found.flavour, len(found.nodes)) == ("RUNNING", "600", 4), found


def verify_placement(admin: AdminClient) -> None:
    """Check that a new topic uses the new broker and that existing replicas have not moved."""
    admin.create_topics([NewTopic("later", 1, 3)])["later"].result(60)

    def placement() -> dict[str, set[int]]:
        topics = admin.list_topics(timeout=30).topics
        return {n: {b for p in topics[n].partitions.values() for b in p.replicas} for n in topics}

    found = wait_for("the new topic", lambda: (now := placement()).get("later") and now)
    assert 4 in found["later"], found
    assert found[TOPIC] == {1, 2, 3}, found


def main() -> int:
    with tempfile.TemporaryDirectory(prefix="kavka-instances-") as name:
        home = Home(Path(name))
        try:
            for kills in (0, 3):
                print(f"-- with {kills} kills of the supervisor per operation", flush=True)
                expand_standalone_broker(home, kills)
                scale_instance(home, kills)
                end_all(home)
        finally:
            end_all(home)
    return 0


if __name__ == "__main__":
    sys.exit(main())
