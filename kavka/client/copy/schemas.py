"""The check that copied records mean the same on the target: it has their schemas, by their ids."""

from collections.abc import Iterable
from contextlib import aclosing, suppress
from typing import Final
from uuid import UUID

import msgspec

from kavka.client.consumer.batches import Fetched
from kavka.client.copy.model import Side, TopicState
from kavka.client.copy.partition import Replica
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30012_append_schemas import TOPIC as SCHEMAS_TOPIC
from kavka.protocol.records.record import Record
from kavka.protocol.topics import TopicPartition
from kavka.schemas.wire import schema_id_of

_NUMBER_BYTES: Final = 8  # a serialized long can begin like a schema id


class _Reference(msgspec.Struct, frozen=True):
    name: str
    subject: str
    version: int


class _Version(msgspec.Struct, frozen=True, rename="camel"):
    """The value of a record in ``_schemas`` that registers a schema."""

    subject: str
    id: int
    schema: str
    schema_type: str | None = None
    references: tuple[_Reference, ...] | None = None

    @property
    def content(self) -> tuple[object, ...]:
        """All that decides how a record is decoded."""
        return self.schema_type or "AVRO", self.schema, self.references or ()


class Catalog:
    """The schemas of one side. It follows their topic from pass to pass."""

    def __init__(self, side: Side) -> None:
        self.versions: dict[bytes | None, _Version] = {}  # by the keys of their records
        self._side = side
        self._origin: int | None = None
        self._offset = 0

    async def update(self, topic: TopicState | None) -> None:
        """Read the new records of ``_schemas``. None means that the side has no such topic."""
        if topic is None:
            self.versions, self._origin = {}, None
            return
        if topic.origin != self._origin:
            self.versions, self._origin, self._offset = {}, topic.origin, 0
        extent = topic.partitions[0]
        replica = Replica(self._side, TopicPartition(SCHEMAS_TOPIC, 0), extent)
        async for records in replica.records(max(self._offset, extent.start), extent.stable):
            for record in records:
                self._apply(record)
        self._offset = extent.stable

    def _apply(self, record: Record) -> None:
        if record.value is None:
            self.versions.pop(record.key, None)
            return
        with suppress(msgspec.DecodeError, UnicodeError):  # settings, modes and deletions
            self.versions[record.key] = msgspec.json.decode(record.value, type=_Version)


def begins_with_id(fetched: Fetched) -> bool:
    """Return whether the first record of a read seems to refer to a schema."""
    records = (record for batch in fetched.batches for record in batch.records()[0])
    try:
        first = next(records)
    except StopIteration, KafkaError:  # a copy takes a batch even if it cannot be decoded
        return False
    return any(
        schema_id_of(data, first.headers, key=is_key) is not None
        for data, is_key in ((first.key, True), (first.value, False))
    )


class MissingSchemas:
    """The schemas of the source that the target lacks. It is false if there are none."""

    def __init__(self, source: Iterable[_Version] = (), target: Iterable[_Version] = ()) -> None:
        present = {(each.id, each.content) for each in target}
        contents = {content for _, content in present}
        self._subjects_by_id: dict[int, set[str]] = {}
        self._unknown_subjects: set[str] = set()  # with a schema that has no id at all there
        for each in source:
            if (each.id, each.content) not in present:
                self._subjects_by_id.setdefault(each.id, set()).add(each.subject)
            if each.content not in contents:
                self._unknown_subjects.add(each.subject)

    def __bool__(self) -> bool:
        return bool(self._subjects_by_id)

    async def first_used(self, replica: Replica, start: int) -> int | UUID | None:
        """Return one of these schemas that a partition's records use from ``start`` on."""
        topic = replica.tp.topic
        async with aclosing(replica.records(start, replica.extent.stable)) as reads:
            async for records in reads:
                for record in records:
                    for is_key in (False, True):
                        if (found := self._used_by(topic, record, is_key=is_key)) is not None:
                            return found
        return None

    def _used_by(self, topic: str, record: Record, *, is_key: bool) -> int | UUID | None:
        data = record.key if is_key else record.value
        found = schema_id_of(data, record.headers, key=is_key)
        if found is None or data is None:
            return None
        own_subject = f"{topic}-key" if is_key else f"{topic}-value"
        if isinstance(found, UUID):  # it follows from the content, and ``_schemas`` omits it
            return found if own_subject in self._unknown_subjects else None
        subjects = self._subjects_by_id.get(found, set())
        may_be_number = len(data) == _NUMBER_BYTES and own_subject not in subjects
        return found if subjects and not may_be_number else None
