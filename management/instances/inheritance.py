"""What the console sets at each broker for itself, and new brokers must have as well: replaced
certificates, and the users that a listener is for."""

import asyncio
import os
from pathlib import Path

from kavka.management.cluster.addresses import is_uploaded
from kavka.management.cluster.configs import Change, Kind, alter_configs, describe_configs
from kavka.management.cluster.failures import known
from kavka.management.instances.instance import Instance, Node
from kavka.management.instances.reaching import reach


async def inherit(folder: Path, instance: Instance, node: Node) -> None:
    """Give a new broker those of the first one. Raises KafkaError and OSError."""
    first, new = str(instance.nodes[0].id), str(node.id)
    async with reach(folder, instance) as cluster:
        changes = []
        for each in known(await describe_configs(cluster, Kind.BROKER, [first]), first):
            if each.source != "DYNAMIC_BROKER_CONFIG" or each.value is None:
                continue
            if is_uploaded(each.value):
                copy = folder / node.name / Path(each.value).name
                await asyncio.to_thread(_copy, each.value, copy)
                changes.append(Change(each.name, str(copy)))
            elif each.name.endswith(".allowed.principals"):
                changes.append(Change(each.name, each.value))
        if changes and (error := (await alter_configs(cluster, Kind.BROKER, {new: changes}))[new]):
            raise error


def _copy(source: str, target: Path) -> None:
    draft = target.with_suffix(".new")
    draft.touch(0o600)
    with draft.open("wb") as file:
        file.write(Path(source).read_bytes())
        file.flush()
        os.fsync(file.fileno())
    draft.replace(target)
