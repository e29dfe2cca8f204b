"""The public listeners of a managed instance. They are dynamic settings, which users can undo."""

import asyncio
from typing import Final

from msgspec.structs import replace

from kavka.client.admin import certificate_rotation
from kavka.client.admin.addresses import (
    PublicAccess,
    Settings,
    plan_public_access,
    read_configs,
    wildcard_of,
)
from kavka.client.admin.certificate_rotation import ListenerCertificate
from kavka.client.admin.certificates import uncovered_hosts
from kavka.client.admin.configs import (
    Change,
    ConfigResource,
    Operation,
    alter_configs,
    describe_configs,
)
from kavka.client.connection import ClusterClient
from kavka.client.errors import unwrap
from kavka.config import allowed_users
from kavka.config.profiles import INTERNAL_SASL_SSL, PUBLIC_SASL_SSL
from kavka.management.instances import client_settings, managed, security
from kavka.management.instances.connection import connect_to_instance
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.home import Folder
from kavka.management.instances.instance import ANY_HOST, Instance
from kavka.runtime.texts import tr

_POLL_SECONDS: Final = 0.5
_POLLS_MAX: Final = 120  # brokers reload their key stores every few seconds


async def open_at_own_hosts(folder: Folder, instance: Instance) -> None:
    """Open each broker's public listener on the host of its other listeners."""
    addresses = {}
    for node in instance.nodes:
        public = managed.endpoint(instance, node, PUBLIC_SASL_SSL)
        for offset in (0, *node.further):
            addresses[node.id + offset] = f"{public.host}:{public.port + offset}"
    async with connect_to_instance(folder.path, instance) as cluster:
        await _apply(cluster, instance, PublicAccess(enabled=True, addresses=addresses))


async def open_at(host: str, folder: Folder, instance: Instance) -> None:
    """Open the public listeners on all interfaces, for clients that connect to ``host``.

    Behind NAT, ``host`` is not an address of this machine, so the brokers cannot bind it.
    """
    async with connect_to_instance(folder.path, instance) as cluster:
        await _certify(cluster, folder, instance, host)
        ports = await _open_ports(cluster, instance)
        if ports is None:
            await _copy_allowed_users(cluster, instance)
            # A port that is bound on one interface cannot be bound on all.
            await _apply(cluster, instance, PublicAccess(enabled=False))
            others = [each for each in folder.home.all() if each.id != instance.id]
            ports = managed.public_ports(instance, others)
        addresses = {broker: f"{host}:{port}" for broker, port in ports.items()}
        access = PublicAccess(enabled=True, addresses=addresses, bind=ANY_HOST)
        await _apply(cluster, instance, access)
        served = await certificate_rotation.fetch_certificates(cluster, instance.broker_ids)
    opened = sorted(ports.values())
    changed = folder.change(lambda now: replace(now, public_host=host, public_ports=opened))
    authorities = certificate_rotation.client_trust_anchors(served, built_in=False)
    client_settings.write_public(folder.path, changed, authorities)


async def _open_ports(cluster: ClusterClient, instance: Instance) -> dict[int, int] | None:
    """Return each broker's public port, if all are open on all interfaces. Firewalls know them."""
    ports = {}
    for broker, config in (await read_configs(cluster, instance.broker_ids)).items():
        if wildcard_of(config, PUBLIC_SASL_SSL) is None:
            return None
        ports[broker] = next(each.port for each in config.listeners if each.name == PUBLIC_SASL_SSL)
    return ports


async def _copy_allowed_users(cluster: ClusterClient, instance: Instance) -> None:
    """Give a public listener that would admit everyone the internal listener's allowed users."""
    public = allowed_users.setting_of(PUBLIC_SASL_SSL)
    names = [str(broker) for broker in instance.broker_ids]
    described = await describe_configs(cluster, ConfigResource.BROKER, names)
    plan: Settings = {}
    for name in names:
        settings = {each.name: each.value for each in unwrap(described, name)}
        has_list = settings.get(public) is not None or settings.get(allowed_users.SETTING)
        internal = settings.get(allowed_users.setting_of(INTERNAL_SASL_SSL))
        if internal and not has_list:
            plan[int(name)] = {public: internal}
    await _set(cluster, plan)


async def _apply(cluster: ClusterClient, instance: Instance, access: PublicAccess) -> None:
    plan = plan_public_access(await read_configs(cluster, instance.broker_ids), access)
    await _set(cluster, plan)


async def _set(cluster: ClusterClient, plan: Settings) -> None:
    changes = {
        str(broker): [Change(name, value, Operation.SET) for name, value in settings.items()]
        for broker, settings in plan.items()
    }
    for error in (await alter_configs(cluster, ConfigResource.BROKER, changes)).values():
        if error is not None:
            raise error


async def _certify(cluster: ClusterClient, folder: Folder, instance: Instance, host: str) -> None:
    """Make all brokers serve a certificate for ``host``. One of the user's own is not replaced."""
    lacking = await _lacking(cluster, instance, host)
    if not lacking:
        return
    issuers = {certificate.issuer for each in lacking for certificate in each.certificates}
    is_uploaded = any(each.replaced for each in lacking)
    if not is_uploaded and issuers == {security.authority_name(folder.path)}:
        await security.add_to_certificate(folder.path, instance, host)
        for _ in range(_POLLS_MAX):
            await asyncio.sleep(_POLL_SECONDS)
            if not await _lacking(cluster, instance, host):
                return
    raise InstanceError(
        tr(
            "The brokers use a certificate of your own that does not cover %(host)s. Replace it "
            "first",
            host=host,
        )
    )


async def _lacking(
    cluster: ClusterClient, instance: Instance, host: str
) -> list[ListenerCertificate]:
    """Return the certificates that public clients would get, and that lack ``host``."""
    served = await certificate_rotation.fetch_certificates(cluster, instance.broker_ids)
    listeners = certificate_rotation.listener_certificates(served)
    internal = {each.broker: each for each in listeners if each.listener == INTERNAL_SASL_SSL}
    public = {each.broker: each for each in listeners if each.listener == PUBLIC_SASL_SSL}
    chosen = (internal | public).values()
    return [each for each in chosen if uncovered_hosts(each.certificates, [host])]
