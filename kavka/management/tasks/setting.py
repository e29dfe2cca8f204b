"""Task that changes a cluster-wide setting and waits until every broker has applied it."""

import asyncio
from typing import TYPE_CHECKING, Any, Final

import msgspec

from kavka.client.admin.capacity import POLICY, TIME_BASE, time_base_warning
from kavka.client.admin.configs import (
    Change,
    ConfigResource,
    Operation,
    Setting,
    alter_configs,
    describe_configs,
)
from kavka.client.errors import unwrap
from kavka.management.tasks.job import TaskFailure
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.client.connection import ClusterClient
    from kavka.management.tasks.job import Job

NAMES: Final = ("auto.create.topics.enable", "capacity.policy", "capacity.threshold.percent")
"""Settings that this task can change."""

_CLUSTER_DEFAULT: Final = ""
_DYNAMIC: Final = "DYNAMIC_DEFAULT_BROKER_CONFIG"
_OWN: Final = "DYNAMIC_BROKER_CONFIG"
_POLL_SECONDS: Final = 0.5
_SECONDS: Final = 60.0


class NewSetting(msgspec.Struct, forbid_unknown_fields=True):
    """Setting to apply to all brokers."""

    name: str
    value: str


class _SettingTask:
    """The background task that applies a cluster-wide setting.

    To be able to roll back, the task first saves the setting's previous value as its checkpoint.
    That value is None if the setting was unset.
    """

    async def run(self, job: "Job") -> dict[str, Any]:
        setting = msgspec.convert(job.task.parameters, NewSetting)
        if job.checkpoint is None:
            await job.save({"before": await _dynamic(job.cluster, setting.name)})
        warning = None
        if setting == NewSetting(POLICY, TIME_BASE):
            warning = await time_base_warning(job.cluster, await job.cluster.brokers())
        await _change(job.cluster, setting.name, setting.value)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + _SECONDS
        while True:
            found = await _values(job.cluster, setting.name)
            own = sorted(broker for broker, each in found.items() if each.source == _OWN)
            have = [b for b, each in found.items() if b in own or each.value == setting.value]
            job.advance(len(have), len(found))
            if len(have) == len(found):
                result = {"brokers": sorted(found), "with_their_own_value": own}
                return {**result, "warning": str(warning)} if warning else result
            if loop.time() > deadline:
                missing = ", ".join(map(str, sorted(set(found) - set(have))))
                raise TaskFailure(
                    tr("These brokers have not applied the change: %(ids)s", ids=missing)
                )
            await asyncio.sleep(_POLL_SECONDS)

    async def undo(self, job: "Job") -> None:
        if job.checkpoint is not None:
            setting = msgspec.convert(job.task.parameters, NewSetting)
            await _change(job.cluster, setting.name, job.checkpoint["before"])


async def _change(cluster: "ClusterClient", name: str, value: str | None) -> None:
    operation = Operation.DELETE if value is None else Operation.SET
    change = Change(name, value, operation)
    error = (await alter_configs(cluster, ConfigResource.BROKER, {_CLUSTER_DEFAULT: [change]}))[
        _CLUSTER_DEFAULT
    ]
    if error is not None:
        raise error


async def _dynamic(cluster: "ClusterClient", name: str) -> str | None:
    """Return the cluster-wide dynamic default of a setting, or None."""
    found = unwrap(
        await describe_configs(cluster, ConfigResource.BROKER, [_CLUSTER_DEFAULT], only=[name]),
        _CLUSTER_DEFAULT,
    )
    return next((e.value for e in found if e.name == name and e.source == _DYNAMIC), None)


async def _values(cluster: "ClusterClient", name: str) -> dict[int, Setting]:
    """Return the effective setting on each live broker."""
    cluster.invalidate_metadata()
    brokers = [str(each) for each in await cluster.brokers()]
    found = await describe_configs(cluster, ConfigResource.BROKER, brokers, only=[name])
    return {
        int(broker): next(each for each in unwrap(found, broker) if each.name == name)
        for broker in brokers
    }


KIND: Final = _SettingTask()
