"""Step-by-step connectivity check for ``kavka doctor``: DNS, TCP, TLS, SASL and health.

Each failure comes with advice. Only the bootstrap servers and the addresses that their brokers
advertise are contacted.
"""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from typing import Final, NamedTuple

from kavka.client.admin.topics import topics_of
from kavka.client.connection import (
    ClusterClient,
    describe_connection_error,
    describe_os_error,
)
from kavka.client.diagnostics.clocks import check_clocks
from kavka.client.diagnostics.dead_letters import check_dead_letter_topics
from kavka.client.diagnostics.differences import check_differences
from kavka.client.diagnostics.findings import (
    Finding,
    Identity,
    Step,
    broker_ids,
    check_health,
    check_health_requests,
    identify,
)
from kavka.client.diagnostics.health_checks import Reports
from kavka.client.diagnostics.risks import (
    check_certificates,
    check_internal_topics,
    check_machine_loss,
    check_oldest_segments,
)
from kavka.client.diagnostics.spread import check_spread
from kavka.client.diagnostics.stranded import check_stranded
from kavka.client.diagnostics.witnesses import Unreached, ask_witnesses
from kavka.client.identity import ids_differ
from kavka.client.settings import (
    ClientSettings,
    connector,
    load_tls,
    tls_context,
    verifies_hostname,
)
from kavka.protocol.errors import KafkaError
from kavka.protocol.headers import API_VERSIONS, encode_request
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest
from kavka.runtime import resolver
from kavka.runtime.addresses import format_address
from kavka.wire_client import BrokerAddress, BrokerUnavailable

SECONDS: Final = 5.0
_SLOW_DNS_SECONDS: Final = 2.0
_TLS_ALERT: Final = b"\x15\x03"
_AUTHENTICATION_ADVICE: Final = (
    "The listener may require authentication. Set security.protocol=SASL_PLAINTEXT or SASL_SSL, "
    "sasl.mechanism and sasl.jaas.config in the --command-config file"
)
_SLOW_DNS_ADVICE: Final = (
    "Clients may time out while they connect. Check that each name server in /etc/resolv.conf "
    "responds"
)
_FROZEN_ADVICE: Final = (
    "The broker may be frozen or overloaded, or a proxy may not reach it. Repeat this check on "
    "the broker's host, and restart the broker if it does not respond there either"
)
_ADVERTISED_ADVICE: Final = (
    "Set the broker's advertised.listeners to an address that clients can reach"
)
_STOPPED_ADVICE: Final = (
    "The broker has probably just stopped or lost its network, and is still registered. If it is "
    "running, repeat this check with its own address as --bootstrap-server"
)
_BLOCKED_ADVICE: Final = (
    "Let port {port} through the firewall and any NAT, and do not bind its listener to loopback. "
    + _ADVERTISED_ADVICE
)
_UNSERVED_ADVICE: Final = (
    "Check any firewall or proxy in front of port {port}, and the listener's connection limits"
)
_UNCONFIRMED_ADVICE: Final = (
    "The broker is still registered. A firewall may block port {port}, or the broker has just "
    "stopped or is frozen"
)


class _Session(NamedTuple):
    """An open connection to a bootstrap server, and what the server reported."""

    cluster: ClusterClient
    metadata: MetadataResponse
    identity: Identity
    address: BrokerAddress


class _Visit(NamedTuple):
    """The outcome of contacting a broker at its advertised address."""

    failure: Finding | None
    identity: Identity = Identity()


async def diagnose(settings: ClientSettings) -> AsyncIterator[Finding]:
    """Check each bootstrap server, each broker's advertised address, and the cluster's health."""
    async with AsyncExitStack() as stack:
        sessions: list[_Session] = []
        for host, port in settings.servers:
            cluster = await stack.enter_async_context(_client(settings, host, port))
            async for finding in _server(
                settings, BrokerAddress(-1, host, port), cluster, sessions
            ):
                yield finding
        if not sessions:
            return
        addresses = _advertised_addresses(sessions)
        ids = sorted({each.node_id for each in addresses})
        names = await asyncio.gather(*(resolve(settings, each) for each in addresses))
        for address, name in zip(addresses, names, strict=True):
            if not name.conclusive and (address.host, address.port) not in settings.servers:
                yield name
        visit = partial(_visit, settings, sessions[0].metadata.cluster_id, ids)
        outcomes = await asyncio.gather(*map(visit, addresses, names, strict=False))
        visits = dict(zip(addresses, outcomes, strict=True))
        reports = _reports(sessions, visits)
        unreached = await _examine_unreached(settings, sessions, visits, set(ids) - reports.keys())
        for address, outcome in visits.items():
            yield _advertised(address, outcome, reports, unreached)
        for finding in await _check_cluster(settings, sessions, visits, reports, unreached):
            yield finding


