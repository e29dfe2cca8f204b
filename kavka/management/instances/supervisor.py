"""The supervisor process of an instance: ``kavka instance run``.

The supervisor keeps the brokers running and executes operations such as restarts. To request an
operation, another process records the operation in ``instance.json`` and signals the supervisor. If
the supervisor is killed, the brokers keep running. The next supervisor then adopts the brokers and
resumes the operation.
"""

import asyncio
import logging
import os
from contextlib import suppress
from datetime import UTC, datetime
from typing import IO, Final

from msgspec.structs import replace

from kavka.management.instances import further_brokers, zookeeper
from kavka.management.instances.errors import InstanceError, InstanceNotFound, RestartRefused
from kavka.management.instances.files import rotate_logs
from kavka.management.instances.home import SUPERVISOR, Folder
from kavka.management.instances.instance import Instance, PendingOperation
from kavka.management.instances.process import find, lock
from kavka.management.instances.runtime import InstanceRuntime
from kavka.management.instances.scheduling import (
    begin_planned,
    in_maintenance_window,
    with_operation_finished,
)
from kavka.management.instances.states import TRANSITIONS, Operation, State
from kavka.management.instances.steps import WHILE_RUNNING, steps_of, with_result_applied
from kavka.management.instances.supervisor_status import (
    HAND_OVER,
    WAKE,
    is_supervised,
    require_usable_by_owner,
    start,
)
from kavka.protocol.errors import KafkaError
from kavka.runtime import platform
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

log = get_logger("kavka.instances")

_FAILURES: Final = (InstanceError, KafkaError, BrokerUnavailable, OSError)
_SERVING: Final = frozenset((State.RUNNING, State.ERROR, State.EXTENDEDFAILED))
_TERMINAL: Final = frozenset((State.DELETING, State.CREATEFAILED))
_PID_POLL_SECONDS: Final = 0.02
_POLL_SECONDS: Final = 10.0  # interval for checking the directory and the maintenance window
_RETRY_SECONDS: Final = 5.0
_TRIES: Final = 3
_HEALTH: Final = frozenset((State.RUNNING, State.ERROR))


