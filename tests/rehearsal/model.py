"""The topics of a rehearsal, and the records that clients have written to them."""

import itertools
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

from kavka.protocol.records.batch import Record
from tests.histories.check import check
from tests.histories.history import History, Op, Outcome, Poll
from tests.histories.record import Recorder

DAY_MS = 86_400_000


@dataclass
class Topic:
    """A topic and its history. Each record has a unique number, in its only header."""

    name: str
    partitions: int = 3
    config: dict[str, str] = field(default_factory=dict)
    start_offset: int = 0
    is_modelled: bool = True
    """False if the records have no history here, as when the brokers write them."""
    follows_rules: bool = True
    """Whether the topic has the configs that features set on each topic."""
    recorder: Recorder = field(default_factory=Recorder)
    numbers: Iterator[int] = field(default_factory=itertools.count)
    contents: dict[int, tuple[bytes, bytes | None]] = field(default_factory=dict)

    @property
    def marker(self) -> bytes:
        """The start of every value, which reveals a record in a file."""
        return f"<record of {self.name}>".encode()

    def acknowledged(self) -> set[int]:
        """Return the numbers of the records that must not be lost."""
        ops = self.recorder.history().ops
        return {send.value for op in ops if op.outcome is Outcome.OK for send in op.sends}

    def differences(self, index: int, records: list[Record]) -> Iterator[str]:
        """Compare all that a ``read_committed`` consumer gets from a partition with the history."""
        if any(self.contents.get(number_of(each)) != (each.key, each.value) for each in records):
            yield "a record has a key or value that was never sent"
        if self.config.get("cleanup.policy") == "compact":
            yield from self._wrong_keys(index, records)
        else:
            yield from self._anomalies(index, records)

    def _anomalies(self, index: int, records: list[Record]) -> Iterator[str]:
        partition = (self.name, index)
        poll = Poll({partition: [(each.offset, number_of(each)) for each in records]})
        now = self.recorder.now()
        read = Op(self.recorder.new_client(), Outcome.OK, (poll,), now, now)
        anomalies = check(History((*self.recorder.history().ops, read), frozenset([partition])))
        for kind, count in Counter(each.kind for each in anomalies).items():
            example = next(each.what for each in anomalies if each.kind is kind)
            yield f"{kind.value} ({count} times), such as {example}"

    def _wrong_keys(self, index: int, records: list[Record]) -> Iterator[str]:
        possible = defaultdict(lambda: {None})  # for each key, the numbers of its latest value
        for op in self.recorder.history().ops:
            for send in op.sends:
                if send.partition != (self.name, index):
                    continue
                key, value = self.contents[send.value]
                if op.outcome is Outcome.OK:
                    possible[key].clear()
                possible[key].add(None if value is None else send.value)
        latest = {each.key: None if each.value is None else number_of(each) for each in records}
        if wrong := [key for key in possible if latest.get(key) not in possible[key]]:
            yield f"{len(wrong)} keys lack their latest value, such as {wrong[0]}"


def number_of(record: Record) -> int:
    return int(record.headers[0][1])
