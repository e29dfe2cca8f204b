"""Matching of records by content, for searches and live tails."""

import asyncio
from collections.abc import Iterable
from typing import Final
from uuid import UUID

from kavka.client.consumer.deserializers import BYTES, PARTS, Decoded, Part, RecordDecoder
from kavka.client.consumer.filters import Filter, Subject, Verdict
from kavka.client.consumer.found import FoundRecord, name_bytes
from kavka.client.consumer.prefilter import Prefilter, prefilter_for
from kavka.client.consumer.search_text import Needles, SearchText, may_contain

_SCHEMAS_MAX: Final = 1_000
_AT_ONCE: Final = 100  # records that are tested before other tasks may run


class Matcher:
    """A selector of the records that meet all of the given search criteria.

    ``key`` must equal the record's whole key. ``contains`` must occur in the key, the value or a
    header. Both criteria can match either the raw bytes or the deserialized text.

    A record is *unreadable* if it does not match, but might if its key or value could be decoded.
    """

    def __init__(
        self,
        decoder: RecordDecoder,
        key: bytes | None = None,
        contains: bytes | None = None,
        where: Filter | None = None,
        ignore_case: bool = False,
    ) -> None:
        self._decoder = decoder
        self._key = None if key is None else SearchText(key, ignore_case)
        self._contains = None if contains is None else SearchText(contains, ignore_case)
        self._where = where.ignoring_case() if where is not None and ignore_case else where
        self._schema_needles: dict[tuple[SearchText, Part, int | UUID], Needles] = {}
        self._decoded: dict[Part, Decoded | None] = {}  # of the record that is being tested
        self.undecoded = 0  # records that were ruled out by their bytes
        self.unreadable = 0
        self._filtered = False
        self._unseen = [] if where is None else list(where.conditions())

    @property
    def missing_fields(self) -> list[str]:
        """The fields that the filter refers to, but that none of the records tested so far has."""
        return list(dict.fromkeys(each.field for each in self._unseen if self._filtered))

    @property
    def has_seen_fields(self) -> bool:
        """Whether each of the filter's fields has occurred in a record."""
        return not self._unseen

    def prefilter(self, topic: str) -> Prefilter | None:
        """Return a prefilter that passes every matching record of ``topic``, if there is one."""
        return prefilter_for(
            topic, self._decoder, key=self._key, contains=self._contains, where=self._where
        )

    async def select(
        self, records: Iterable[FoundRecord], unreadable: list[int] | None = None
    ) -> list[FoundRecord]:
        """Return the matching records, and add the offsets of unreadable ones to ``unreadable``."""
        if self._key is None and self._contains is None and self._where is None:
            return list(records)
        matches = []
        for count, record in enumerate(records, 1):
            verdict = await self._judge(record)
            if verdict:
                matches.append(record)
            elif verdict is None:
                self.unreadable += 1
                if unreadable is not None:
                    unreadable.append(record.offset)
            elif not self._decoded:
                self.undecoded += 1
            self._decoded.clear()
            if count % _AT_ONCE == 0:
                await asyncio.sleep(0)
        return matches

    async def _judge(self, record: FoundRecord) -> Verdict:
        has_key = self._key is None or await self._has_key(record, self._key)
        if has_key is False:
            return False
        has_text = self._contains is None or await self._has_text(record, self._contains)
        if has_text is False:
            return False
        passes = self._where is None or await self._passes(record, self._where)
        return passes and has_key and has_text

    async def _has_key(self, record: FoundRecord, text: SearchText) -> Verdict:
        if record.key is None:
            return False
        return text.equals(record.key) or await self._in_decoded(record, "key", text)

    async def _has_text(self, record: FoundRecord, text: SearchText) -> Verdict:
        if text.occurs_in(record.value or b"") or text.occurs_in(record.key or b""):
            return True
        for name, data in record.headers:
            if text.occurs_in(name_bytes(name)) or text.occurs_in(data or b""):
                return True
        verdict: Verdict = False
        for part in PARTS:
            if found := await self._in_decoded(record, part, text):
                return True
            if found is None:
                verdict = None
        return verdict

    async def _in_decoded(self, record: FoundRecord, part: Part, text: SearchText) -> Verdict:
        """Test a key or value whose bytes do not match. Decode it only if that could help."""
        data = getattr(record, part)
        if data is None:
            return False
        if schema_id := self._decoder.schema_id(record, part):
            needles = self._schema_needles.get((text, part, schema_id))
            if needles is None and len(self._schema_needles) < _SCHEMAS_MAX:
                schema = await self._decoder.schema(schema_id, record.topic, part)
                needles = () if schema is None else text.needles_for(schema)
                self._schema_needles[text, part, schema_id] = needles
            if needles and not may_contain(data, needles):
                return False
        elif self._decoder.is_verbatim(part):
            return False
        decoded = await self._decode(record, part)
        assert decoded is not None
        if decoded.format == BYTES:
            return None if decoded.error else False
        matches = text.equals if text is self._key else text.occurs_in
        return any(matches(each.encode()) for each in {decoded.text, decoded.text_with_numbers})

    async def _passes(self, record: FoundRecord, where: Filter) -> Verdict:
        key, value = await self._decode(record, "key"), await self._decode(record, "value")
        subject = Subject(record, key, value)
        self._filtered = True
        if self._unseen:
            self._unseen = [each for each in self._unseen if not subject.select(each.path)]
        if where.holds(subject):
            return True
        return None if where.verdict(subject) is None else False

    async def _decode(self, record: FoundRecord, part: Part) -> Decoded | None:
        if part not in self._decoded:
            self._decoded[part] = await getattr(self._decoder, part)(record)
        return self._decoded[part]
