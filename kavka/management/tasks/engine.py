"""The engine for background tasks. Each task runs in the web console of one broker at a time.

A task is written to the metadata store before it starts. The console that runs the task rewrites
the stored entry every few seconds as a heartbeat. A console that restarts resumes its own tasks. If
a task has no heartbeat for a minute, another console takes the task over. Every write is
conditional on the entry's version, so the previous console can no longer write after a takeover.
"""

import asyncio
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec

from kavka.client.connection import RETRIABLE_ERRORS
from kavka.config.limits import TASKS_EXECUTING_MAX, TASKS_KEPT_MAX
from kavka.management.credentials import CredentialChecker
from kavka.management.forwarding import ConsoleUser
from kavka.management.problems import Problem
from kavka.management.store import Store
from kavka.management.tasks.export_files import export_files, is_ambiguous, new_task_name
from kavka.management.tasks.job import Job, Task, TaskCancelled, TaskFailure, TaskTakenOver
from kavka.management.tasks.kinds import BROKER_SETTINGS, KINDS, SETTING, kind_of
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_logged, start_restarting
from kavka.runtime.texts import plain, stored, tr
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.client.connection import ClusterClient
    from kavka.client.registry.codec import SchemaCodec
    from kavka.management.forwarding import BrokerPool

log = get_logger("kavka.management")

STORED_AS: Final = "tasks"
_HEARTBEAT_SECONDS: Final = 10.0
_SCAN_SECONDS: Final = 30.0
_SILENCE_SECONDS: Final = 60.0  # time without a heartbeat before a task is taken over
_RETRY_SECONDS: Final = 5.0
_TRIES: Final = 120  # consecutive attempts without progress
_BEGIN_SECONDS: Final = 25.0
_REVOCATION: Final = "(revocation)"  # in place of the user who cancelled a task
_MS: Final = 1000


