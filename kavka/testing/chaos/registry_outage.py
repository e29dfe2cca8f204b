"""The outage of the schema registry, and whether a consumer went on without its records.

The outage begins when a consumer looks up the schema that its records name. At another request, it
would only stop a producer or the test's own setup. The broker sees requests and not the
application, so it reports signs, which the test's result must confirm.
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from kavka.protocol.errors import KafkaError
from kavka.runtime.clock import real_monotonic
from kavka.testing.chaos.batches import records_in
from kavka.testing.chaos.losses import are_committed
from kavka.testing.chaos.occasions import SUBJECTS_MAX, Note, Occasions
from kavka.testing.chaos.plan import REGISTRY_OUTAGE_SECONDS_MAX, Event
from kavka.testing.faults.fault_rules import ChaosOutcome
from kavka.testing.messages.targets import ClientRequest, Target

if TYPE_CHECKING:
    from kavka.broker.context import Broker

# The signs that a consumer went on without its records, strongest first.
WENT_ON: Final = "committed them and went on"
COMMITTED: Final = "committed them"  # perhaps only as it closed, after an exception
KEPT_FETCHING: Final = "went on fetching"  # perhaps only in the background

ADVICE: Final = (
    "A record that cannot be decoded during an outage is not bad. Retry it, or stop without "
    "committing it, instead of skipping it or passing it to a dead-letter topic"
)
ERRORS: Final = re.compile(
    r"\b503\b|Service Unavailable|registry-outage|RestClientException|SerializationException"
)
"""The clients' words for the outage."""

_SECONDS_MIN: Final = 2.0
_FAILURES_MIN: Final = 4  # Confluent's clients try so often before the application hears of it
_BACKOFF_SECONDS: Final = 5.0  # a client that waits to retry may still fetch in the background
_RECORDS_EXAMINED: Final = 100  # of each delivery
_DECODER_PATHS: Final = ("/schemas/ids/", "/schemas/guids/")  # a producer asks by subject
_SCHEMA_HEADERS: Final = ("__key_schema_id", "__value_schema_id")
_FRAME_BYTES: Final = 5  # a zero, and the schema's id


@dataclass
class _Outage:
    inputs: dict[Target, int]  # the end of what each group had received
    began_at: float
    failed_at: float
    reading: set[Target]  # of the inputs, those whose group has not been left
    failures: int = 0
    was_retried: bool = False
    has_gone_on: bool = False

    def is_over(self, now: float) -> bool:
        elapsed = now - self.began_at
        was_noticed = elapsed >= _SECONDS_MIN and self.failures >= _FAILURES_MIN
        return was_noticed or elapsed >= REGISTRY_OUTAGE_SECONDS_MAX


class RegistryOutage:
    """The one outage of a run. Not thread-safe."""

    def __init__(self, occasions: Occasions, note: Note) -> None:
        self._occasions = occasions
        self._note = note
        self._received: dict[Target, int] = {}  # end offsets, of the records that name a schema
        self._outage: _Outage | None = None

    def forget(self) -> None:
        """End the outage, and leave it out of later outcomes."""
        self._outage = None

    def on_delivery(self, source: Target, offset: int, data: Any) -> None:
        """Note the records from ``offset`` on that the group in ``source`` gets."""
        if len(self._received) >= SUBJECTS_MAX and source not in self._received:
            return
        with suppress(KafkaError):  # the client reports a corrupt batch
            records = (each for each in records_in(data) if each.offset >= offset)
            for each in filter(_names_schema, islice(records, _RECORDS_EXAMINED)):
                self._received[source] = each.offset + 1

    def on_leave(self, group: str) -> None:
        """Forget a group's records, since the next test may use the same group or topic."""
        self._received = {each: end for each, end in self._received.items() if each.group != group}
        if (outage := self._outage) is not None:
            outage.reading = {each for each in outage.reading if each.group != group}

    def on_fetch(self, request: ClientRequest) -> None:
        """Note whether a consumer reads beyond its records, long after its last failed request."""
        outage = self._outage
        if outage is None or real_monotonic() < outage.failed_at + _BACKOFF_SECONDS:
            return
        for each in outage.reading:
            offset = request.fetch_offsets.get(each._replace(group=None), -1)
            outage.has_gone_on |= offset >= outage.inputs[each]

    def fails_request(self, path: str) -> bool:
        """Count an application's request to the registry, and return whether it must fail."""
        now = real_monotonic()
        is_decoding = bool(self._received) and any(each in path for each in _DECODER_PATHS)
        if is_decoding and self._occasions.is_due(Event.REGISTRY_OUTAGE, "the registry"):
            self._outage = _Outage(dict(self._received), now, now, set(self._received))
            self._note(Event.REGISTRY_OUTAGE, None)
        if (outage := self._outage) is None:
            return False
        if outage.is_over(now):
            outage.was_retried = True
            return False
        outage.failures += 1
        outage.failed_at = now
        outage.has_gone_on = False
        return True

    async def add_to(self, outcome: ChaosOutcome, brokers: Sequence["Broker"]) -> ChaosOutcome:
        """Return an outcome with the signs that a consumer has skipped records."""
        if (outage := self._outage) is None:
            return outcome
        is_committed = await are_committed(brokers, outage.inputs)
        sign = ""
        if is_committed:
            sign = WENT_ON if outage.has_gone_on else COMMITTED
        elif outage.has_gone_on:
            sign = KEPT_FETCHING
        topics = " and ".join(sorted({repr(each.topic) for each in outage.inputs}))
        return outcome._replace(
            undecoded=f"The schema registry was down while a consumer held records of {topics}",
            skipped=sign,
            was_retried=outage.was_retried,
        )


def needs_later_record(outcome: ChaosOutcome) -> bool:
    """Return whether a consumer may have skipped all its records, and so has committed none."""
    is_committed = outcome.skipped in (WENT_ON, COMMITTED)
    return bool(outcome.undecoded) and not is_committed and not outcome.was_retried


def describe_skip(outcome: ChaosOutcome, has_failed: bool) -> str:
    """Describe the records that a consumer may have skipped in the outage, or return ""."""
    has_recovered = outcome.was_retried and not has_failed
    if not outcome.skipped or has_recovered:
        return ""
    return f"{outcome.undecoded}, and it {outcome.skipped}"


def _names_schema(record: Any) -> bool:
    parts = filter(None, (record.key, record.value))
    is_framed = any(len(each) >= _FRAME_BYTES and each[0] == 0 for each in parts)
    return is_framed or any(name in _SCHEMA_HEADERS for name, _ in record.headers)
