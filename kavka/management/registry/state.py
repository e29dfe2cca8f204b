"""The registry's in-memory state, which is built by replaying the records in its topic.

The state does not depend on the records' offsets, and it is the same before and after the topic is
compacted.
"""

from collections.abc import Callable, Iterable
from typing import Final
from uuid import UUID

import msgspec

from kavka.management.registry import records, subjects
from kavka.management.registry.errors import Code, RegistryError
from kavka.management.registry.model import LATEST, READWRITE, Config, Content, Version
from kavka.management.registry.records import Key, Record
from kavka.schemas.errors import show

_VersionKey = tuple[str, int]

DEFAULT_LEVEL: Final = "BACKWARD"


class _Index[K]:
    """An index that maps each key to a list of (subject, version number), in insertion order."""

    def __init__(self) -> None:
        self._entries: dict[K, dict[_VersionKey, None]] = {}

    def add(self, key: K, version: Version) -> None:
        self._entries.setdefault(key, {})[version.key] = None

    def remove(self, key: K, version: Version) -> None:
        del self._entries[key][version.key]
        if not self._entries[key]:
            del self._entries[key]

    def get(self, key: K) -> Iterable[_VersionKey]:
        return self._entries.get(key, ())


class State:
    """Subjects, configs and modes. Only :meth:`apply` changes them."""

    def __init__(
        self, used_elsewhere: Callable[[str], int] = lambda _: 0, default_level: str = DEFAULT_LEVEL
    ) -> None:
        """Create an empty state.

        ``used_elsewhere`` returns a context's highest id in records that the topic may have lost.
        ``default_level`` is the compatibility level where no stored config has one.
        """
        self._used_elsewhere = used_elsewhere
        self._default_config = Config(compatibility_level=default_level)
        self.configs: dict[str, Config] = {}  # by scope
        self.modes: dict[str, str] = {}  # by scope
        self.contexts: set[str] = set()  # the contexts that have a CONTEXT record
        self.stored_bytes = 0
        self._subjects: dict[str, dict[int, Version]] = {}
        self.highest_ids: dict[str, int] = {}  # of the applied records, by context
        self._by_id: _Index[tuple[str, int]] = _Index()  # by context and id
        self._by_guid: _Index[UUID] = _Index()
        self._by_digest: _Index[tuple[str, bytes]] = _Index()  # by context and digest
        self._referrers: _Index[_VersionKey] = _Index()
        self._by_name: _Index[str] = _Index()  # of the other contexts, by unqualified subject
        self._sizes: dict[Key, int] = {}
        self._other_spellings: dict[Key, set[bytes]] = {}

    # -- replaying ------------------------------------------------------------------------------

    def apply(self, record: Record) -> None:
        """Apply the next record of the topic. Raises DecodeError if the record is malformed."""
        key, value = records.decode_key(record.key), record.value
        match key.type:
            case records.SCHEMA:
                version = None if value is None else self._decode_version(key, value)
                self._remove(key.name, key.version)
                if version is not None:
                    self._add(version)
            case records.CONFIG if value is None:
                self.configs.pop(key.name, None)
            case records.CONFIG if value is not None:
                self.configs[key.name] = records.decode_config(value)
            case records.MODE if value is None:
                self.modes.pop(key.name, None)
            case records.MODE if value is not None:
                self.modes[key.name] = records.decode_mode(value)
            case records.CONTEXT if value is None:
                self.contexts.discard(key.name)
            case records.CONTEXT:
                self.contexts.add(key.name)
            case records.DELETE_SUBJECT:
                if value is not None:
                    self._soft_delete(key.name, records.decode_deletion(value))
            case records.HIGHEST_ID if value is not None:
                self._note_id(key.name, records.decode_highest_id(value))
            case records.CLEAR_SUBJECT if value is not None:
                for each in self.versions_in(key.name):
                    if each.deleted:
                        self._remove(*each.key)
                return
            case _:
                return
        self._account(key, record)

    def _decode_version(self, key: Key, value: bytes) -> Version:
        try:
            return records.decode_version(key, value)
        except msgspec.ValidationError:
            # The schema cannot be loaded, but the registry that wrote it has given its id to
            # clients. Remember the id so that it is not reused.
            self._note_id(subjects.context_of(key.name), records.decode_highest_id(value))
            raise

    def _add(self, version: Version) -> None:
        context, name = subjects.split(version.subject)
        self._subjects.setdefault(version.subject, {})[version.number] = version
        if context != subjects.DEFAULT_CONTEXT:
            self._by_name.add(name, version)
        self._by_id.add((context, version.id), version)
        self._by_guid.add(version.guid, version)
        self._by_digest.add((context, version.content.digest), version)
        for target in _targets(version):
            self._referrers.add(target, version)
        self._note_id(context, version.id)

    def _remove(self, subject: str, number: int) -> None:
        version = self.find(subject, number)
        if version is None:
            return
        context, name = subjects.split(subject)
        if context != subjects.DEFAULT_CONTEXT:
            self._by_name.remove(name, version)
        del self._subjects[subject][number]
        if not self._subjects[subject]:
            del self._subjects[subject]
        self._by_id.remove((context, version.id), version)
        self._by_guid.remove(version.guid, version)
        self._by_digest.remove((context, version.content.digest), version)
        for target in _targets(version):
            self._referrers.remove(target, version)

    def _soft_delete(self, subject: str, highest: int) -> None:
        for each in self.versions(subject):
            if each.number <= highest:
                self._subjects[subject][each.number] = each._replace(deleted=True)

    def _note_id(self, context: str, schema_id: int) -> None:
        self.highest_ids[context] = max(self.highest_ids.get(context, 0), schema_id)

    def _account(self, key: Key, record: Record) -> None:
        self.stored_bytes -= self._sizes.pop(key, 0)
        if record.value is None:
            self._other_spellings.get(key, set()).discard(record.key)
            return
        self._sizes[key] = size = len(record.key) + len(record.value)
        self.stored_bytes += size
        if record.key != key.encode():
            self._other_spellings.setdefault(key, set()).add(record.key)

    # -- stored records -------------------------------------------------------------------------

    @property
    def entries(self) -> int:
        """The number of record keys in the topic whose latest record is not a tombstone."""
        return len(self._sizes)

    def tombstones(self, key: Key) -> list[Record]:
        """Return the tombstones that delete ``key``, or an empty list if it has no value.

        Another registry may have encoded the same key as different bytes, which compaction treats
        as a different key. Each encoding therefore gets its own tombstone. Otherwise the other
        registry's record would take effect again once compaction has removed our tombstone.
        """
        if key not in self._sizes:
            return []
        spellings = (*sorted(self._other_spellings.get(key, ())), key.encode())
        return [Record(each, None) for each in spellings]

    # -- subjects and versions ------------------------------------------------------------------

    def subjects(self, *, deleted: bool = False) -> list[str]:
        """Return the sorted subject names.

        Subjects whose versions are all soft-deleted are included only if ``deleted`` is true.
        """
        return sorted(
            subject
            for subject, versions in self._subjects.items()
            if deleted or not all(each.deleted for each in versions.values())
        )

    def versions(self, subject: str, *, deleted: bool = False) -> list[Version]:
        """Return a subject's versions, oldest first.

        Soft-deleted versions are included only if ``deleted`` is true.
        """
        versions = self._subjects.get(subject, {})
        return [versions[n] for n in sorted(versions) if deleted or not versions[n].deleted]

    def versions_in(self, scope: str) -> list[Version]:
        """Return all versions of a subject or context, including soft-deleted ones."""
        names = [scope] if subjects.is_subject(scope) else self._subjects
        return [
            version
            for name in names
            if subjects.is_in_scope(name, scope)
            for version in self.versions(name, deleted=True)
        ]

    def namesakes(self, subject: str) -> list[str]:
        """Return the subjects that a read of ``subject`` searches, in order.

        A subject of the default context is followed by those of its name in the other contexts.
        """
        context, name = subjects.split(subject)
        if context != subjects.DEFAULT_CONTEXT:
            return [subject]
        others = {other for other, _ in self._by_name.get(name)}
        return [subject, *sorted(others, key=subjects.context_of)]

    def search(self, subject: str, number: int, *, deleted: bool) -> Version | None:
        """Return a version of the first namesake that has it. ``number`` may be ``LATEST``."""
        for each in self.namesakes(subject):
            if number == LATEST:
                version = next(reversed(self.versions(each, deleted=deleted)), None)
                if version is not None and self.is_shadowed(version, subject):
                    continue
            else:
                version = self.find(each, number)
            if version is not None and (deleted or not version.deleted):
                return version
        return None

    def find(self, subject: str, number: int) -> Version | None:
        """Return a version, even if it is soft-deleted."""
        return self._subjects.get(subject, {}).get(number)

    def require_versions(self, subject: str, *, deleted: bool = False) -> list[Version]:
        """Return :meth:`versions`, or raise RegistryError if there are none."""
        if versions := self.versions(subject, deleted=deleted):
            return versions
        raise RegistryError(Code.SUBJECT_NOT_FOUND, f"Subject {show(subject)} not found.")

    def require_version(self, subject: str, number: int, *, deleted: bool = False) -> Version:
        """Return a subject's version, or raise RegistryError. ``number`` may be ``LATEST``."""
        version = self.find(subject, number)
        if version is not None and (deleted or not version.deleted):
            return version
        versions = self.require_versions(subject, deleted=deleted)
        if number == LATEST:
            return versions[-1]
        raise RegistryError(Code.VERSION_NOT_FOUND, f"Version {number} not found.")

    # -- schemas: the results include soft-deleted versions ---------------------------------------

    def with_id(self, context: str, schema_id: int) -> list[Version]:
        return self._resolve(self._by_id.get((context, schema_id)))

    def search_id(self, schema_id: int, subject: str) -> list[Version]:
        """Return the versions with an id, in the context of the first namesake that has the id.

        If none has it, the context of ``subject`` applies.
        """
        for name in self.namesakes(subject):
            versions = self.with_id(subjects.context_of(name), schema_id)
            if any(each.subject == name for each in versions):
                return versions
        return self.with_id(subjects.context_of(subject), schema_id)

    def is_shadowed(self, version: Version, subject: str) -> bool:
        """Return whether an earlier namesake of ``subject`` also has the id of ``version``.

        A writer must not get that id, because readers would decode its records with the other
        schema.
        """
        return all(each.key != version.key for each in self.search_id(version.id, subject))

    def with_guid(self, guid: UUID) -> list[Version]:
        return self._resolve(self._by_guid.get(guid))

    def with_content(self, context: str, content: Content) -> list[Version]:
        return self._resolve(self._by_digest.get((context, content.digest)))

    def referrers(self, version: Version) -> list[Version]:
        return self._resolve(self._referrers.get(version.key))

    def dependent_subjects(self, version: Version) -> set[str]:
        """Return the subjects with a version that references ``version``, even indirectly."""
        found: set[_VersionKey] = set()
        pending = [version.key]
        while pending:
            referrers = set(self._referrers.get(pending.pop())) - found
            found |= referrers
            pending += referrers
        return {subject for subject, _ in found}

    def highest_id(self, context: str) -> int:
        """Return the highest id that a context has ever had, or 0."""
        return max(self.highest_ids.get(context, 0), self._used_elsewhere(context))

    def all_contexts(self) -> list[str]:
        used = map(subjects.context_of, self._subjects)
        return sorted({subjects.DEFAULT_CONTEXT, *self.contexts, *used})

    def _resolve(self, keys: Iterable[_VersionKey]) -> list[Version]:
        return [self._subjects[subject][number] for subject, number in keys]

    # -- configs and modes ----------------------------------------------------------------------

    def config(self, scope: str) -> Config:
        """Return the config of a subject or context, including inherited settings."""
        config = self._default_config
        for each in reversed(subjects.scopes_of(scope)):
            if each in self.configs:
                config = config.updated(self.configs[each])
        return config

    def mode(self, scope: str) -> str:
        """Return the mode of a subject or context, which is inherited if it has none of its own."""
        modes = (self.modes.get(each) for each in subjects.scopes_of(scope))
        return next(filter(None, modes), READWRITE)

    def resolve_alias(self, subject: str) -> str:
        """Return the subject that ``subject`` is an alias for, or else ``subject``."""
        config = self.configs.get(subject)
        if config is None or not config.alias:
            return subject
        return subjects.qualify(config.alias, subjects.context_of(subject))


def _targets(version: Version) -> set[_VersionKey]:
    context = subjects.context_of(version.subject)
    return {
        (subjects.qualify(each.subject, context), each.version)
        for each in version.content.references
    }