def _advertised_addresses(sessions: list[_Session]) -> list[BrokerAddress]:
    brokers = (each for session in sessions for each in session.metadata.brokers)
    addresses = (BrokerAddress(each.node_id, each.host, each.port) for each in brokers)
    return list(dict.fromkeys(addresses))


def _reports(sessions: list[_Session], visits: dict[BrokerAddress, _Visit]) -> Reports:
    """Return the reports of the brokers that have responded to this client."""
    reports = {
        each.identity.broker_id: each.identity.report
        for each in sessions
        if each.identity.broker_id is not None
    }
    if all(visit.failure for visit in visits.values()) and not reports:
        # No advertised address works, although one of these brokers responded as the bootstrap
        # server. Treat the brokers as running, so that the addresses are blamed.
        reports = dict.fromkeys(sorted(address.node_id for address in visits))
    for address, visit in visits.items():
        if visit.failure is None:
            reports.setdefault(address.node_id, visit.identity.report)
    return reports


async def _examine_unreached(
    settings: ClientSettings,
    sessions: list[_Session],
    visits: dict[BrokerAddress, _Visit],
    brokers: set[int],
) -> Unreached:
    """Ask each broker that has reported its health about the ``brokers`` that did not respond."""
    if not brokers:
        return Unreached()
    contacts = [(each.address, each.identity) for each in sessions]
    contacts += [(address, visit.identity) for address, visit in visits.items()]
    addresses = {each.broker_id: address for address, each in contacts if each.report is not None}
    witnesses = [_client(settings, each.host, each.port) for each in addresses.values()]
    return await ask_witnesses(witnesses, brokers)


async def _check_cluster(
    settings: ClientSettings,
    sessions: list[_Session],
    visits: dict[BrokerAddress, _Visit],
    reports: Reports,
    unreached: Unreached,
) -> list[Finding]:
    """Check the health of the cluster as a whole, and what puts it at risk."""
    cluster, metadata, _, _ = sessions[0]
    identities = [each.identity for each in sessions] + [each.identity for each in visits.values()]
    visited = [address for address, visit in visits.items() if not visit.failure]
    racks = {each.node_id: each.rack for each in metadata.brokers}
    others = [
        *check_health_requests(identities),
        *check_clocks(identities),
        *check_certificates(reports, await _certificates(settings, reports, visited)),
        *check_differences(reports),
        *check_oldest_segments(reports),
        *await check_machine_loss(cluster, metadata, reports),
        *check_spread(racks, reports, topics_of(metadata)),
        *check_stranded(topics_of(metadata), racks.keys()),
        *await check_internal_topics(cluster, metadata, reports),
        *await check_dead_letter_topics(cluster, reports),
    ]
    health = await check_health(cluster, metadata, reports, unreached)
    if not all(each.good for each in others):  # do not say that all checks passed
        health = [each for each in health if not (each.good and each.conclusive)]
    return health + others


async def _certificates(
    settings: ClientSettings, reports: Reports, addresses: list[BrokerAddress]
) -> list[tuple[str, bytes]]:
    """Return this client's certificates, and those of the brokers that do not report theirs."""
    if not settings.encrypted:
        return []
    loaded = await asyncio.to_thread(load_tls, settings)
    found = [("this client", each.certificate) for each in loaded.required]
    for address in addresses:
        report = reports.get(address.node_id)
        if report is None or not report.certificates:
            with (
                suppress(OSError),
                closing(await _open_tls(settings, loaded.context, address)) as writer,
            ):
                served = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
                found.append((f"broker {address.node_id}", served))
    return found


def _client(settings: ClientSettings, host: str, port: int) -> ClusterClient:
    return ClusterClient(
        [(host, port)], connector(settings), timeout=SECONDS, verifies_cluster=True
    )


async def _server(
    settings: ClientSettings,
    address: BrokerAddress,
    cluster: ClusterClient,
    sessions: list[_Session],
) -> AsyncIterator[Finding]:
    """Check one bootstrap server step by step, and stop at the first step that fails.

    If all steps pass, append the open connection to ``sessions``.
    """
    for step in (resolve, connect, _check_tls):
        finding = await step(settings, address)
        if finding is not None:
            yield finding
            if not finding.good:
                return
    host_port = format_address(address.host, address.port)
    if settings.authenticated:
        try:
            await cluster.version(MetadataRequest)
        except (KafkaError, BrokerUnavailable) as error:
            yield _failure("log-in", address, error, _sasl_advice(settings))
            return
        yield Finding("log-in", host_port, True, f"authenticated with {settings.mechanism}")
    request = MetadataRequest(topics=None, allow_auto_topic_creation=False)
    try:
        response = await cluster.send(request, MetadataResponse, min_version=1)
    except (KafkaError, BrokerUnavailable) as error:
        yield _failure("cluster", address, error, _AUTHENTICATION_ADVICE)
        return
    detail = f"{len(response.brokers)} brokers, {len(response.topics)} visible topics"
    yield Finding("cluster", host_port, True, detail)
    identity = await identify(cluster, broker_ids(response))
    sessions.append(_Session(cluster, response, identity, address))


