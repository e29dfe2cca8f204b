"""Records that chaos kept out of the log, and whether the application went on without them."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Final

from kavka.protocol.errors import KafkaError
from kavka.protocol.records import batch
from kavka.runtime.clock import real_monotonic
from kavka.testing.brokers import operations
from kavka.testing.chaos.plan import ChaosPlan, Event
from kavka.testing.faults.fault_rules import ChaosOutcome
from kavka.testing.messages.targets import ClientRequest, Target

if TYPE_CHECKING:
    from kavka.broker.context import Broker

# The signs that an application went on without a record, strongest first.
INPUT_COMMITTED: Final = "the offsets of its input were committed"
READ_BY_TEST: Final = "the test got as far as reading the topic"
READ_BY_CONSUMER: Final = "a consumer went on reading the topic"

CHECK_WRITES: Final = "Check each write's result"
WRITE_ERRORS: Final = re.compile(
    r"INVALID_RECORD|InvalidRecord|failed to validate record|failed the validation|_MSG_TIMED_OUT"
    r"|Message timed out|KafkaTimeoutError|NotLeader|NOT_LEADER|kafka\.errors\.UnknownError"
)
"""The clients' words for ``refused-write`` and ``write-timeout``."""

_LOSSES_MAX: Final = 100
_STORED_MAX: Final = 100_000  # events fire early
_BATCH_BYTES_MAX: Final = 16 << 20
_RETRY_SECONDS: Final = 1.5  # longer than the default retry.backoff.max.ms
_JUDGED: Final = (Event.REFUSED_WRITE, Event.WRITE_TIMEOUT, Event.LONG_OUTAGE)
"""The events in which a correct producer may give up."""

_Content = tuple[str, bytes | None, bytes]  # topic, key and value


@dataclass
class _Loss:
    event: Event
    retried_by: float
    inputs: Mapping[Target, int]  # the end of what each group had received
    is_stored: bool  # by an earlier attempt, of which the producer has not heard
    missed: str = ""  # who has looked for it


class Losses:
    """The records that were turned away, and have not been sent again. Not thread-safe."""

    def __init__(self, plan: ChaosPlan) -> None:
        self.records: dict[_Content, _Loss] = {}
        self._is_judged = any(each in plan.turns for each in _JUDGED)
        self._stored: set[int] = set()  # hashes of contents, each with its timestamp or None

    def descriptions(self) -> list[str]:
        """Describe the records that are not in the log."""
        return [
            _never_stored(topic, loss)
            for (topic, _, _), loss in self.records.items()
            if not loss.is_stored
        ]

    def on_rejection(
        self,
        event: Event,
        request: ClientRequest,
        topic: str | None,
        until: float,
        inputs: Mapping[Target, int],
    ) -> None:
        """Remember the records of a write, or those for ``topic``. They fail until ``until``."""
        if topic is not None:
            self._forget(each for each, _ in _contents(request) if each[0] != topic)
        retried_by = until and until + _RETRY_SECONDS
        for content, timestamp in islice(_contents(request), _LOSSES_MAX - len(self.records)):
            if topic in (None, content[0]):
                sources = {each: end for each, end in inputs.items() if each.topic != content[0]}
                is_stored = any(hash((content, each)) in self._stored for each in (timestamp, None))
                self.records[content] = _Loss(event, retried_by, sources, is_stored)

    def on_write(self, request: ClientRequest, event: Event | None) -> None:
        """Note a write. Forget the records that it repeats, or passes on to a dead letter topic."""
        self._forget(each for each, _ in _contents(request))
        if not self._is_judged:
            return
        for content, timestamp in islice(_contents(request), _STORED_MAX - len(self._stored)):
            # The timestamp tells a retry from an equal record, but some clients stamp each attempt.
            self._stored.add(hash((content, None if event is Event.LOST_ACK else timestamp)))

    def _forget(self, written: Iterator[_Content]) -> None:
        for topic, key, value in written if self.records else ():
            self.records.pop((topic, key, value), None)
            for each in list(self.records):
                has_value = each[2] and each[2] in value  # any value contains an empty one
                if each[0] != topic and (has_value or (key and key == each[1])):
                    del self.records[each]

    def on_read(self, topic: str | None, sign: str) -> None:
        """Note that the test or a client reads a topic."""
        for content, loss in self.records.items():
            if content[0] == topic and loss.missed != READ_BY_TEST:
                loss.missed = sign

    def on_delivery(self, target: Target, offset: int) -> None:
        """Forget the records whose input is delivered again: their next version may differ."""
        for content, loss in list(self.records.items()):
            if any(each[1:] == target[1:] and offset < end for each, end in loss.inputs.items()):
                del self.records[content]

    async def outcome(self, brokers: Sequence["Broker"], events: list[str]) -> ChaosOutcome:
        """Return the first loss for which the application is to blame, or else any loss."""
        found = ChaosOutcome(events)
        for (topic, _, _), loss in self.records.copy().items():
            if loss.event not in _JUDGED:
                continue
            if loss.is_stored:
                text = f"A record for topic {topic!r} was stored, but its retry met {loss.event}"
                found = found._replace(unacknowledged=text)
                continue
            is_final = loss.retried_by < real_monotonic()
            found = ChaosOutcome([str(loss.event)], _never_stored(topic, loss), is_final)
            if not loss.inputs and loss.missed:
                return found._replace(ignored=loss.missed)
            if loss.inputs and await are_committed(brokers, loss.inputs):
                return found._replace(ignored=INPUT_COMMITTED)
        return found


def _never_stored(topic: str, loss: _Loss) -> str:
    return f"A record for topic {topic!r} was never stored ({loss.event})"


async def are_committed(brokers: Sequence["Broker"], inputs: Mapping[Target, int]) -> bool:
    """Return whether each group has committed a partition up to the given offset."""
    for (group, topic, index), end in inputs.items():
        offsets = await operations.group_offsets(brokers, group, topic) if group else []
        if not any(
            each.partition == index and each.committed and (each.committed >= end or not each.lag)
            for each in offsets
        ):
            return False
    return True


def _contents(request: ClientRequest) -> Iterator[tuple[_Content, int]]:
    """Yield the content and the timestamp of each record in a Produce request."""
    for topic in request.body.topic_data:
        name = topic.name or request.broker.metadata.topic_name(topic.topic_id) or ""
        for data in (each.records for each in topic.partition_data if each.records):
            with suppress(KafkaError):  # the broker reports a corrupt batch
                if next(batch.iter_batches(data), (0, 0, 0))[2] == 2:
                    header = batch.read_header(data)
                    for each in batch.iter_records(data, 0, header, _BATCH_BYTES_MAX):
                        content = name, each.key and bytes(each.key), bytes(each.value or b"")
                        yield content, each.timestamp
