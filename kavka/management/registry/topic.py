"""The store that keeps the registry's records in the topic ``_schemas``.

Every broker's registry reads the topic and can write to it. Each write request includes the log end
offset that the writer expects, and the partition leader rejects the write if the log ends
elsewhere. A successful writer has therefore seen all earlier writes, without a lock or a primary
registry. A rejected write leaves nothing in the topic, so the topic stays valid when it is
compacted, or when a copy gives its records different offsets.

A write that has timed out can still take effect: it may be in the leader's log beyond the high
watermark, or its request may be on its way. The log end offset reveals the first, whichever
registry wrote it. Any later record fences the second, because that moves the log end.

The leader adds a header with the cluster id to each record. If the last record lacks that header,
another registry or a mirror is writing to the topic, and this registry becomes read-only. The
exception is the last record that a whole restore has written, which the restore has marked.
"""

import asyncio
from base64 import urlsafe_b64decode
from collections.abc import Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

import msgspec

from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.admin.groups import list_groups
from kavka.client.admin.offsets import Offset, list_offsets
from kavka.client.admin.topics import NewTopic, Topic, create_topics, describe_topics
from kavka.client.connection import RETRIABLE_ERRORS, ClusterClient
from kavka.client.consumer.fetcher import fetch
from kavka.client.errors import error_for_code, unwrap
from kavka.management.registry.errors import Code, RegistryError
from kavka.management.registry.highest_ids import HighestIds
from kavka.management.registry.records import NO_CHANGE, Record
from kavka.management.registry.state import DEFAULT_LEVEL, State
from kavka.management.registry.store import OutcomeUnknown, TemporaryFailure
from kavka.management.store import Store
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import EARLIEST, LATEST
from kavka.protocol.messages.k30012_append_schemas import (
    TOPIC,
    TOPIC_CONFIGS,
    WRITER_HEADER,
    AppendSchemasRequest,
    AppendSchemasResponse,
    SchemaRecord,
)
from kavka.protocol.messages.k30018_read_stored_data import RESTORES, takeover_mark
from kavka.protocol.records.record import Record as FetchedRecord
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition
from kavka.runtime.loggers import get_logger
from kavka.wire_client import BrokerUnavailable

log = get_logger("kavka.management")

_PARTITION: Final = TopicPartition(TOPIC, 0)
_APPEND_TIMEOUT_MS: Final = 10_000
_REGISTRY_GROUP_PROTOCOL: Final = "sr"  # protocol type of other registries' election group
_TEMPORARY: Final = RETRIABLE_ERRORS | {
    ErrorCode.BROKER_NOT_AVAILABLE,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ErrorCode.REQUEST_TIMED_OUT,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
}


class _Mark(msgspec.Struct):
    """An entry that says everything with its name."""


