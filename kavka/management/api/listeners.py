"""``/listeners``: advertised addresses, access rules, public access and client configuration."""

import asyncio
from typing import Annotated, Literal

import msgspec

from kavka.client.admin import access_warnings
from kavka.client.admin import addresses as planning
from kavka.client.admin import listeners as listening
from kavka.client.admin.brokers import describe_cluster
from kavka.client.admin.configs import ConfigResource
from kavka.client.admin.listeners import Listener, Verdict
from kavka.client.diagnostics.probe import Probe
from kavka.client.diagnostics.probe import probe as probe_addresses
from kavka.config import allowed_users
from kavka.config.listeners import Endpoint
from kavka.config.source_rules import ALLOW, DENY, SETS
from kavka.management.api.brokers import ALL_BROKERS, ConfigChanges, alter_settings
from kavka.management.api.instances import require_running
from kavka.management.api.tasks import TaskInfo, start_task
from kavka.management.http.permissions import require_role
from kavka.management.http.routes import Call, get, post, put
from kavka.management.problems import Problem
from kavka.management.store import Store
from kavka.management.tasks.broker_settings import Changes, NewSettings, change
from kavka.management.tasks.kinds import BROKER_SETTINGS
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.texts import join, tr
from kavka.security.broker_principal import ANONYMOUS, broker_principal

_POLLS_MAX = 100
_POLL_SECONDS = 0.1


class Listeners(msgspec.Struct):
    """Listeners. ``missing`` lists the brokers that did not respond."""

    listeners: list[Listener]
    missing: dict[int, str]


@get("/listeners")
async def listeners(call: Call) -> Listeners:
    """List the listeners with their broker addresses and access rules."""
    await require_role(call, "viewer")
    descriptions, missing = await _describe(call)
    return Listeners(listening.merge_listeners(descriptions), missing)


async def _describe(
    call: Call, source: str = ""
) -> tuple[listening.ListenersByBroker, dict[int, str]]:
    ids = sorted(await call.cluster.with_retries(call.cluster.brokers))
    return await listening.describe_listeners(call.app.brokers, ids, source)


async def find_listener(call: Call, name: str) -> Listener:
    """Return a listener. Raises KafkaError if it does not exist."""
    descriptions, _ = await _describe(call)
    for each in listening.merge_listeners(descriptions):
        if each.name == name:
            return each
    raise KafkaError(
        ErrorCode.RESOURCE_NOT_FOUND, tr("Listener %(name)s does not exist", name=name)
    )


# -- access rules ---------------------------------------------------------------------------


class SourceQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Client IP address to test against the allow/deny rules, and the broker port to test.

    Without a port, all listeners are tested.
    """

    source: str
    port: Annotated[int, msgspec.Meta(ge=1, le=65_535)] | None = None


class Verdicts(msgspec.Struct):
    """Whether each listener of each broker allows or denies the tested address."""

    verdicts: list[Verdict]


@get("/listeners:test")
async def test_source(call: Call, query: SourceQuery) -> Verdicts:
    """Test whether a source address is allowed, and report the matching rule."""
    await require_role(call, "viewer")
    descriptions, _ = await _describe(call, query.source.strip())
    verdicts = listening.access_decisions(descriptions, query.port)
    if not verdicts:
        raise Problem(
            404, "RESOURCE_NOT_FOUND", tr("No listener uses port %(port)s", port=query.port), "port"
        )
    return Verdicts(verdicts)


class SourceRuleUpdate(msgspec.Struct, forbid_unknown_fields=True):
    """A listener's IP allow and deny lists.

    Each entry is a network, an IP address, or ``@name`` for a named address set. Null restores the
    default.
    """

    allow: list[str] | None = None
    deny: list[str] | None = None


@put("/listeners/{listener}/sources")
async def save_sources(
    call: Call, listener: str, body: SourceRuleUpdate, *, dry_run: bool = False
) -> None:
    """Set the source addresses that a listener allows and denies. Applies to new connections."""
    await find_listener(call, listener)
    await change_sources(call, listener, {ALLOW: body.allow, DENY: body.deny}, dry_run=dry_run)


async def change_sources(
    call: Call, listener: str, lists: dict[str, list[str] | None], *, dry_run: bool = False
) -> None:
    """Set a listener's allow list, its deny list, or both. ``lists`` is by the setting's name."""
    prefix = f"listener.name.{listener.lower()}."
    joined = {
        prefix + name: None if each is None else ",".join(each) for name, each in lists.items()
    }
    await _change_all(call, joined, dry_run=dry_run)


class AddressSets(msgspec.Struct, forbid_unknown_fields=True):
    """Named sets of IP addresses, in the syntax of ``source.rule.sets``.

    Example: ``office=192.0.2.0/24; partners=203.0.113.0/24 @office``.
    """

    sets: str


@put("/source-sets")
async def save_sets(call: Call, body: AddressSets, *, dry_run: bool = False) -> None:
    """Update the named address sets. This affects every rule that refers to them."""
    await _change_all(call, {SETS: body.sets.strip() or None}, dry_run=dry_run)


async def _change_all(call: Call, values: dict[str, str | None], *, dry_run: bool = False) -> None:
    changes = ConfigChanges(values)
    await alter_settings(call, ConfigResource.BROKER, ALL_BROKERS, changes, dry_run=dry_run)


class AllowedUsers(msgspec.Struct, forbid_unknown_fields=True):
    """Allowed usernames. Null or an empty list allows every authenticated user."""

    users: list[Annotated[str, msgspec.Meta(pattern=r"^[^;\x00-\x1f]+$")]] | None = None


class _ClusterList(msgspec.Struct):
    """The stored form of a listener's list: see :data:`allowed_users.CLUSTER_LISTS`."""

    principals: str | None
    brokers: list[int]
    absent: list[int] = []


@put("/listeners/{listener}/users")
async def save_users(
    call: Call, listener: str, body: AllowedUsers, *, dry_run: bool = False
) -> TaskInfo | None:
    """Start a background task that restricts a listener to the given users.

    The list also applies to brokers that are down or join later. Other listeners are not affected:
    the task's parameter ``warning`` names those that admit further users.
    """
    await find_listener(call, listener)
    await require_role(call, "admin")
    await wait_for_settings_tasks(call)
    brokers = (await describe_cluster(call.cluster)).brokers
    running = sorted(each.id for each in brokers if each.alive)
    absent = sorted(each.id for each in brokers if not each.alive)
    principals = [f"User:{name}" for name in body.users or ()]
    if principals and len(brokers) > 1 and call.app.config.is_for_brokers(listener):
        principals = await _with_brokers(call, listener, principals)
    value = ";".join(principals) or None
    changes: Changes = {broker: {allowed_users.setting_of(listener): value} for broker in running}
    await _dry_run(call, changes)
    if dry_run:
        return None
    warnings = await _still_admitted(call, listener, principals) if principals else []
    if absent:
        warnings.append(
            tr(
                "Broker %(ids)s is down. It takes the list when it returns",
                ids=", ".join(map(str, absent)),
            )
        )
    # The cluster's list takes effect with the first copy, so it needs no rollback.
    lists = Store(call.app.brokers, allowed_users.CLUSTER_LISTS, _ClusterList)
    await lists.put(listener.lower(), _ClusterList(value, running, absent))
    purpose = tr("Change the allowed users of listener %(listener)s", listener=listener)
    return await _start_with_warnings(call, purpose, changes, warnings)


async def _start_with_warnings(
    call: Call, purpose: str, changes: Changes, warnings: list[str]
) -> TaskInfo:
    settings = NewSettings(purpose, [changes], warning=join(warnings) if warnings else "")
    return await start_task(call, BROKER_SETTINGS, settings)


