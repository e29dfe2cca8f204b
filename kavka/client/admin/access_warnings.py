"""Warnings about changes of a listener that achieve less than they seem to."""

from collections.abc import Collection

from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.admin.listeners import Listener
from kavka.client.connection import ClusterClient
from kavka.client.errors import unwrap
from kavka.config import allowed_users
from kavka.runtime.texts import tr


async def still_admitted(
    cluster: ClusterClient, listeners: Collection[Listener], allowed: Collection[str]
) -> list[str]:
    """Return a warning for each listener that admits more than the ``allowed`` principals."""
    brokers = sorted({str(each.broker) for listener in listeners for each in listener.addresses})
    described = await describe_configs(cluster, ConfigResource.BROKER, brokers)
    warnings: list[str] = []
    for listener in listeners:
        for address in listener.addresses:
            settings = {each.name: each.value for each in unwrap(described, str(address.broker))}
            default = settings.get(allowed_users.SETTING)
            text = settings.get(allowed_users.setting_of(listener.name), default)
            users = allowed_users.parse(listener.name, text)
            if users is None or not users.issubset(allowed):
                warnings.append(
                    tr(
                        "Listener %(listener)s on port %(port)s still admits users who are not on "
                        "this list",
                        listener=listener.name,
                        port=address.port,
                    )
                )
                break
    return warnings