class Supervisor:
    """Main loop of a supervisor process."""

    def __init__(self, folder: Folder, *, if_needed: bool = False) -> None:
        self._folder = folder
        self._woken = asyncio.Event()
        self._runtime = InstanceRuntime(folder, self._woken.set)
        self._if_needed = if_needed
        self._stopping = False
        self._handing_over = False
        self._working: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Supervise the instance until the instance is deleted or a signal stops the supervisor.

        Raises InstanceError.
        """
        loop = asyncio.get_running_loop()
        platform.add_signal_handler(loop, WAKE, self._wake)  # before the pid file exists
        platform.add_signal_handler(loop, HAND_OVER, self._stop, True)
        for each in platform.STOP_SIGNALS:
            platform.add_signal_handler(loop, each, self._stop, False)
        with await self._acquire_pid_file():
            self._restore_further_brokers()
            instance = self._folder.read()
            work = instance.work
            if work.operation in WHILE_RUNNING if work else instance.state in _SERVING:
                self._runtime.supervise(instance)
            watching = start_restarting(self._runtime.watch)
            publishing = start_restarting(self._runtime.problems.publish)
            try:
                while not self._stopping:
                    self._woken.clear()
                    instance = self._folder.read()
                    if instance.state in _TERMINAL and self._folder.clean_up_on_exit():
                        return
                    try:
                        await self._run_once(instance)
                    except OSError as error:
                        log.error("Instance supervision failed and will be retried: %s", error)
                        await asyncio.sleep(_RETRY_SECONDS)
            except InstanceNotFound:
                log.warning("Instance directory was removed, stopping the supervisor")
            finally:
                watching.cancel()
                publishing.cancel()
            if not self._handing_over:
                await self._runtime.stop(instance)

    async def _acquire_pid_file(self) -> IO[str]:
        """Lock the supervisor's pid file, taking over from any supervisor that is running.

        Raises InstanceError.
        """
        path = self._folder.path / f"{SUPERVISOR}.pid"
        self._folder.read()
        while (held := lock(path)) is None:
            if (other := find(path)) is None:
                await asyncio.sleep(_PID_POLL_SECONDS)  # another process holds the lock briefly
            elif self._if_needed:
                raise InstanceError(
                    tr(
                        "%(name)s is already supervised by process %(pid)s",
                        name=path.parent.name,
                        pid=other.pid,
                    )
                )
            else:
                other.signal(HAND_OVER)
                await other.ended()
        held.write(str(os.getpid()))
        held.flush()
        return held

    def _restore_further_brokers(self) -> None:
        try:
            if further_brokers.were_forgotten(self._folder.path, self._folder.read()):
                self._folder.change(further_brokers.restored)
        except (InstanceError, OSError) as error:  # the brokers need a supervisor all the same
            log.warning("Failed to check the instance's further brokers: %s", error)

    async def _run_once(self, instance: Instance) -> None:
        """Run one iteration of the main loop.

        If an operation is pending, or its scheduled time has come, execute the operation. Otherwise
        record whether the instance is healthy, and wait for a signal.
        """
        if instance.work is not None:
            self._working = asyncio.get_running_loop().create_task(self._execute(instance.work))
            with suppress(asyncio.CancelledError):  # stopping: the next supervisor resumes it
                await self._working
            return
        if instance.planned is not None and in_maintenance_window(instance, datetime.now(UTC)):
            self._folder.change(begin_planned)
            return
        self._update_health(instance)
        await asyncio.to_thread(rotate_logs, self._folder.path)
        with suppress(TimeoutError):
            async with asyncio.timeout(_POLL_SECONDS):
                await self._woken.wait()

    def _wake(self) -> None:
        """Wake this supervisor's main loop, and start missing supervisors for other instances.

        A supervisor is started for every instance that has a pending operation but no supervisor.
        This is done on behalf of the web consoles: a console runs at low priority, and a supervisor
        started directly by a console would inherit that priority.
        """
        self._woken.set()
        if self._stopping:  # at a reboot, SIGHUP follows SIGTERM, and a new process would miss both
            return
        for each in self._folder.home.all():
            folder = self._folder.home.folder(each.id)
            if each.work is not None and not is_supervised(folder):
                start(folder)

    def _stop(self, handing_over: bool) -> None:
        self._handing_over = handing_over
        self._stopping = True
        self._woken.set()
        if self._working is not None:
            self._working.cancel()

    def _update_health(self, instance: Instance) -> None:
        if instance.state in _HEALTH:
            failures = self._runtime.failures
            state = State.RUNNING if failures is None else State.ERROR
            if (state, failures) != (instance.state, instance.error):
                self._folder.change(
                    lambda current: (
                        current if current.work else replace(current, state=state, error=failures)
                    )
                )

    # -- operations -----------------------------------------------------------------------------

    async def _execute(self, work: PendingOperation) -> None:
        """Execute an operation on the instance. After an interruption, skip the completed steps."""
        log.info("Instance operation started operation=%s", work.operation)
        error = None
        try:
            steps = steps_of(self._runtime, self._folder.read(), work)
            for number in range(work.step, len(steps)):
                instance = self._record_step(number, steps[number].label)
                await steps[number].do(instance)
        except RestartRefused as refusal:  # no incident: all brokers run, and the caller is told
            reason = str(refusal)
            log.warning("Operation %s was refused: %s", work.operation, reason)
            self._folder.change(lambda current: self._ended(current, work, reason))
            return
        except _FAILURES as failure:
            error = str(failure)
        except Exception as defect:
            log.exception("Unexpected error in an instance operation")
            error = f"{type(defect).__name__}: {defect}"
        if error is not None:
            log.error("Operation %s failed: %s", work.operation, error)
            if work.operation is Operation.CREATE:
                instance = self._folder.read()
                await self._runtime.stop(instance)
                await self._runtime.clear(instance)
                if self._lost_port_race(instance, work):
                    again = replace(work, step=0, tries=work.tries + 1)
                    self._folder.change(lambda current: replace(current, work=again))
                    return
            else:
                self._runtime.problems.on_failed_operation(work.operation, error)
        self._folder.change(lambda current: self._ended(current, work, error))

    def _lost_port_race(self, instance: Instance, work: PendingOperation) -> bool:
        """Return whether creating the instance failed on a port conflict and can be retried.

        The retry uses other ports. The creation of an instance with authentication is never
        retried, because the file with the initial user's password has already been deleted.
        """
        may = not instance.ports_given and instance.user is None and work.tries < _TRIES
        return may and self._runtime.busy_port(instance) is not None

    def _record_step(self, step: int, label: str) -> Instance:
        def noted(current: Instance) -> Instance:
            assert current.work is not None
            return replace(current, work=replace(current.work, step=step, label=label))

        return self._folder.change(noted)

    def _ended(self, current: Instance, work: PendingOperation, error: str | None) -> Instance:
        transition = TRANSITIONS[work.operation]
        current = with_operation_finished(current, work, error)
        if error is None:
            return replace(
                with_result_applied(current, work), state=transition.done or State.DELETING
            )
        if transition.failed is State.EXTENDEDFAILED:
            current = replace(current, failed=work)
        return replace(current, state=transition.failed)


def run(folder: Folder, *, if_needed: bool = False) -> None:
    """Run an instance's supervisor, taking over from any supervisor that is already running.

    If ``if_needed`` is set and another supervisor is running, raise InstanceError instead of taking
    over.

    Root continues as the instance's owner. Otherwise the brokers would write files that the owner
    cannot use, and would run the commands in settings that the owner can edit.
    """
    if (owner := folder.other_owner) is not None:
        require_usable_by_owner(folder)
        platform.become(owner)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    os.environ.update(zookeeper.locations(os.environ))
    asyncio.run(Supervisor(folder, if_needed=if_needed).run())