async def _still_admitted(call: Call, listener: str, principals: list[str]) -> list[str]:
    """Return a warning for each other listener that the barred users can turn to."""
    others = [each for each in (await listeners(call)).listeners if each.name != listener]
    own = await asyncio.to_thread(broker_principal, call.app.config)
    allowed = principals if own is None else [*principals, own]
    return await access_warnings.still_admitted(call.cluster, others, allowed)


async def _with_brokers(call: Call, listener: str, principals: list[str]) -> list[str]:
    """Add the brokers' own principal, without which replication and elections would stop."""
    own = await asyncio.to_thread(broker_principal, call.app.config)
    if own is None or own in principals:
        return principals
    if own == ANONYMOUS:  # adding it would admit every client
        message = tr(
            "The brokers connect to listener %(listener)s without authentication, so this list "
            "would bar them. Restrict its addresses instead",
            listener=listener,
        )
        raise Problem(409, ErrorCode.INVALID_REQUEST.name, message, "users")
    return [*principals, own]


# -- addresses ------------------------------------------------------------------------------


class AdvertisedAddresses(msgspec.Struct, forbid_unknown_fields=True):
    """Advertised address of every broker, by broker ID: ``host`` or ``host:port``."""

    addresses: dict[int, str]


@put("/listeners/{listener}/addresses")
async def advertise(
    call: Call, listener: str, body: AdvertisedAddresses, *, dry_run: bool = False
) -> TaskInfo | None:
    """Start a background task that changes a listener's advertised addresses.

    The ``CROSS_VPC`` listener, which serves clients in other networks, is created if it does not
    exist yet.
    """
    changes = planning.plan_advertised_addresses(
        await _changeable_configs(call), listener, body.addresses
    )
    if dry_run:
        await _dry_run(call, changes)
        return None
    return await start_settings_task(
        call,
        tr("Change the advertised addresses of listener %(listener)s", listener=listener),
        [changes],
    )


@put("/public-access")
async def public_access(
    call: Call, body: planning.PublicAccess, *, dry_run: bool = False
) -> TaskInfo | None:
    """Start a background task that enables or disables the public listeners.

    Connections to the other listeners stay open. The task's parameter ``warning`` reports a
    listener on loopback, and a certificate that lacks a public address.
    """
    configs = await _changeable_configs(call)
    changes = planning.plan_public_access(configs, body)
    await _dry_run(call, changes)  # validate first, so that a rejected request changes nothing
    warnings = []
    if body.enabled:
        warnings = await access_warnings.unreachable(call.app.brokers, configs, changes)
    if body.mbits is not None:
        await _change_all(call, {planning.PUBLIC_BANDWIDTH: str(body.mbits)}, dry_run=dry_run)
    if dry_run:
        return None
    purpose = tr("Enable public access") if body.enabled else tr("Disable public access")
    return await _start_with_warnings(call, purpose, changes, warnings)


async def _changeable_configs(call: Call) -> planning.Configs:
    """Return the brokers' listener settings, for a caller that is about to change addresses.

    Raises Problem if the instance (this cluster) is in a state other than running, for example
    while brokers are being added. Adding brokers relies on the addresses that were read when that
    operation began, so the addresses must not change meanwhile.
    """
    await require_role(call, "admin")
    await wait_for_settings_tasks(call)
    configs = await planning.read_configs(call.cluster, await require_all_brokers(call))
    await require_running()
    return configs


async def require_all_brokers(call: Call) -> list[int]:
    """Return the IDs of all brokers, after checking that every broker is up.

    Raises Problem if a broker is down, because that broker would miss the config change that the
    caller is about to make.
    """
    brokers = (await describe_cluster(call.cluster)).brokers
    down = [str(each.id) for each in brokers if not each.alive]
    if down:
        message = tr(
            "Broker %(ids)s is down. Start it first so that it receives the change",
            ids=", ".join(down),
        )
        raise Problem(409, ErrorCode.BROKER_NOT_AVAILABLE.name, message)
    return [each.id for each in brokers]


