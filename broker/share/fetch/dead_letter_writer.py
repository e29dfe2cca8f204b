"""Writing dead letters to a group's dead-letter topic (Kafka's ``ShareGroupDLQStateManager``).

A write is one attempt, and holds no state: the share partition keeps the offsets that wait, and
tries again. Kafka instead gives up after a few attempts, and the letters are lost.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from kavka.broker.cluster.inter_broker_client import InterBrokerClient
from kavka.broker.fetch.conversion import verify_slice
from kavka.broker.share.dead_letter_topic import append_dead_letters
from kavka.broker.share.fetch import dead_letters
from kavka.broker.share.fetch.dead_letters import Letter
from kavka.broker.share.fetch.in_flight import FailedRange
from kavka.broker.share.fetch.reader import ReadableBatches
from kavka.broker.share.fetch.services import ShareFetchServices
from kavka.config.dead_letters import AUTO_CREATE, MISSING, PREFIX, name_problem
from kavka.config.limits import CONCURRENT_DEAD_LETTER_WRITES_MAX, DEAD_LETTER_BYTES_PER_WRITE_MAX
from kavka.config.topic import DEAD_LETTERS_ENABLE
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30015_append_dead_letters import (
    AppendDeadLettersRequest,
    AppendDeadLettersResponse,
)
from kavka.replication.controller.operations import NewTopic
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.storage.log.fetch_slice import EncryptedSlice, FetchSlice
from kavka.storage.log.log import Log

log = get_logger("kavka.share")

_TIMEOUT_MS: Final = 5_000  # for replication, and for creating the topic
_NETWORK_SECONDS: Final = 2.0  # allowed in addition
_REQUEST_OVERHEAD: Final = 1024  # bytes besides the batch
_TOO_LARGE: Final = (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE)


class DeadLetterWriter:
    """The writer of the dead letters of all share partitions that this broker leads."""

    def __init__(self, broker: ShareFetchServices) -> None:
        self._broker = broker
        peers = broker.peers
        self._client = None if peers is None else InterBrokerClient(peers, broker.metadata)
        self._slots = asyncio.Semaphore(CONCURRENT_DEAD_LETTER_WRITES_MAX)
        self._tasks: dict[asyncio.Task[None], None] = {}  # a dict, to cancel in a fixed order
        self._closed = False

    def start(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run a share partition's attempts in a task that ``close`` cancels."""
        if not self._closed:
            task = start_restarting(work, self._broker.loop)
            self._tasks[task] = None
            task.add_done_callback(self._tasks.pop)

    def close(self) -> None:
        """Stop writing. The next leader finds the waiting records in the stored state."""
        self._closed = True
        for task in self._tasks:
            task.cancel()
        if self._client is not None:
            self._client.close()

    async def write(self, group_id: str, source: Log, failed: Sequence[FailedRange]) -> int:
        """Write the letters of the first failed records, and return the last offset that is done.

        Raises KafkaError with a message for the operator.
        """
        config = self._broker.group_configs.get(group_id)
        topic = config.errors_deadletterqueue_topic_name
        if not topic:
            log.warning(
                "Archived records without dead letters because the group no longer has a "
                "dead-letter topic group=%.128s partition=%s first_offset=%d last_offset=%d",
                group_id,
                source.topic_partition,
                failed[0].first_offset,
                failed[-1].last_offset,
            )
            return failed[-1].last_offset
        if topic == source.topic_partition.topic:
            return failed[-1].last_offset  # their letters would fail too, and so on without end
        try:
            async with self._slots:
                letters, is_secret = dead_letters.first_letters(failed), False
                if config.errors_deadletterqueue_copy_record_enable:
                    letters, is_secret = await self._copy(source, letters)
                else:
                    letters = await self._find_markers(source, letters)
                due = [each for each in letters if not each.is_marker]
                if not due:
                    return letters[-1].offset
                await self._require_topic(topic, is_secret)
                return await self._send(group_id, source, topic, due, is_secret)
        except KafkaError as error:
            raise KafkaError(error.code, f"cannot write to {topic}: {error}") from None

    async def _copy(self, source: Log, letters: list[Letter]) -> tuple[list[Letter], bool]:
        """Return the first letters with their records' copies, and whether those are encrypted."""
        first, start = letters[0].offset, source.log_start_offset
        is_secret = source.config.encryption_enable
        if first < start:
            gone = [each for each in letters if each.offset < start]
            return [each.without_copy(dead_letters.DELETED) for each in gone], is_secret
        covered, stored = await self._read(source, letters)
        copy = partial(dead_letters.with_copies, covered, stored)
        is_secret |= isinstance(stored, EncryptedSlice)
        return await self._broker.conversions.run(copy), is_secret

    async def _find_markers(self, source: Log, letters: list[Letter]) -> list[Letter]:
        """Return the first letters, with those of transaction markers identified."""
        if gone := [each for each in letters if each.offset < source.log_start_offset]:
            return gone
        try:
            covered, stored = await self._read(source, letters)
            identify = partial(dead_letters.with_markers, covered, stored)
            return await self._broker.conversions.run(identify)
        except KafkaError:  # letters without copies need not wait for a damaged log's repair
            return letters

    async def _read(self, source: Log, letters: list[Letter]) -> tuple[list[Letter], FetchSlice]:
        """Return the first letters, and the verified batches that hold their offsets."""
        first = letters[0].offset
        stored = source.read(first, DEAD_LETTER_BYTES_PER_WRITE_MAX, source.log_end_offset)
        last = first
        if stored.size:  # otherwise compaction has removed the rest of the log
            with source.health.during("read"):
                batches = ReadableBatches(source, stored)
                last = batches.batch_end(letters[-1].offset)
                stored = batches.slice(first, last)
            if (damage := await verify_slice(self._broker.logs, source, stored)) is not None:
                raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"offset {damage} is damaged")
        return [each for each in letters if each.offset <= last], stored

    async def _require_topic(self, topic: str, is_secret: bool) -> None:
        """Raise KafkaError unless the topic's name is allowed, and it exists or can be created."""
        broker = self._broker
        if problem := name_problem(topic, broker.config.get_str(PREFIX)):
            raise KafkaError(ErrorCode.INVALID_CONFIG, problem)
        if topic in broker.metadata.topics:
            return
        if not broker.config.get_bool(AUTO_CREATE):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, MISSING)
        configs = {DEAD_LETTERS_ENABLE: "true", "message.timestamp.type": "CreateTime"}
        if is_secret:
            configs["encryption.enable"] = "true"
        new = NewTopic(topic, configs=configs)
        (created,) = await broker.controller.create_topics([new], timeout_ms=_TIMEOUT_MS)
        if created.error is None:
            log.info("Dead-letter topic created topic=%s", topic)
        elif created.error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
            raise created.error

    async def _send(
        self,
        group_id: str,
        source: Log,
        topic: str,
        letters: list[Letter],
        is_secret: bool,
    ) -> int:
        """Append as many of the letters as the topic takes at once; return the last's offset."""
        broker = self._broker
        origin = source.topic_partition
        request = AppendDeadLettersRequest(
            topic=topic,
            needs_encryption=is_secret,
            timeout_ms=_TIMEOUT_MS,
            sync=source.config.syncs_writes,
        )
        while True:
            encode = partial(dead_letters.encode, letters, group_id, origin, broker.clock.wall_ms())
            request.records = await broker.conversions.run(encode)
            try:
                await self._append(request, origin.partition)
                return letters[-1].offset
            except KafkaError as error:
                if error.code not in _TOO_LARGE:
                    raise
                if len(letters) > 1:
                    letters = letters[: len(letters) // 2]
                elif letters[0].key or letters[0].value:  # one record must not stall the group
                    letters = [letters[0].without_copy(dead_letters.TOO_LARGE)]
                else:
                    raise

    async def _append(self, request: AppendDeadLettersRequest, source_index: int) -> None:
        """Send a batch to the leader of the partition that Kafka would choose."""
        broker, metadata = self._broker, self._broker.metadata
        found = metadata.topics.get(request.topic)
        request.partition = source_index % len(found.partitions) if found else 0
        state = metadata.partition(request.topic, request.partition)
        if state is not None and state.leader == broker.node_id:
            await append_dead_letters(broker, request)
            return
        if state is None or self._client is None or not metadata.is_alive(state.leader):
            raise KafkaError(
                ErrorCode.LEADER_NOT_AVAILABLE, f"partition {request.partition} has no leader"
            )
        size = len(request.records or b"") + _REQUEST_OVERHEAD
        if size > broker.config.get_int("socket.request.max.bytes"):
            raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE)  # the leader would only disconnect
        try:
            async with asyncio.timeout(_TIMEOUT_MS / 1000 + _NETWORK_SECONDS):
                sent = await self._client.send(state.leader, request, AppendDeadLettersResponse, 0)
        except TimeoutError:
            sent = None
        if sent is None:
            raise KafkaError(ErrorCode.NETWORK_EXCEPTION, f"broker {state.leader} did not respond")
        if sent.error_code:
            raise KafkaError(ErrorCode(sent.error_code), sent.error_message)
