"""The background task that changes per-broker settings, such as listener addresses.

Brokers are changed one at a time. If a broker rejects its change, all brokers are rolled back. The
settings must not be secret, because every user who can see the task can read them.
"""

import asyncio
from typing import TYPE_CHECKING, Any, Final

import msgspec

from kavka.client.admin.configs import (
    Change,
    ConfigResource,
    Operation,
    alter_configs,
    describe_configs,
)
from kavka.client.connection import RETRIABLE_ERRORS
from kavka.client.errors import unwrap
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.operations import restart_own_instance
from kavka.management.tasks.job import TaskFailure
from kavka.protocol.errors import KafkaError
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.client.connection import ClusterClient
    from kavka.management.tasks.job import Job

Changes = dict[int, dict[str, str | None]]
"""Settings by broker id. None restores a setting's default."""

_OWN: Final = "DYNAMIC_BROKER_CONFIG"


class NewSettings(msgspec.Struct):
    """The parameters of a background task that changes per-broker settings.

    ``purpose`` is a short title for the task. ``steps`` holds sets of changes that are applied in
    order: all brokers apply one set before any broker gets the next set. If ``restart`` is set, the
    task restarts the brokers at the end. ``warning`` tells the user what the change leaves undone.
    """

    purpose: str
    steps: list[Changes]
    restart: bool = False
    warning: str = ""

    def names(self) -> dict[int, list[str]]:
        """Return the names of the changed settings by broker."""
        found: dict[int, dict[str, None]] = {}
        for step in self.steps:
            for broker, changes in step.items():
                found.setdefault(broker, {}).update(dict.fromkeys(changes))
        return {broker: list(names) for broker, names in found.items()}


class _BrokerSettingsTask:
    """The background task that applies per-broker settings.

    The task first saves the settings' previous values as its checkpoint, so that it can roll back.
    """

    async def run(self, job: "Job") -> dict[str, Any]:
        parameters = msgspec.convert(job.task.parameters, NewSettings, strict=False)
        if job.checkpoint is None:
            before = {
                str(broker): await _overrides(job.cluster, broker, names)
                for broker, names in parameters.names().items()
            }
            await job.save({"before": before})
        steps = [each for step in parameters.steps for each in step.items()]
        assert job.checkpoint is not None
        # A step may restart this console, so a task that resumed from the start might never end.
        for done in range(job.checkpoint.get("done", 0), len(steps)):
            broker, changes = steps[done]
            job.advance(done, len(steps))
            try:
                await change(job.cluster, broker, changes)
            except KafkaError as error:
                if error.code in RETRIABLE_ERRORS:
                    raise
                await job.save({**job.checkpoint, "done": 0})  # the rollback may be interrupted
                await self.undo(job)
                raise TaskFailure(
                    tr(
                        "Broker %(broker)s rejected the change, and nothing was modified: "
                        "%(error)s",
                        broker=broker,
                        error=error,
                    )
                ) from None
            await job.save({**job.checkpoint, "done": done + 1})
        job.advance(len(steps), len(steps))
        result: dict[str, Any] = {"brokers": sorted(parameters.names())}
        if parameters.restart and not job.checkpoint.get("restarts"):
            # The restart includes this console, and the resumed task must not restart again.
            await job.save({**job.checkpoint, "restarts": True})
            try:
                await asyncio.to_thread(restart_own_instance, job.task.person)
            except InstanceError as error:
                result["not_restarted"] = str(error)
        return result

    async def undo(self, job: "Job") -> None:
        if job.checkpoint is not None:
            before = msgspec.convert(job.checkpoint["before"], Changes, strict=False)
            for broker, values in before.items():
                await change(job.cluster, broker, values)


async def change(
    cluster: "ClusterClient", broker: int, values: dict[str, str | None], *, dry_run: bool = False
) -> None:
    """Change the settings of one broker atomically. Raises KafkaError."""
    changes = [
        Change(name, value, Operation.DELETE if value is None else Operation.SET)
        for name, value in values.items()
    ]
    name = str(broker)
    done = await alter_configs(cluster, ConfigResource.BROKER, {name: changes}, dry_run=dry_run)
    if (error := done[name]) is not None:
        raise error


async def _overrides(
    cluster: "ClusterClient", broker: int, names: list[str]
) -> dict[str, str | None]:
    """Return a broker's dynamic override of each given setting, or None for a setting without
    one.
    """
    found = unwrap(
        await describe_configs(cluster, ConfigResource.BROKER, [str(broker)], only=names),
        str(broker),
    )
    values = {each.name: each.value for each in found if each.source == _OWN}
    return {name: values.get(name) for name in names}


KIND: Final = _BrokerSettingsTask()
