"""The applications that run during every step: a light load from librdkafka."""

import contextlib
import json
import logging
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from confluent_kafka import AcknowledgeType, Consumer, KafkaException, Producer, ShareConsumer

from tests.histories.record import Entry
from tests.rehearsal.model import Topic
from tests.rehearsal.probe import MECHANISM
from tests.rehearsal.site import PATIENCE, Site, Violation, eventually

_PAUSE = 0.5  # seconds between a producer's rounds
_QUIET = logging.Logger("librdkafka", logging.CRITICAL + 1)


def settings_of(site: Site, *, from_outside: bool = False) -> dict[str, object]:
    """Return an application's settings. One from outside uses public access if that is on."""
    settings = {"bootstrap.servers": site.bootstrap, "client.id": "app", "logger": _QUIET}
    settings["reconnect.backoff.max.ms"] = 1000
    if from_outside and "public-access" in site.features:
        settings["bootstrap.servers"] = ",".join(str(each.public) for each in site.brokers)
    if site.is_secure:
        settings |= {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(site.trusted),
            "sasl.mechanism": MECHANISM,
            "sasl.username": "app",
            "sasl.password": site.passwords["app"],
        }
    return settings


@contextlib.contextmanager
def _logging_to(path: Path) -> Iterator[dict[str, object]]:
    """Yield the settings for a client's debug log. Its lines are written, and dated, at a poll."""
    logger = logging.Logger("librdkafka")
    with contextlib.closing(logging.FileHandler(path)) as handler:
        handler.setFormatter(logging.Formatter("%(asctime)s %(message)s"))
        logger.addHandler(handler)
        try:
            yield {"logger": logger, "debug": "broker,metadata,cgrp"}
        finally:
            logger.disabled = True  # a late line would open the file again


def unmasked(error: BaseException) -> BaseException:
    """Return the client's own error. One that is pending while it logs becomes a SystemError."""
    while isinstance(error, SystemError) and error.__cause__:
        error = error.__cause__
    return error


class Sender:
    """An idempotent producer that keeps a topic's history."""

    def __init__(self, settings: dict[str, object], topic: Topic) -> None:
        self.producer = Producer(settings | {"enable.idempotence": True, "batch.size": 65536})
        self.client = topic.recorder.new_client()
        self._topic = topic

    def send(self, entry: Entry, keys: Iterable[int], size: int | None, age_ms: int = 0) -> None:
        """Write one record for each key, or a tombstone if ``size`` is None."""
        topic = self._topic
        errors = []
        timestamp = int(time.time() * 1000) - age_ms
        for key in keys:
            number = next(topic.numbers)
            partition = (topic.name, key % topic.partitions)
            value = None if size is None else (topic.marker + b"%d" % number).ljust(size)
            topic.contents[number] = (b"%d" % key, value)
            entry.send(partition, number)

            def on_delivery(error, message, partition=partition, number=number) -> None:
                if error:
                    errors.append(error)
                elif message.offset() is not None:  # a repeated batch may get none
                    entry.acknowledged(partition, number, message.offset())

            self.producer.produce(
                topic.name,
                value,
                b"%d" % key,
                partition[1],
                on_delivery=on_delivery,
                timestamp=timestamp,
                headers={"number": str(number)},
            )
        if self.producer.flush(PATIENCE):
            self.producer.purge()
            raise TimeoutError(f"no acknowledgement in {PATIENCE} s")
        if errors:
            raise KafkaException(errors[0])

    def write(self, keys: Iterable[int], size: int | None = 100, age_ms: int = 0) -> None:
        """Send records outside a transaction."""
        with self._topic.recorder.op(self.client) as entry:
            self.send(entry, keys, size, age_ms)
            entry.ok()


