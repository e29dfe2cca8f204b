"""Certificate rotation on all brokers, without a restart.

The uploaded certificates and keys are encrypted separately for each broker. The broker validates
them and stores them as files. Dynamic settings then point the listeners to those files, so
background tasks and the audit log contain only paths and no keys.

With inter-broker TLS, every broker must trust the new certificates before any broker presents them.
The rotation then has three steps: trust both the old and the new certificates, switch the key
stores, and install the final trust store.
"""

import asyncio
from typing import TYPE_CHECKING

import msgspec

from kavka.client.admin.certificates import (
    Certificate,
    describe,
    trust_anchors,
    uncovered_hosts,
)
from kavka.client.errors import raise_on_error
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30009_describe_certificates import (
    DescribeCertificatesRequest,
    DescribeCertificatesResponse,
    ListenerCertificates,
)
from kavka.protocol.messages.k30010_stage_certificates import (
    StageCertificatesRequest,
    StageCertificatesResponse,
)
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.client.admin.addresses import Settings
    from kavka.client.connection import RequestSender
    from kavka.security.tls.staging import Upload

CertificateResponses = dict[int, DescribeCertificatesResponse]
"""DescribeCertificates responses by broker id."""
_KEYS = "ssl.keystore.location"
_TRUST = "ssl.truststore.location"


class ListenerCertificate(msgspec.Struct, frozen=True):
    """The certificates of a listener on one broker.

    If the listener has several certificates, the TLS handshake selects one for each client.
    """

    broker: int
    listener: str
    replaced: bool
    """Whether the listener serves an uploaded certificate instead of the configured certificate."""
    certificates: list[Certificate]
    authorities: list[Certificate] = []
    """The CAs that handshakes depend on: the issuers, and those that clients are verified with."""


class RotationPlan(msgspec.Struct):
    """A plan for replacing the TLS certificates, which all brokers have validated.

    ``steps`` holds the setting changes to apply, in order. ``warnings`` do not prevent the
    rotation.
    """

    certificates: list[Certificate]
    warnings: list[str]
    steps: "list[Settings]"
    authorities: list[bytes] = []
    """The certificates that clients must trust afterwards."""


async def fetch_certificates(brokers: "RequestSender", ids: list[int]) -> CertificateResponses:
    """Return each broker's served and trusted certificates.

    Raises KafkaError and BrokerUnavailable.
    """

    async def from_broker(node: int) -> DescribeCertificatesResponse:
        response = await brokers.send(
            DescribeCertificatesRequest(), DescribeCertificatesResponse, node
        )
        raise_on_error(response.error_code)
        return response

    return dict(zip(ids, await asyncio.gather(*map(from_broker, ids)), strict=True))


def listener_certificates(current: CertificateResponses) -> list[ListenerCertificate]:
    """Return the certificates that each listener has in use."""
    found = []
    for node, response in sorted(current.items()):
        for each in response.listeners:
            leaves = leaf_certificates(each.chains)
            own = {leaf.sha256 for leaf in leaves}
            others = [one for one in map(describe, each.required) if one.sha256 not in own]
            found.append(ListenerCertificate(node, each.listener, each.replaced, leaves, others))
    return found


def leaf_certificates(chains: list[bytes]) -> list[Certificate]:
    """Return the leaf certificates in ``chains``, which are those that issued no other
    certificate.
    """
    found = [describe(each) for each in dict.fromkeys(chains)]
    issuers = {each.issuer for each in found if each.issuer != each.subject}
    return [each for each in found if each.subject not in issuers] or found[:1]


def client_trust_anchors(current: CertificateResponses, *, built_in: bool) -> list[bytes]:
    """Return the certificates that clients must trust to accept the brokers.

    By default, the result is for the certificates that the brokers serve now, which may be uploaded
    ones. With ``built_in``, it is for the certificates in the brokers' configuration files.
    """
    listeners = [each for response in current.values() for each in response.listeners]
    chains = [e for each in listeners for e in (each.built_in if built_in else each.chains)]
    return trust_anchors(chains, [e for each in listeners for e in each.trusted])


