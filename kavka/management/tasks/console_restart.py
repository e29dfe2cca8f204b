"""The background task that restarts a broker's console.

The task shuts down the console process in which it runs. The broker then starts a new console
process, which resumes the task. When the task finds itself in a new process, it reports success.
"""

import asyncio
import secrets
from typing import TYPE_CHECKING, Any, Final

import msgspec

from kavka.management import startup
from kavka.management.tasks.job import TaskFailure
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.management.tasks.job import Job

# Identifies this process. A random token is used because the new process could get the same PID.
_THIS_PROCESS: Final = secrets.token_hex(8)


class ConsoleRestart(msgspec.Struct):
    """The parameters of a console restart task: the ID of the console's broker."""

    broker: int


class _ConsoleRestartTask:
    async def run(self, job: "Job") -> dict[str, Any]:
        broker = msgspec.convert(job.task.parameters, ConsoleRestart).broker
        if job.task.broker != broker:
            raise TaskFailure(tr("The console of broker %(id)s did not start again", id=broker))
        if job.checkpoint is None:
            await job.save({"process": _THIS_PROCESS})
        if job.checkpoint == {"process": _THIS_PROCESS}:
            startup.request_shutdown()
            await asyncio.Event().wait()
        return {"brokers": [broker]}

    async def undo(self, job: "Job") -> None:
        """Do nothing, because a restart cannot be undone."""


KIND: Final = _ConsoleRestartTask()
