"""The clients of a drill, and the check of what they were told.

Each library runs in one process, with default timeouts:

* An idempotent producer sends ten records a second to the three partitions of one topic.
* A transactional producer writes about one transaction a second to another topic. Each has a record
  for every partition, and every fifth is aborted.
* A read_committed group member consumes both topics.

The arguments are the bootstrap servers, both topics, the transactional id and the group. A value is
a number, and its partition is the remainder of that number. The producers stop when a file named
``stop`` appears. The process prints ``@ <monotonic ns> <event> <topic or group> ...`` with the
events ``send VALUE``, ``acknowledged VALUE OFFSET``, ``read VALUE OFFSET``, ``begin``,
``committing``, ``committed``, ``aborted``, ``assigned``, ``error TEXT`` and ``stopped``.
"""

import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition

from tests import java
from tests.drills import librdkafka
from tests.drills.librdkafka import PARTITIONS
from tests.drills.servers import Process
from tests.histories.check import check
from tests.histories.history import History, Op, Outcome, Partition, Poll, Send
from tests.support.broker_process import wait_for

LIBRARIES = ("Java", "librdkafka")
TOPICS = [f"{library}-{kind}" for library in LIBRARIES for kind in ("plain", "transactional")]
_PRODUCER, _TRANSACTOR, _CONSUMER, _FINAL_READER = range(4)


def client_command(library: str) -> list[str]:
    """Return a library's command line. This may download and compile, so it needs the network."""
    if library == "Java":
        return java.own_command("Drill")
    return [sys.executable, "-P", librdkafka.__file__]


@dataclass
class _Record:
    sent: int
    offset: int | None = None
    acknowledged: int | None = None
    read: int | None = None


@dataclass
class _Transaction:
    began: int
    values: list[int] = field(default_factory=list)
    committing: int | None = None
    ended: int | None = None
    outcome: Outcome = Outcome.INFO