class TopicStore:
    """The :class:`Store` that keeps the registry's records in the topic ``_schemas``."""

    def __init__(
        self,
        reader: ClusterClient,
        writer: ClusterClient,
        ids: HighestIds,
        cluster_id: str,
        replication_factor: int,
        default_level: str = DEFAULT_LEVEL,
    ) -> None:
        """Create the store. It has two clients so that reads do not wait behind a write."""
        self._reader = reader
        self._writer = writer
        self._ids = ids
        self._restores = Store(reader, RESTORES, _Mark)
        self._own_header = WRITER_HEADER, cluster_id.encode()
        self._replication_factor = replication_factor
        self._default_level = default_level
        self._leader = -1
        self._log_end = 0  # the leader's, at the last sync
        self._unanswered_at: Hashable = None  # the position of the last append without a response
        self._start_over("")

    def _start_over(self, topic_id: str) -> None:
        self.state = State(self._ids.of, self._default_level)
        self.is_loaded = False
        self.is_foreign = False
        self._has_own_records = False
        self._topic_id = topic_id
        self._offset = 0
        self._leader_epoch = -1
        self._is_compacted = False
        # The records of the last append that have not been read back yet, by offset.
        self._unconfirmed: dict[int, Record] | None = None

    @property
    def position(self) -> tuple[str, int]:
        return self._topic_id, self._offset

    @property
    def has_unconfirmed_write(self) -> bool:
        is_unreplicated = self._log_end > self._offset and not self.is_foreign
        return is_unreplicated or self._unanswered_at == self.position

    # -- reading --------------------------------------------------------------------------------

    async def sync(self) -> None:
        with _store_errors():
            partitions = await self._find_topic()
            end = await self._find_end()
            if end.offset < self._offset:
                if end.leader_epoch < self._leader_epoch:
                    raise KafkaError(ErrorCode.FENCED_LEADER_EPOCH, "its leader is out of date")
                log.error("Schema registry topic lost records, reloading it topic=%s", TOPIC)
                self._start_over(self._topic_id)
            self._leader_epoch = max(self._leader_epoch, end.leader_epoch)
            while self._offset < end.offset:
                await self._read_more()
            if partitions > 1 and not self._has_own_records:
                await self._require_empty(range(1, partitions))
            if self.is_foreign:
                await self._accept_restore()
            self.is_loaded = True

    async def _find_end(self) -> Offset:
        """Note the leader's log end offset, and return the end of the committed records."""
        latest = {_PARTITION: LATEST}
        log_end = unwrap(await list_offsets(self._reader, latest, unreplicated=True), _PARTITION)
        self._log_end = log_end.offset
        if log_end.offset == self._offset:
            return log_end
        # Unlike Fetch, this fails until a new leader's high watermark has caught up, so it never
        # returns an outdated end offset.
        return unwrap(await list_offsets(self._reader, latest, committed=True), _PARTITION)

    async def _accept_restore(self) -> None:
        """Take the topic over, if it ends where a whole restore has left it."""
        position = self.position
        with suppress(KafkaError, BrokerUnavailable):  # reading goes on without ZooKeeper
            is_marked = await self._restores.get(takeover_mark(*position)) is not None
            if is_marked and not await self._has_rival() and position == self.position:
                self.is_foreign = False

    async def recall_ids(self) -> None:
        await self._ids.load()

    async def _require_empty(self, indexes: range) -> None:
        """Reject a copied topic whose records are spread over partitions, as some would be missed.

        Partitions that are added to a topic that this cluster's registry has written are ignored.
        """
        others = [TopicPartition(TOPIC, index) for index in indexes]
        ends = await list_offsets(self._reader, dict.fromkeys(others, LATEST))
        if any(unwrap(ends, each).offset for each in others):
            raise KafkaError(ErrorCode.INVALID_PARTITIONS, "all its records must be in partition 0")

    async def _find_topic(self) -> int:
        """Look up the topic's id and the leader of partition 0, and return the partition count."""
        topic = await self._describe_or_create()
        if (topic.id or "") != self._topic_id:
            self._start_over(topic.id or "")
        leader = topic.partitions[0].leader
        if leader is None:
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "it has no leader")
        self._leader = self._reader.leaders[_PARTITION] = leader
        return len(topic.partitions)

    async def _describe_or_create(self) -> Topic:
        async def describe() -> Topic | KafkaError:
            return (await describe_topics(self._reader, [TOPIC]))[TOPIC]

        async def describe_created() -> Topic:
            topic = await describe()
            if isinstance(topic, KafkaError) or not topic.partitions:
                raise error_for_code(ErrorCode.LEADER_NOT_AVAILABLE)  # retriable
            return topic

        topic = await describe()
        if isinstance(topic, Topic) and topic.partitions:
            return topic
        new = NewTopic(TOPIC, 1, self._replication_factor, TOPIC_CONFIGS)
        # A lost response may be retried, because an existing topic is as good as a new one.
        error = (await self._reader.with_retries(lambda: create_topics(self._reader, [new])))[TOPIC]
        if error is not None and error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
            raise error
        return await self._reader.with_retries(describe_created)

    async def _read_more(self) -> None:
        start = self._offset
        fetched = (await fetch(self._reader, {_PARTITION: start}, committed=True))[_PARTITION]
        if not isinstance(fetched, KafkaError):
            decoded = await asyncio.to_thread(
                lambda: [record for batch in fetched.batches for record in batch.records()[0]]
            )
            for record in decoded:
                self._apply(record)
            self._offset = fetched.next_offset
            self._ids.note(self.state.highest_ids)
        elif fetched.code is ErrorCode.OFFSET_OUT_OF_RANGE:
            offsets = await list_offsets(self._reader, {_PARTITION: EARLIEST})
            self._offset = max(start, unwrap(offsets, _PARTITION).offset)
        else:
            raise fetched
        if self._offset == start:
            raise KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, f"offset {start} cannot be read yet")

    def _apply(self, record: FetchedRecord) -> None:
        self.is_foreign = self._own_header not in record.headers
        self._has_own_records |= not self.is_foreign
        stored = Record(record.key or b"", record.value)
        if self._unconfirmed and self._unconfirmed.get(record.offset) == stored:
            del self._unconfirmed[record.offset]
        try:
            self.state.apply(stored)
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            log.warning(
                "Skipping a malformed record: %s topic=%s offset=%d", error, TOPIC, record.offset
            )

    # -- writing --------------------------------------------------------------------------------

    async def append(
        self, records: Sequence[Record], position: Hashable, *, take_over: bool = False
    ) -> bool:
        topic_id, offset = self.position
        if position != (topic_id, offset):
            return False
        with _store_errors():
            if not take_over and (self.is_foreign or (offset == 0 and await self._has_rival())):
                raise RegistryError(
                    Code.NOT_PERMITTED,
                    f"The registry is read-only, because another registry or a mirror uses the "
                    f"topic {TOPIC}. Stop that one, then take over with PUT /mode?force=true and "
                    'the body {"mode": "READWRITE"}',
                )
            await self._require_compaction()
            # Set before sending, because a concurrent sync may read the records at any time.
            self._unconfirmed = dict(enumerate(records, offset))
            if not await self._send(records, topic_id, offset):
                return False
        written = State()
        for each in records:
            written.apply(each)
        self._ids.note(written.highest_ids)
        await self._ids.wait_until_saved()
        return True

    def has_landed(self) -> bool:
        return self._unconfirmed == {}

    async def fence_lost_write(self) -> None:
        if self._unanswered_at == self.position:
            with _store_errors(), suppress(OutcomeUnknown):  # the next sync shows the outcome
                await self._send([NO_CHANGE], *self.position)

    async def _send(self, records: Sequence[Record], topic_id: str, offset: int) -> bool:
        request = AppendSchemasRequest(
            topic_id=urlsafe_b64decode(f"{topic_id}==") or ZERO_UUID,
            expected_offset=offset,
            timeout_ms=_APPEND_TIMEOUT_MS,
            records=[SchemaRecord(key=each.key, value=each.value) for each in records],
        )
        try:
            try:
                response = await self._writer.send(request, AppendSchemasResponse, self._leader)
            except BaseException:  # also the cancellation at a request's deadline
                self._unanswered_at = topic_id, offset
                raise
            if response.error_code not in (ErrorCode.NONE, ErrorCode.INVALID_UPDATE_VERSION):
                raise error_for_code(response.error_code)
        except (KafkaError, BrokerUnavailable) as error:
            if not _is_temporary(error):
                raise
            self._writer.invalidate_metadata()
            raise OutcomeUnknown(str(error)) from error
        return response.error_code == ErrorCode.NONE

    async def _has_rival(self) -> bool:
        """Return whether another schema registry is running against this cluster.

        An empty topic has no records that would reveal one, so this looks for the group in which
        such registries elect their primary.
        """
        return any(
            each.protocol_type == _REGISTRY_GROUP_PROTOCOL and each.state not in ("Empty", "Dead")
            for each in await list_groups(self._writer)
        )

    async def _require_compaction(self) -> None:
        """Raise RegistryError unless the topic has ``cleanup.policy=compact``.

        With any other policy, as in an auto-created topic, retention would delete schemas.
        """
        if self._is_compacted:
            return
        configs = await describe_configs(
            self._writer, ConfigResource.TOPIC, [TOPIC], only=["cleanup.policy"]
        )
        if [each.value for each in unwrap(configs, TOPIC)] != ["compact"]:
            raise RegistryError(
                Code.NOT_PERMITTED,
                f"Retention would delete schemas. Set cleanup.policy=compact on the topic {TOPIC}",
            )
        self._is_compacted = True


@contextmanager
def _store_errors() -> Iterator[None]:
    try:
        yield
    except (KafkaError, BrokerUnavailable) as error:
        kind = TemporaryFailure if _is_temporary(error) else RegistryError
        raise kind(Code.STORE_FAILED, f"The topic {TOPIC} is unavailable: {error}") from error


def _is_temporary(error: KafkaError | BrokerUnavailable) -> bool:
    return not isinstance(error, KafkaError) or error.code in _TEMPORARY
