"""The stored form of a background task, and the handle through which it saves its progress."""

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final, Literal

import msgspec

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.texts import StoredText

if TYPE_CHECKING:
    from kavka.client.connection import ClusterClient
    from kavka.client.registry.codec import SchemaCodec
    from kavka.management.store import Store


State = Literal["executing", "success", "failed"]


class Task(msgspec.Struct, frozen=True, kw_only=True):
    """A background task, as kept in the metadata store. Times are Unix timestamps in ms."""

    kind: str
    person: str  # user whose permissions the task runs with
    address: str
    by_token: bool
    credentials: tuple[str, ...] | None = None  # see kavka.management.credentials
    parameters: dict[str, Any]
    broker: int  # broker whose console runs or last ran the task
    created_ms: int
    updated_ms: int
    state: State = "executing"
    done: int = 0
    total: int = 0  # 0 if unknown
    checkpoint: dict[str, Any] | None = None  # state from which the task resumes
    result: dict[str, Any] | None = None
    error: str | None = None
    code: str | None = None  # Kafka error name
    cancelled_by: str | None = None
    withdrawn: dict[str, list[int]] = {}  # partitions that users have cancelled singly, by topic
    texts: list[StoredText] = []  # message ids and arguments for translating the purpose and error

    @property
    def executing(self) -> bool:
        """Whether the task is still running."""
        return self.state == "executing"


class TaskFailure(Exception):
    """A task failed permanently. The message is shown to the user."""


_MS: Final = 1000


class TaskTakenOver(Exception):
    """Another broker's web console has taken over the background task, or the task was deleted."""


class TaskCancelled(Exception):
    """A user has cancelled the task."""


class Job:
    """The handle of a running background task: its parameters, cluster client and checkpoints."""

    def __init__(
        self,
        store: "Store[Task]",
        name: str,
        task: Task,
        version: int,
        cluster: "ClusterClient",
        directory: str,
        schemas: "SchemaCodec | None",
    ) -> None:
        self.name = name
        self.task = task
        self.cluster = cluster
        """Client with the permissions of the user who started the task."""
        self.directory = directory
        """Directory for the task's files on this broker."""
        self.schemas = schemas
        """Decoder for records that have a schema, or None without a schema registry."""
        self.started = asyncio.Event()
        """An event that is set when the task saves its first checkpoint, or ends."""
        self._store = store
        self._version = version
        self._saving = asyncio.Lock()

    @property
    def checkpoint(self) -> dict[str, Any] | None:
        """Last saved checkpoint."""
        return self.task.checkpoint

    def advance(self, done: int, total: int) -> None:
        """Record that ``done`` of ``total`` units of work are complete.

        The numbers stay in memory until the next checkpoint or heartbeat writes the task to the
        metadata store.
        """
        self.task = msgspec.structs.replace(self.task, done=done, total=total)

    async def save(self, checkpoint: dict[str, Any]) -> None:
        """Store a checkpoint, from which the background task resumes after an interruption.

        The caller must first make durable all work that the checkpoint records as done.
        """
        await self.persist(checkpoint=checkpoint)
        self.started.set()

    async def persist(self, **changes: Any) -> None:
        """Write the background task to the metadata store, with the fields in ``changes`` updated.

        Raises TaskTakenOver, TaskCancelled, KafkaError and BrokerUnavailable.
        """
        async with self._saving:
            now = int(time.time() * _MS)
            task = msgspec.structs.replace(self.task, updated_ms=now, **changes)
            while True:
                try:
                    await self._store.put(self.name, task, self._version)
                    break
                except KafkaError as error:
                    if error.code != ErrorCode.INVALID_UPDATE_VERSION:
                        raise
                task = await self._reconcile(task)
            self._version += 1
            self.task = msgspec.structs.replace(self.task, updated_ms=now, **changes)

    async def _reconcile(self, task: Task) -> Task:
        """Handle a version conflict that occurred while writing the task to the metadata store.

        Raises TaskTakenOver if another broker now runs the task, and TaskCancelled if a user has
        cancelled the task. Any other conflict is harmless: for example, the response to an earlier
        write was lost. In that case, adopt the stored version number and return the task, so that
        the caller can repeat the write.
        """
        entry = await self._store.get_with_version(self.name)
        if not self._store.is_writable:
            return task  # the entry may be outdated; the repeated write waits for ZooKeeper
        if entry is None or entry[0].broker != task.broker or not entry[0].executing:
            raise TaskTakenOver
        self._version = entry[1]
        if entry[0].cancelled_by and not self.task.cancelled_by:
            self.task = msgspec.structs.replace(self.task, cancelled_by=entry[0].cancelled_by)
            raise TaskCancelled
        self.task = msgspec.structs.replace(self.task, withdrawn=entry[0].withdrawn)
        return msgspec.structs.replace(task, withdrawn=entry[0].withdrawn)