async def wait_for_settings_tasks(call: Call) -> None:
    """Wait until no background task is changing broker settings.

    Call this before planning another change, because the plan is computed from the current
    settings. Raises Problem if the wait exceeds 10 seconds.
    """
    for _ in range(_POLLS_MAX):
        tasks = (await call.app.tasks.all()).values()
        if not any(each.executing and each.kind == BROKER_SETTINGS for each in tasks):
            return
        await asyncio.sleep(_POLL_SECONDS)
    raise Problem(409, "TASK_EXECUTING", tr("Another task is still changing broker settings"))


async def start_settings_task(
    call: Call, purpose: str, steps: list[Changes], *, restart: bool = False
) -> TaskInfo:
    """Start a background task that changes broker settings.

    ``steps`` holds sets of changes, which the task applies in order. Before the task starts, the
    brokers validate the first set in a dry run.
    """
    await _dry_run(call, steps[0])
    return await start_task(call, BROKER_SETTINGS, NewSettings(purpose, steps, restart))


async def _dry_run(call: Call, changes: Changes) -> None:
    for broker, values in changes.items():
        await change(call.cluster, broker, values, dry_run=True)


class Probes(msgspec.Struct):
    """Connection test result for each broker's address."""

    probes: list[Probe]


@post("/listeners/{listener}:probe")
async def probe(call: Call, listener: str, *, dry_run: bool = False) -> Probes:
    """Test each advertised address of a listener from the console's host."""
    del dry_run  # this request never changes anything
    await require_role(call, "operator")
    return Probes(await probe_addresses(call.app.brokers, await find_listener(call, listener)))


# -- clients --------------------------------------------------------------------------------

Line = Annotated[str, msgspec.Meta(pattern=r"^[^\x00-\x1f\x7f]*$", max_length=1_000)]


class ClientQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Username, SASL mechanism and certificate directory for a generated client configuration.

    The password is always a placeholder. ``trust_store`` is the path of your own Java trust store,
    to use in place of the downloaded one. Its password is a placeholder too.
    """

    user: Line = "access_user"
    mechanism: Literal["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] = "PLAIN"
    directory: Line = "."
    check_names: bool = True
    trust_store: Line = ""


class ClientFile(msgspec.Struct):
    """Configuration for one client library."""

    name: str
    text: str


class ClientFiles(msgspec.Struct):
    """Generated configuration files for clients of one listener.

    ``hosts`` holds lines for the client's /etc/hosts file, for the brokers that advertise a host
    name.
    """

    bootstrap_servers: str
    files: list[ClientFile]
    hosts: str


@get("/listeners/{listener}/clients")
async def clients(call: Call, listener: str, query: ClientQuery) -> ClientFiles:
    """Get client configuration for Java, librdkafka, kafka-python, aiokafka, sarama and kafkajs."""
    from kavka.security.tls.client_files import FORMS, Login, Target, Trust
    from kavka.security.tls.generate import PUBLIC_TRUST_PASSWORD

    await require_role(call, "viewer")
    described = await find_listener(call, listener)
    first, *others = [
        Endpoint(described.name, described.protocol, each.host, each.port)
        for each in described.addresses
    ]
    directory = query.directory.replace("\\", "/").rstrip("/")
    login = Login(query.mechanism, query.user)
    trust = Trust(
        query.trust_store.replace("\\", "/") or f"{directory}/client.truststore.jks",
        login.password if query.trust_store else PUBLIC_TRUST_PASSWORD,
        f"{directory}/ca.crt",
        query.check_names,
    )
    target = Target(first, login, trust, tuple(others))
    return ClientFiles(
        described.servers,
        [ClientFile(name.format(first.port), render(target)) for name, render in FORMS],
        await listening.host_lines(described),
    )