def _failure(step: Step, address: BrokerAddress, error: Exception, advice: str) -> Finding:
    detail = str(error)
    if isinstance(error, BrokerUnavailable):
        detail = describe_connection_error(address, error)
        if "timed out" in detail:  # a broker that rejects a client responds or disconnects
            advice = _FROZEN_ADVICE
    return Finding(step, format_address(address.host, address.port), False, detail, advice)


def _sasl_advice(settings: ClientSettings) -> str:
    return (
        f"Check sasl.mechanism={settings.mechanism} and the username and password in "
        "sasl.jaas.config. If the listener does not use SASL, set security.protocol to PLAINTEXT "
        "or SSL"
    )


# -- steps ----------------------------------------------------------------------------------


async def resolve(settings: ClientSettings, address: BrokerAddress) -> Finding:
    """Check that the host name resolves."""
    host_port = format_address(address.host, address.port)
    try:
        found = await resolver.resolve(address.host, current=True)
    except OSError as error:
        return Finding(
            "name",
            host_port,
            False,
            f"cannot resolve {address.host} ({error.strerror or error})",
            f"Correct the host name, or add {address.host} to DNS or /etc/hosts",
        )
    detail = ", ".join(found.addresses)
    if found.seconds < _SLOW_DNS_SECONDS:
        return Finding("name", host_port, True, detail)
    detail += f", but the DNS lookup took {found.seconds:.1f} s"
    return Finding("name", host_port, True, detail, _SLOW_DNS_ADVICE, conclusive=False)


async def connect(settings: ClientSettings, address: BrokerAddress) -> Finding:
    """Check that the port accepts a TCP connection."""
    host_port = format_address(address.host, address.port)
    try:
        async with asyncio.timeout(SECONDS):
            _, writer = await resolver.open_connection(address.host, address.port)
    except TimeoutError:
        return Finding(
            "connection",
            host_port,
            False,
            f"no response within {SECONDS:g} s",
            "A firewall may be blocking the port, or the host is down",
        )
    except OSError as error:
        return Finding(
            "connection",
            host_port,
            False,
            describe_os_error(error),
            "Check that the broker is running and has a listener on this port, and that no "
            "firewall rejects the connection",
        )
    writer.close()
    return Finding("connection", host_port, True, "the port is open")


async def _check_tls(settings: ClientSettings, address: BrokerAddress) -> Finding | None:
    """Check that the client and the listener agree on whether to use TLS.

    Return None if neither side uses TLS.
    """
    if settings.encrypted:
        return await _handshake(settings, address)
    try:
        speaks_tls = await _speaks_tls(address)
    except TimeoutError:
        return _frozen(address)
    if speaks_tls:
        return Finding(
            "TLS",
            format_address(address.host, address.port),
            False,
            "the listener requires TLS",
            "Set security.protocol=SSL or SASL_SSL in the --command-config file",
        )
    return None


def _frozen(address: BrokerAddress) -> Finding:
    detail = "the port is open, but the broker does not respond"
    host_port = format_address(address.host, address.port)
    return Finding("connection", host_port, False, detail, _FROZEN_ADVICE)


async def _speaks_tls(address: BrokerAddress) -> bool:
    """Return whether the listener rejects a plaintext request but speaks TLS.

    Raises TimeoutError if the listener does not react to the request.
    """
    try:
        async with asyncio.timeout(SECONDS):
            reader, writer = await resolver.open_connection(address.host, address.port)
            with closing(writer):
                writer.write(encode_request(API_VERSIONS, 0, 0, None, ApiVersionsRequest()))
                response = await reader.read(len(_TLS_ALERT))
    except TimeoutError:
        raise  # a TLS listener would have rejected the request
    except OSError:
        response = b""
    if response:
        return response == _TLS_ALERT
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # no data is sent, so the server's identity is irrelevant
    context.verify_mode = ssl.CERT_NONE
    try:
        async with asyncio.timeout(SECONDS):
            _, writer = await resolver.open_connection(address.host, address.port, ssl=context)
    except OSError, TimeoutError:
        return False
    writer.close()
    return True


async def _open_tls(
    settings: ClientSettings, context: ssl.SSLContext, address: BrokerAddress
) -> asyncio.StreamWriter:
    name = address.host if verifies_hostname(settings.values) else ""
    async with asyncio.timeout(SECONDS):
        _, writer = await resolver.open_connection(
            address.host, address.port, ssl=context, server_hostname=name
        )
    return writer


