"""Warnings about changes of a listener that achieve less than they seem to."""

from collections.abc import Collection

from kavka.client.admin.addresses import Configs, Settings
from kavka.client.admin.certificate_rotation import (
    fetch_certificates,
    leaf_certificates,
    name_warnings,
)
from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.admin.listeners import Listener
from kavka.client.connection import ClusterClient, RequestSender
from kavka.client.errors import unwrap
from kavka.config import allowed_users
from kavka.config.broker import BrokerConfig
from kavka.config.profiles import PUBLIC
from kavka.runtime.addresses import is_loopback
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


async def unreachable(brokers: RequestSender, configs: Configs, changes: Settings) -> list[str]:
    """Return the reasons why clients could not use the public listeners that ``changes`` open."""
    served = await fetch_certificates(brokers, list(configs))
    warnings: list[str] = []
    for broker, before in configs.items():
        changed = {name: value for name, value in changes[broker].items() if value is not None}
        config = BrokerConfig({**before.static, **changed})
        bound = next(each for each in config.listeners if each.name in PUBLIC)
        host = next(each.host for each in config.advertised_listeners if each.name in PUBLIC)
        if is_loopback(bound.host) and host not in (bound.host, "localhost"):
            warnings.append(
                tr(
                    "The listener binds a loopback address, so %(host)s needs a proxy on the "
                    "broker's machine. Otherwise use kavka listeners public --bind, or for a "
                    "managed instance, kavka instance edit --public-address",
                    host=host,
                )
            )
        chains = {each.listener: each.chains for each in served[broker].listeners}
        alike = (each.name for each in before.listeners if each.protocol == bound.protocol)
        if chain := chains.get(bound.name) or chains.get(next(alike, "")):
            warnings += name_warnings(leaf_certificates(chain), [host])
    return list(dict.fromkeys(warnings))
