"""The registry of the kinds of background task.

A kind is named after the module that implements it, and stored tasks refer to their kind by that
name.
"""

from importlib import import_module
from typing import Any, Final, Protocol

from kavka.management.tasks.job import Job

BROKER_SETTINGS: Final = "broker_settings"
CONSOLE_RESTART: Final = "console_restart"
EXPORT: Final = "export"
REASSIGNMENT: Final = "reassignment"
SETTING: Final = "setting"

KINDS: Final = (BROKER_SETTINGS, CONSOLE_RESTART, EXPORT, REASSIGNMENT, SETTING)


class TaskKind(Protocol):
    """The implementation of one kind of background task, such as an export.

    ``run`` and ``undo`` may be interrupted at any point, even by SIGKILL. The task engine then
    calls the method again with the last saved checkpoint, possibly on another broker. The engine
    also calls the method again after a retriable error.
    """

    async def run(self, job: Job) -> dict[str, Any]:
        """Run or resume the task and return its result. Raises KafkaError and TaskFailure."""

    async def undo(self, job: Job) -> None:
        """Roll back a cancelled task."""


def kind_of(name: str) -> TaskKind:
    """Return the implementation of the task kind ``name``.

    Raises KeyError for an unknown kind, such as one that a newer release has added.
    """
    if name not in KINDS:
        raise KeyError(name)
    kind: TaskKind = import_module(f"kavka.management.tasks.{name}").KIND
    return kind