class Clients(Process):
    """The clients of one library, and the events that they have reported."""

    def __init__(self, directory: Path, library: str) -> None:
        super().__init__(directory)
        self.library = library
        self.plain, self.transactional = f"{library}-plain", f"{library}-transactional"
        self.errors: list[str] = []
        self._records: dict[str, dict[int, _Record]] = {self.plain: {}, self.transactional: {}}
        self._transactions: list[_Transaction] = []
        self._polls: list[Op] = []
        self._stopped: set[str] = set()
        self._position = 0

    def start(self, bootstrap: str, transactional_id: str, group: str) -> None:
        arguments = (bootstrap, self.plain, self.transactional, transactional_id, group)
        self.run([*client_command(self.library), *arguments])

    def served_since(self, moment: int, *, transactions: bool = True) -> bool:
        """Return whether a record sent after ``moment`` has passed through every partition."""
        self._read_events()
        return all(
            len({value % PARTITIONS for value in self._delivered(topic, moment)}) == PARTITIONS
            for topic in ([self.plain, self.transactional] if transactions else [self.plain])
        )

    def acknowledged_since(self, moment: int) -> set[int]:
        """Return the partitions that acknowledged a plain record sent after ``moment``."""
        self._read_events()
        records = self._records[self.plain].items()
        return {v % PARTITIONS for v, each in records if each.sent > moment and each.acknowledged}

    def finish(self) -> None:
        """Stop the producers, and wait until the consumer has read all that was acknowledged."""
        (self.directory / "stop").touch()

        def is_done() -> bool:
            self._read_events()
            return len(self._stopped) == 2 and all(
                self._records[send.partition[0]][send.value].read
                for op in self._writes()
                if op.outcome is Outcome.OK
                for send in op.sends
            )

        wait_for(f"the {self.library} consumer to read every acknowledged record", is_done)
        self.kill()

    def verify(self, bootstrap: str) -> int:
        """Check the history against the final logs. Return the number of acknowledged records."""
        partitions = frozenset((t, index) for t in self._records for index in range(PARTITIONS))
        writes, final = list(self._writes()), _read_everything(bootstrap, partitions)
        # The first check leaves the group out, because a record that it read may be lost later.
        for ops in ([*writes, final], [*writes, *self._polls, final]):
            anomalies = check(History(ops, partitions))
            assert not anomalies, f"{self.library}: {len(anomalies)} anomalies: {anomalies[:5]}"
        stored = {
            value
            for index in range(PARTITIONS)
            for _, value in final.polls[0].records[self.transactional, index]
        }
        for each in self._transactions:
            is_atomic = stored.issuperset(each.values) or stored.isdisjoint(each.values)
            assert is_atomic, f"{self.library}: only a part of {each} is visible"
        return sum(len(op.sends) for op in writes if op.outcome is Outcome.OK)

    def pauses(self, since: int) -> dict[str, float]:
        """Return the longest wait of each client, in seconds, for what it began after ``since``."""
        records = [each for each in self._records[self.plain].values() if each.sent > since]
        waits = {
            "producer": [each.acknowledged - each.sent for each in records if each.acknowledged],
            "consumer": [each.read - each.sent for each in records if each.read],
            "transaction": [
                (each.ended or following.began) - each.began
                for each, following in zip(self._transactions, self._transactions[1:], strict=False)
                if each.began > since
            ],
        }
        return {f"{self.library} {name}": max(each) / 1e9 for name, each in waits.items()}

    def _delivered(self, topic: str, moment: int) -> Iterator[int]:
        for value, record in reversed(self._records[topic].items()):
            if record.sent < moment:
                return
            if record.acknowledged and record.read:
                yield value

    def _read_events(self) -> None:
        assert self.is_running, f"the {self.library} clients have exited:\n{self.log()[-2000:]}"
        with (self.directory / "output.log").open("rb") as output:
            output.seek(self._position)
            for line in output:
                if not line.endswith(b"\n"):
                    return
                self._position += len(line)
                if line.startswith(b"@ "):  # the other lines are the library's log
                    _, at, event, subject, *details = line.decode().split()
                    self._apply(int(at), event, subject, details)

    def _apply(self, at: int, event: str, subject: str, details: list[str]) -> None:
        match event:
            case "send":
                self._records[subject][int(details[0])] = _Record(at)
                if subject == self.transactional:
                    self._transactions[-1].values.append(int(details[0]))
            case "acknowledged":
                value, offset = map(int, details)
                record = self._records[subject][value]
                # librdkafka reports no offset for a batch that the broker recognized as a retry.
                record.acknowledged, record.offset = at, offset if offset >= 0 else None
            case "read":
                value, offset = map(int, details)
                record = self._records[subject][value]
                record.read = record.read or at
                poll = Poll({(subject, value % PARTITIONS): [(offset, value)]}, at)
                self._polls.append(Op(_CONSUMER, Outcome.OK, (poll,), at, at))
            case "assigned":
                moved = frozenset((t, index) for t in self._records for index in range(PARTITIONS))
                self._polls.append(Op(_CONSUMER, Outcome.OK, (), at, at, moved=moved))
            case "begin":
                self._transactions.append(_Transaction(at))
            case "committing":
                self._transactions[-1].committing = at
            case "committed" | "aborted":
                self._transactions[-1].ended = at
                self._transactions[-1].outcome = Outcome.FAIL if event == "aborted" else Outcome.OK
            case "stopped":
                self._stopped.add(subject)
            case "error":
                self.errors.append(f"{subject}: {' '.join(details)}")

    def _writes(self) -> Iterator[Op]:
        def send(topic: str, value: int) -> Send:
            return Send((topic, value % PARTITIONS), value, self._records[topic][value].offset)

        for value, record in self._records[self.plain].items():
            outcome = Outcome.OK if record.acknowledged else Outcome.INFO
            ended = record.acknowledged or record.sent
            yield Op(_PRODUCER, outcome, (send(self.plain, value),), record.sent, ended)
        for each in self._transactions:
            yield Op(
                _TRANSACTOR,
                # A transaction whose commit never began cannot have committed.
                each.outcome if each.committing else Outcome.FAIL,
                tuple(send(self.transactional, value) for value in each.values),
                began=each.began,
                ended=each.ended or each.began,
                transactional=True,
                ending=each.committing,
            )


def _read_everything(bootstrap: str, partitions: frozenset[Partition]) -> Op:
    began = time.monotonic_ns()
    settings = {"group.id": "final", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({"bootstrap.servers": bootstrap, **settings})
    records: dict[Partition, list[tuple[int, int]]] = {each: [] for each in partitions}
    try:
        consumer.assign([TopicPartition(*each, OFFSET_BEGINNING) for each in partitions])
        left = set(partitions)
        while left:
            message = consumer.poll(120)
            assert message is not None, f"no end of {left}"
            partition = (message.topic(), message.partition())
            if message.error() is None:
                records[partition].append((message.offset(), int(message.value())))
            elif message.error().code() == KafkaError._PARTITION_EOF:
                left.discard(partition)
    finally:
        consumer.close()
    return Op(_FINAL_READER, Outcome.OK, (Poll(records),), began, time.monotonic_ns())