class Application:
    """A client in a thread. After an error it reports a violation, and starts again."""

    kind = "writes"

    def __init__(self, site: Site, topic: Topic) -> None:
        self.site = site
        self.topic = topic
        self.name = f"the producer of {topic.name}"
        self.has_worked = False
        self.is_paused = False
        self.busy = threading.Lock()  # held during a write
        self.stopping = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Start the client, or let a paused one go on."""
        self.has_worked = False
        self.is_paused = False
        if self._thread:
            return
        self.stopping.clear()
        # The addresses are those at the start, as in an application's configuration.
        settings = settings_of(self.site, from_outside=self.kind == "groups")
        self._thread = threading.Thread(target=self._keep_running, args=[settings], daemon=True)
        self._thread.start()

    def _keep_running(self, settings: dict[str, object]) -> None:
        with _logging_to(self.site.directory / f"{self.name.replace(' ', '-')}.log") as logged:
            while not self.stopping.is_set():
                try:
                    self.run(settings | logged)
                except Exception as error:  # any error would otherwise end the thread unreported
                    self.report(str(unmasked(error)))
                    self.stopping.wait(2)

    def report(self, text: str) -> None:
        self.site.violations.append(Violation(self.kind, f"{self.name}: {text}"))

    def run(self, settings: dict[str, object]) -> None:
        """Work until ``stopping`` is set."""
        raise NotImplementedError

    def assert_working(self) -> None:
        assert self.has_worked, f"{self.name} does not get to work"

    def pause(self) -> None:
        """Write no more until the next :meth:`start`."""

    def drain(self) -> None:
        """Catch up with the paused producers, and report what is missing."""

    def stop(self) -> None:
        self.stopping.set()
        if self._thread:
            self._thread.join(2 * PATIENCE)
            self._thread = None


class Writer(Application):
    def run(self, settings: dict[str, object]) -> None:
        sender = self.connect(settings)
        while not self.stopping.is_set():
            with self.busy:
                if not self.is_paused:
                    self.write(sender)
                    self.has_worked = True
            self.stopping.wait(_PAUSE)

    def connect(self, settings: dict[str, object]) -> Sender:
        return Sender(settings, self.topic)

    def pause(self) -> None:
        self.is_paused = True  # first, so that no further write can win the lock
        with self.busy:
            pass  # the write in progress has ended

    def write(self, sender: Sender) -> None:
        sender.write([len(self.topic.contents)])


class Updater(Writer):
    """A producer that overwrites and deletes two keys."""

    def write(self, sender: Sender) -> None:
        count = len(self.topic.contents)
        sender.write([count % 2], None if count % 3 == 0 else 100)


class TransactionalWriter(Writer):
    """A producer that mostly has a transaction open, and aborts every third."""

    def connect(self, settings: dict[str, object]) -> Sender:
        own = {"transactional.id": "app", "transaction.timeout.ms": 2 * PATIENCE * 1000}
        sender = Sender(settings | own, self.topic)
        sender.producer.init_transactions(PATIENCE)
        return sender

    def write(self, sender: Sender) -> None:
        with self.topic.recorder.op(sender.client, transactional=True) as entry:
            sender.producer.begin_transaction()
            sender.send(entry, range(2), 100)
            self.stopping.wait(2 * _PAUSE)
            if len(self.topic.contents) % 3 == 0:
                entry.failed()
                sender.producer.abort_transaction(PATIENCE)
            else:
                entry.committing()
                sender.producer.commit_transaction(PATIENCE)
                entry.ok()


class Member(Application):
    """A group's only member. It must get every record, and none that it has finished with."""

    kind = "groups"

    def __init__(self, site: Site, topic: Topic, group: str, protocol: str = "") -> None:
        super().__init__(site, topic)
        self.name = f"the group {group}"
        self.group = group
        self._protocol = protocol
        self._received: set[int] = set()
        self._committed: set[int] = set()

    def run(self, settings: dict[str, object]) -> None:
        own = {
            "group.id": self.group,
            "group.protocol": self._protocol,
            "auto.offset.reset": "earliest",
            "auto.commit.interval.ms": 1000,
        }
        with contextlib.closing(Consumer(settings | own)) as consumer:
            consumer.subscribe([self.topic.name])
            while not self.stopping.is_set():
                if (message := consumer.poll(0.3)) is not None:
                    self.receive(message)

    def receive(self, message) -> int:
        if message.error():
            raise KafkaException(message.error())
        number = int(message.headers()[0][1])
        if number in self._committed:
            self.site.violations.append(Violation("offsets", f"{self.name} went back"))
        self._received.add(number)
        self.has_worked = True
        return number

    def drain(self) -> None:
        """Wait until the group has received and committed all records."""
        try:
            eventually(self._assert_drained)
        except AssertionError as error:
            self.site.violations.append(Violation("offsets", f"{self.name}: {error}"))
        else:
            self._committed = set(self._received)

    def _assert_drained(self) -> None:
        missing = self.topic.acknowledged() - self._received
        assert not missing, f"{len(missing)} records never arrived"
        (group,) = json.loads(self.site.kavka(f"groups describe {self.group} --json"))
        lags = [each["lag"] for each in group["partitions"]]
        assert lags == [0] * self.topic.partitions, f"the lag stays at {lags}"


def is_rejected(number: int) -> bool:
    return number % 3 == 0


class Worker(Member):
    """A share group's only member."""

    def run(self, settings: dict[str, object]) -> None:
        own = {"group.id": self.group, "share.acknowledgement.mode": "explicit"}
        with contextlib.closing(ShareConsumer(settings | own)) as consumer:
            consumer.subscribe([self.topic.name])
            while not self.stopping.is_set():
                for message in consumer.poll(0.3):
                    if is_rejected(self.receive(message)):
                        consumer.acknowledge(message, AcknowledgeType.REJECT)
                    else:
                        consumer.acknowledge(message, AcknowledgeType.ACCEPT)
                consumer.commit_sync()


class Load:
    """All applications of a site."""

    def __init__(self, applications: list[Application]) -> None:
        self._all = applications

    def start(self) -> None:
        """Start the applications, and wait until each has handled a record."""
        for each in self._all:
            each.start()
        for each in self._all:
            eventually(each.assert_working)

    def pause(self) -> None:
        """Pause the producers after one more write, and wait until the groups have caught up."""
        self.start()
        for each in self._all:
            each.pause()
        for each in self._all:
            each.drain()

    def stop(self) -> None:
        for each in self._all:
            each.stopping.set()
        for each in self._all:
            each.stop()

    def stop_workers(self) -> None:
        """Stop the share groups' members until the next :meth:`start`."""
        for each in self._all:
            if isinstance(each, Worker):
                each.stop()

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """Stop the applications for a block. They start again with the current settings."""
        self.pause()
        self.stop()
        yield
        self.start()