async def _handshake(settings: ClientSettings, address: BrokerAddress) -> Finding:
    host_port = format_address(address.host, address.port)
    context = await asyncio.to_thread(tls_context, settings)
    try:
        writer = await _open_tls(settings, context, address)
    except ssl.SSLCertVerificationError as error:
        return Finding("TLS", host_port, False, error.verify_message, _certificate_advice(error))
    except TimeoutError:
        return _frozen(address)
    except OSError as error:
        return Finding(
            "TLS",
            host_port,
            False,
            f"handshake failed: {getattr(error, 'reason', None) or describe_os_error(error)}",
            "If the listener does not use TLS, set security.protocol=PLAINTEXT or SASL_PLAINTEXT. "
            "If it requires a client certificate, set ssl.keystore.location",
        )
    cipher = writer.get_extra_info("cipher")
    writer.close()
    return Finding("TLS", host_port, True, f"{cipher[1]}, {cipher[0]}")


def _certificate_advice(error: ssl.SSLCertVerificationError) -> str:
    text = error.verify_message.lower()
    if "hostname" in text or "ip address" in text:
        return (
            "Connect with a host name that is in the broker's certificate, or disable host name "
            "verification: ssl.endpoint.identification.algorithm="
        )
    if "expired" in text:
        return (
            "Renew the broker's certificate, and check this host's clock. If a dynamic setting "
            "overrides the renewed file, undo it on the broker's host with kavka overrides"
        )
    return (
        "Set ssl.truststore.location to a trust store that contains the CA of the broker's "
        "certificate"
    )


# -- advertised addresses -------------------------------------------------------------------


async def _visit(
    settings: ClientSettings,
    cluster_id: str | None,
    ids: list[int],
    address: BrokerAddress,
    name: Finding,
) -> _Visit:
    """Check that the expected broker responds to requests at its advertised address.

    Opening a connection is not enough, because the port of a frozen broker still accepts
    connections. ``name`` is the result of resolving the address.
    """
    finding = await connect(settings, address) if name.good else name
    if not finding.good:
        return _Visit(finding)
    async with _client(settings, address.host, address.port) as cluster:
        try:
            # Time out before the client does, because the client's timeout message would wrongly
            # blame the TLS settings.
            async with asyncio.timeout(SECONDS - 0.5):
                await cluster.version(MetadataRequest)
        except TimeoutError:
            return _Visit(_frozen(address))
        except (KafkaError, BrokerUnavailable) as error:
            advice = "Repeat this check with this address as --bootstrap-server"
            return _Visit(Finding("log-in", "", False, str(error), advice))
        identity, found = await asyncio.gather(identify(cluster, ids), _cluster_id(cluster))
    if ids_differ(found, cluster_id):
        detail = f"it leads to another cluster ({found}, not {cluster_id}). Is the port forwarded?"
        return _Visit(Finding("cluster", "", False, detail, _ADVERTISED_ADVICE))
    if identity.broker_id not in (None, address.node_id):
        detail = f"it belongs to broker {identity.broker_id}"
        return _Visit(Finding("cluster", "", False, detail, _ADVERTISED_ADVICE))
    return _Visit(None, identity)


async def _cluster_id(cluster: ClusterClient) -> str | None:
    with suppress(KafkaError, BrokerUnavailable):
        await cluster.brokers()
    return cluster.cluster_id


def _advertised(
    address: BrokerAddress, visit: _Visit, reports: Reports, unreached: Unreached
) -> Finding:
    """Convert the result of contacting a broker's advertised address to a finding with advice."""
    host_port, failure = format_address(address.host, address.port), visit.failure
    if failure is None:
        detail = f"broker {address.node_id} is reachable"
        return Finding("advertised address", host_port, True, detail)
    advice = _address_advice(address, failure, reports, unreached)
    if address.node_id in unreached.running:
        advice = f"The broker is running: other brokers reach it. {advice}"
    detail = (
        f"broker {address.node_id} advertises this address, but connecting failed: {failure.detail}"
    )
    return Finding("advertised address", host_port, False, detail, advice)


def _address_advice(
    address: BrokerAddress, failure: Finding, reports: Reports, unreached: Unreached
) -> str | None:
    """Return the advice for an advertised address that fails, given what is known of its broker."""
    if failure.step == "name":
        return _ADVERTISED_ADVICE
    if failure.step != "connection":
        return failure.advice
    if address.node_id in unreached.unconfirmed:
        return _UNCONFIRMED_ADVICE.format(port=address.port)
    is_port_open = failure.advice == _FROZEN_ADVICE
    is_running = address.node_id in reports or address.node_id in unreached.running
    if is_running:
        advice = _UNSERVED_ADVICE if is_port_open else _BLOCKED_ADVICE
        return advice.format(port=address.port)
    return _FROZEN_ADVICE if is_port_open else _STOPPED_ADVICE