class TaskEngine:
    """The engine that starts, resumes and cancels background tasks.

    There is one per process, owned by the event loop. The methods raise KafkaError and
    BrokerUnavailable.
    """

    def __init__(
        self,
        brokers: "BrokerPool",
        cluster_for: "Callable[[ConsoleUser], ClusterClient]",
        directory: str,
        *,
        silence: float = _SILENCE_SECONDS,
        schemas_for: "Callable[[ConsoleUser], SchemaCodec | None]" = lambda user: None,
        credentials: CredentialChecker | None = None,
    ) -> None:
        self._credentials = credentials
        self._store = Store(brokers, STORED_AS, Task)
        self._broker = brokers.own.broker_id
        self._cluster_for = cluster_for
        self._schemas_for = schemas_for
        self._directory = directory
        self._silence = silence
        self._jobs: dict[str, Job] = {}
        self._working: dict[str, asyncio.Task[None]] = {}
        # Other consoles' tasks: the last version, and when it was first seen.
        self._seen: dict[str, tuple[int, float]] = {}
        self._watching: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the background loop that sends heartbeats and resumes unfinished tasks."""
        self._watching = start_restarting(self._watch)

    # -- user requests --------------------------------------------------------------------------

    async def begin(self, user: ConsoleUser, kind: str, parameters: msgspec.Struct) -> str:
        """Start a background task that runs with the user's permissions, and return the task's
        name.
        """
        await self._enforce_limits()
        name = new_task_name()
        now = int(time.time() * _MS)
        task = Task(
            kind=kind,
            person=user.name,
            address=user.address,
            by_token=user.by_token,
            credentials=user.credentials,
            parameters=msgspec.to_builtins(parameters, str_keys=True, enc_hook=plain),
            texts=stored(*msgspec.structs.astuple(parameters)),
            broker=self._broker,
            created_ms=now,
            updated_ms=now,
        )
        # Register the job before storing the task, or the background loop would adopt it as an
        # orphan.
        job = self._jobs[name] = self._job(name, task, 0)
        try:
            await self._store.add(name, task)
        except BaseException:
            del self._jobs[name]
            raise
        self._work(job)
        return name

    async def wait_until_started(self, name: str) -> Task:
        """Wait until a background task has saved its first checkpoint or has ended; return the
        task.

        If the wait times out, the task is returned in its current state.
        """
        job = self._jobs.get(name)
        if job is not None:
            try:
                async with asyncio.timeout(_BEGIN_SECONDS):
                    await job.started.wait()
            except TimeoutError:
                pass
            return job.task
        return await self.get(name)

    async def all(self) -> dict[str, Task]:
        """Return all stored tasks by name."""
        found = await self._store.all()
        return found | {name: job.task for name, job in self._jobs.items() if name in found}

    async def get(self, name: str) -> Task:
        """Return one task. Raises Problem if it does not exist."""
        return (await self._get(name))[0]

    async def cancel(self, name: str, user: ConsoleUser, *, dry_run: bool = False) -> None:
        """Cancel a background task. The task then undoes the work that it has done so far.

        Raises Problem if the task has already finished.
        """
        await self._mark_cancelled(name, user.name, dry_run=dry_run)
        if name in self._jobs and not dry_run:
            await self._heartbeat(self._jobs[name])

    async def withdraw(self, name: str, partitions: Collection[TopicPartition]) -> None:
        """Make a task leave out some partitions. Raises Problem if it has already finished."""

        def change(task: Task) -> Task:
            topics = {topic: set(indexes) for topic, indexes in task.withdrawn.items()}
            for topic, index in partitions:
                topics.setdefault(topic, set()).add(index)
            withdrawn = {topic: sorted(indexes) for topic, indexes in topics.items()}
            return msgspec.structs.replace(task, withdrawn=withdrawn)

        await self._update(name, change)
        if name in self._jobs:
            await self._heartbeat(self._jobs[name])

    async def _mark_cancelled(self, name: str, by: str, *, dry_run: bool = False) -> None:
        await self._update(
            name, lambda task: msgspec.structs.replace(task, cancelled_by=by), dry_run=dry_run
        )

    async def _update(
        self, name: str, change: Callable[[Task], Task], *, dry_run: bool = False
    ) -> None:
        while True:
            task, version = await self._get(name)
            if not task.executing:
                raise Problem(409, "TASK_ENDED", tr("The task has already finished"))
            if dry_run:
                return
            try:
                await self._store.put(name, change(task), version)
            except KafkaError as error:
                if error.code == ErrorCode.INVALID_UPDATE_VERSION:
                    continue
                raise
            return

    async def remove(self, name: str, *, dry_run: bool = False) -> None:
        """Delete a finished background task and its files. Raises Problem if the task is
        running.
        """
        if (await self.get(name)).executing:
            raise Problem(
                409,
                "TASK_EXECUTING",
                tr("The task is still running. Only finished tasks can be deleted"),
            )
        if dry_run:
            return
        await self._store.remove(name)
        await asyncio.to_thread(self._sweep, name.__eq__)

    async def _get(self, name: str) -> tuple[Task, int]:
        found = await self._store.get_with_version(name) if name else None
        if found is None:
            raise Problem(404, ErrorCode.RESOURCE_NOT_FOUND.name, tr("Task not found"))
        return found

    async def _enforce_limits(self) -> None:
        found = await self._store.all()
        if sum(each.executing for each in found.values()) >= TASKS_EXECUTING_MAX:
            raise KafkaError(ErrorCode.POLICY_VIOLATION, tr("Too many tasks are already running"))
        ended = sorted((e.created_ms, name) for name, e in found.items() if not e.executing)
        for _, name in ended[: max(len(found) - TASKS_KEPT_MAX + 1, 0)]:
            await self._store.remove(name)

    # -- ownership ------------------------------------------------------------------------------

    async def _watch(self) -> None:
        last_scan = float("-inf")
        while True:
            now = asyncio.get_running_loop().time()
            try:
                await asyncio.gather(*(self._heartbeat(job) for job in list(self._jobs.values())))
                if now - last_scan >= _SCAN_SECONDS:
                    last_scan = now
                    await self.adopt_orphans()
            except (KafkaError, BrokerUnavailable) as error:
                log.info("Failed to check background tasks, will retry: %s", error)
            except Exception:
                log.exception("Failed to check background tasks")
            await asyncio.sleep(_HEARTBEAT_SECONDS)

    async def adopt_orphans(self) -> None:
        """Take over the tasks that no live console is running, and delete leftover task files."""
        found = await self._store.all()
        if not self._store.is_writable:
            # While the store is unavailable, the task list may be outdated and no console can send
            # heartbeats, so a task without heartbeats need not be an orphan.
            self._seen.clear()
            return

        def is_left_over(name: str) -> bool:
            is_ours = name in found or not is_ambiguous(name)
            return is_ours and not self._has_file(found.get(name))

        await asyncio.to_thread(self._sweep, is_left_over)
        now = asyncio.get_running_loop().time()
        others = {
            name
            for name, task in found.items()
            # Leave task kinds from a newer release to the consoles that know them.
            if task.executing and task.kind in KINDS and name not in self._jobs
        }
        self._seen = {name: seen for name, seen in self._seen.items() if name in others}
        for name in others:
            entry = await self._store.get_with_version(name)
            if entry is None or not entry[0].executing or name in self._jobs:
                continue
            task, version = entry
            before, since = self._seen.get(name, (-1, now))
            if task.broker != self._broker and (version != before or now - since < self._silence):
                self._seen[name] = version, since if version == before else now
                continue
            await self._take_over(name, task, version)

    async def _take_over(self, name: str, task: Task, version: int) -> None:
        if task.broker != self._broker:
            log.info("Took over a background task from broker %d task=%s", task.broker, name)
        claimed = msgspec.structs.replace(task, broker=self._broker)
        try:
            await self._store.put(name, claimed, version)
        except KafkaError as error:
            if error.code != ErrorCode.INVALID_UPDATE_VERSION:
                raise
            return  # another console took it over first
        self._jobs[name] = self._job(name, claimed, version + 1)
        self._work(self._jobs[name])

    async def _heartbeat(self, job: Job) -> None:
        try:
            await self._cancel_if_revoked(job)
            await job.persist()
        except TaskTakenOver, TaskCancelled:
            if (working := self._working.get(job.name)) is not None:
                working.cancel()
        except (KafkaError, BrokerUnavailable) as error:
            log.info("Failed to save task progress and will retry: %s task=%s", error, job.name)

    async def _cancel_if_revoked(self, job: Job) -> None:
        """Cancel a task whose user's credentials have changed, and then raise TaskCancelled."""
        task = job.task
        if self._credentials is None or task.cancelled_by:
            return
        if task.kind in (BROKER_SETTINGS, SETTING) and job.checkpoint is not None:
            return  # a rollback could reopen a listener, or restore a compromised certificate
        if not await self._credentials.is_valid(task.person, task.credentials):
            with suppress(Problem):  # the task has just ended
                await self._mark_cancelled(job.name, _REVOCATION)
            await job.persist()

    def _job(self, name: str, task: Task, version: int) -> Job:
        user = ConsoleUser(task.person, task.address, task.by_token)
        cluster, schemas = self._cluster_for(user), self._schemas_for(user)
        return Job(self._store, name, task, version, cluster, self._directory, schemas)

    # -- execution ------------------------------------------------------------------------------

    def _work(self, job: Job) -> None:
        self._working[job.name] = start_logged(self._run(job))

    async def _run(self, job: Job) -> None:
        again = False
        try:
            await self._finish(job, await self._outcome(job))
        except TaskTakenOver:
            log.info(
                "Another broker's console took over a background task that was running here "
                "task=%s",
                job.name,
            )
        except TaskCancelled, asyncio.CancelledError:
            # A cancelled task is run again to undo its work, the same path as after a crash.
            again = job.task.cancelled_by is not None and job.task.executing
        finally:
            if again:
                self._work(job)
            else:
                self._working.pop(job.name, None)
                self._jobs.pop(job.name, None)
                job.started.set()

    async def _outcome(self, job: Job) -> dict[str, Any]:
        """Run a background task, or undo the task if a user has cancelled it.

        Retriable errors are retried. Return the fields to store for the finished task: the final
        state, and the result or error.
        """
        tries = 0
        seen = job.checkpoint, job.task.done
        while True:
            try:
                kind = kind_of(job.task.kind)
                await self._cancel_if_revoked(job)
                if job.task.cancelled_by:
                    await kind.undo(job)
                    if job.task.cancelled_by == _REVOCATION:
                        raise TaskFailure(tr("Cancelled because the user's credentials changed"))
                    return {
                        "state": "failed",
                        "error": tr("Cancelled by %(user)s", user=job.task.cancelled_by),
                    }
                return {"state": "success", "result": await kind.run(job)}
            except (KafkaError, BrokerUnavailable) as error:
                if (job.checkpoint, job.task.done) != seen:
                    tries, seen = 0, (job.checkpoint, job.task.done)
                tries += 1
                retriable = isinstance(error, BrokerUnavailable) or error.code in RETRIABLE_ERRORS
                if not retriable or tries >= _TRIES:
                    code = error.code.name if isinstance(error, KafkaError) else None
                    return {"state": "failed", "error": str(error), "code": code}
                log.info("Task step failed and will be retried: %s task=%s", error, job.name)
            except TaskFailure as error:
                return {"state": "failed", "error": str(error)}
            except TaskTakenOver, TaskCancelled:
                raise
            except Exception:
                log.exception("Background task failed with an unexpected error task=%s", job.name)
                return {
                    "state": "failed",
                    "error": tr("Internal error. See the broker's log for details"),
                }
            await asyncio.sleep(_RETRY_SECONDS)

    async def _finish(self, job: Job, changes: dict[str, Any]) -> None:
        texts = [*job.task.texts, *stored(changes.get("error"))]
        while True:
            try:
                await job.persist(**changes, texts=texts)
                return
            except (KafkaError, BrokerUnavailable) as error:
                log.info(
                    "Failed to save the task result and will retry: %s task=%s", error, job.name
                )
            await asyncio.sleep(_RETRY_SECONDS)

    # -- files ----------------------------------------------------------------------------------

    def _has_file(self, task: Task | None) -> bool:
        return task is not None and task.state != "failed" and task.broker == self._broker

    def _sweep(self, is_over: Callable[[str], bool]) -> None:
        """Delete the export files of each background task for which ``is_over(task_name)`` is true.

        The files of tasks that are still running in this process are always kept.
        """
        for file, name in export_files(self._directory).items():
            if name not in self._jobs and is_over(name):
                file.unlink(missing_ok=True)
