"""The flavour and the storage budget of an instance that is scaled.

The user may have set either. Scaling changes only the one that was asked for, and keeps a higher
value, because a smaller budget makes brokers reject or delete records.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Final

from kavka.client.admin.configs import ConfigResource, Setting, describe_configs
from kavka.client.admin.disk_space import capacity_reports
from kavka.client.connection import ClusterClient
from kavka.config.flavours import FLAVOURS
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.files import BUDGET, limit_settings
from kavka.management.instances.instance import Instance, Size
from kavka.protocol.errors import KafkaError
from kavka.runtime.texts import tr

_FLAVOUR: Final = "instance.flavour"
_THRESHOLD: Final = "capacity.threshold.percent"
_OWN_OVERRIDE: Final = "DYNAMIC_BROKER_CONFIG"  # stays in effect, whatever the cluster's value
_UNLIMITED: Final = {_FLAVOUR: "none", BUDGET: "0"}


async def raised_limits(
    cluster: ClusterClient,
    instance: Instance,
    before: Size,
    size: Size,
    files: Sequence[Mapping[str, str]],
) -> dict[str, str]:
    """Return the settings to store for a cluster that grows from ``before`` to ``size``.

    The brokers' ``files`` stand in for brokers that are down, and hold edits that await a restart.
    Raises InstanceError if the records exceed an instance's first budget.
    """
    if size.flavour != before.flavour:
        name = _FLAVOUR
    elif len(size.nodes) == len(before.nodes):
        name = BUDGET
    else:
        return {}  # each new broker brings its own share of storage
    brokers = [each for node in before.nodes for each in node.of_all_brokers(node.id)]
    present = await _present_values(cluster, name, brokers, files)
    is_first_budget = name == BUDGET and before.space is None
    if is_first_budget:
        present = [each for each in present if each != _UNLIMITED[name]]
    limit = highest(name, [limit_settings(instance, size)[name], *present])
    if is_first_budget:
        await _require_room(cluster, brokers, int(limit))
    return {name: limit}


def highest(name: str, values: Sequence[str]) -> str:
    """Return the most generous valid value of a limit. A flavour's name is its bandwidth."""

    def magnitude(value: str) -> float:
        if value == _UNLIMITED[name]:
            return math.inf
        is_valid = value in FLAVOURS if name == _FLAVOUR else value.isdecimal()
        return int(value) if is_valid else -1

    return max(values, key=magnitude)


async def _present_values(
    cluster: ClusterClient, name: str, brokers: list[int], files: Sequence[Mapping[str, str]]
) -> list[str]:
    """Return the values that a new value for the cluster would replace."""
    values = [each[name].strip() for each in files if name in each]
    for setting in (await _describe(cluster, name, brokers)).values():
        for synonym in setting.synonyms:
            if synonym.source == "DYNAMIC_DEFAULT_BROKER_CONFIG":
                return [str(synonym.value).strip()]
            if synonym.source != _OWN_OVERRIDE:
                values.append(str(synonym.value).strip())
                break
    return values


async def _require_room(cluster: ClusterClient, brokers: list[int], budget: int) -> None:
    budgets = await _describe(cluster, BUDGET, brokers)
    thresholds = await _describe(cluster, _THRESHOLD, brokers)
    reports = await capacity_reports(cluster, brokers)
    for broker in brokers:
        if broker in budgets and budgets[broker].source == _OWN_OVERRIDE:
            continue
        if broker not in thresholds or broker not in reports:
            raise InstanceError(tr("Cannot measure the records of broker %(id)s", id=broker))
        used = reports[broker].budget.used
        room = budget * int(str(thresholds[broker].value)) // 100
        if used >= room:
            raise InstanceError(
                tr(
                    "Broker %(id)s holds %(used)s bytes, but this storage size allows only "
                    "%(room)s. Undo the scaling, and choose a larger size",
                    id=broker,
                    used=used,
                    room=room,
                )
            )


async def _describe(cluster: ClusterClient, name: str, brokers: list[int]) -> dict[int, Setting]:
    """Return one setting of each broker that responds. Raises KafkaError if none does."""
    found = await describe_configs(cluster, ConfigResource.BROKER, map(str, brokers), only=[name])
    errors = [each for each in found.values() if isinstance(each, KafkaError)]
    if len(errors) == len(found):
        raise errors[0]
    return {int(broker): each[0] for broker, each in found.items() if isinstance(each, list)}