async def prepare(
    brokers: "RequestSender",
    current: CertificateResponses,
    upload: "Upload",
    hosts: list[str],
    *,
    dry_run: bool = False,
) -> RotationPlan:
    """Store uploaded certificates on every broker, and return a plan for switching to them.

    The brokers do not use the certificates until the plan's setting changes are applied. ``hosts``
    are the names that clients connect to; the plan warns if the certificates do not cover a name.
    With ``dry_run``, the brokers only validate. Raises KafkaError with a message for the user.
    """
    listeners = [(node, each) for node, response in current.items() for each in response.listeners]
    if not listeners:
        raise KafkaError(
            ErrorCode.SECURITY_DISABLED,
            tr(
                "No listener uses TLS, so there are no certificates to replace. Add a SASL_SSL or "
                "SSL listener first"
            ),
        )
    if any(each.as_text for _, each in listeners):
        raise KafkaError(
            ErrorCode.SECURITY_DISABLED,
            tr(
                "The certificates are configured inline (ssl.keystore.key). Change them in the "
                "broker configuration"
            ),
        )
    staged = await _stage(brokers, current, upload, dry_run=dry_run)
    chains = next(iter(staged.values())).chains
    between: dict[int, StageCertificatesResponse] = {}
    if any(each.of_brokers for _, each in listeners):
        between = await _stage(
            brokers, current, _trusting_both(upload, listeners, chains), dry_run=dry_run
        )
    first: Settings = {}
    second: Settings = {node: {} for node in current}
    last: Settings = {}
    for node, each in listeners:
        prefix = f"listener.name.{each.listener.lower()}."
        second[node][prefix + _KEYS] = staged[node].key_store
        if each.of_brokers:
            first.setdefault(node, {})[prefix + _TRUST] = between[node].trust_store
        if staged[node].trust_store:
            target = last.setdefault(node, {}) if each.of_brokers else second[node]
            target[prefix + _TRUST] = staged[node].trust_store
    own = leaf_certificates(chains)
    steps = [each for each in (first, second, last) if each]
    known = [bytes(one) for _, each in listeners for one in each.trusted]
    known += await asyncio.to_thread(_uploaded_authorities, upload)
    authorities = trust_anchors(map(bytes, chains), known)
    warnings = name_warnings(own, hosts) + _root_warnings(authorities)
    return RotationPlan(own, warnings, steps, authorities)


def _root_warnings(authorities: list[bytes]) -> list[str]:
    """Return a warning if the ``authorities`` lack a root. Java needs none, but OpenSSL does."""
    found = [describe(each) for each in authorities]
    missing = {each.issuer for each in found} - {each.subject for each in found}
    if not missing:
        return []
    return [
        tr(
            "The root certificate is missing: the chain ends before %(issuers)s. With Kavka's "
            "client trust stores, librdkafka and Python clients will reject the brokers. Append "
            "the root to the key store's chain, or pass it with --trust-store, which replaces "
            "the brokers' trust store",
            issuers="; ".join(sorted(missing)),
        )
    ]


def _uploaded_authorities(upload: "Upload") -> list[bytes]:
    from kavka.security.tls.stores import read_trusted

    if not upload.trust_store:
        return []
    return read_trusted(upload.trust_store, upload.trust_store_password or None)


def _trusting_both(
    upload: "Upload", listeners: list[tuple[int, ListenerCertificates]], chains: list[bytes]
) -> "Upload":
    """Return the upload with a trust store that accepts both the old and the new certificates."""
    from kavka.security.tls import pem

    now = [bytes(e) for _, each in listeners if each.of_brokers for e in each.trusted]
    both = dict.fromkeys((*now, *map(bytes, trust_anchors(chains, now))))
    text = b"".join(pem.encode("CERTIFICATE", each) for each in both)
    return upload._replace(trust_store=text, trust_store_password="")


async def _stage(
    brokers: "RequestSender", current: CertificateResponses, upload: "Upload", *, dry_run: bool
) -> dict[int, StageCertificatesResponse]:
    from kavka.security.tls.seal import seal

    async def stage_on(node: int) -> StageCertificatesResponse:
        sealed = await asyncio.to_thread(seal, bytes(current[node].seal), upload.encode())
        request = StageCertificatesRequest(sealed=sealed, validate_only=dry_run)
        response = await brokers.send(request, StageCertificatesResponse, node)
        raise_on_error(response.error_code, response.error_message)
        return response

    return dict(zip(current, await asyncio.gather(*map(stage_on, current)), strict=True))


def name_warnings(certificates: list[Certificate], hosts: list[str]) -> list[str]:
    """Return a warning if clients would reject the certificates for some of the ``hosts``."""
    missing = uncovered_hosts(certificates, hosts)
    if not missing:
        return []
    return [
        tr(
            "The certificate does not cover %(hosts)s. Clients that verify host names will reject "
            "it. Clients do this by default (ssl.endpoint.identification.algorithm=https)",
            hosts=", ".join(missing),
        )
    ]
