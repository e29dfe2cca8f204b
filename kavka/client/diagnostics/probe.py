"""Verifies that each advertised address reaches the broker that advertises the address.

The probe connects from the web console's host, and only to addresses that the cluster advertises.
An open port is not enough, because two brokers may have their addresses swapped. The probe
therefore connects with a random client id, and then asks the brokers which of them has a connection
with that id.
"""

import asyncio
import secrets
import ssl
from typing import TYPE_CHECKING, Final

import msgspec

from kavka.client.admin.certificates import describe
from kavka.client.connection import describe_os_error
from kavka.protocol.errors import KafkaError
from kavka.protocol.headers import API_VERSIONS, encode_request
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest
from kavka.protocol.messages.k30001_describe_connections import (
    DescribeConnectionsRequest,
    DescribeConnectionsResponse,
)
from kavka.runtime import resolver
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.client.admin.listeners import Address, Listener
    from kavka.client.connection import RequestSender

SECONDS: Final = 3.0  # connect timeout
_IDENTIFY_SECONDS: Final = 2.0  # for ApiVersions and for identifying the broker
_CONCURRENCY: Final = 8
_NAME_BYTES: Final = 12


class Probe(msgspec.Struct, frozen=True):
    """Connection test result for one broker. ``advice`` may be set even if the test succeeded."""

    broker: int
    address: str
    good: bool
    detail: str
    advice: str | None = None


async def probe(brokers: "RequestSender", listener: "Listener") -> list[Probe]:
    """Probe all addresses of a listener concurrently, each with a timeout of a few seconds."""
    slots = asyncio.Semaphore(_CONCURRENCY)
    ids = [each.broker for each in listener.addresses]

    async def one(address: "Address") -> Probe:
        async with slots:
            return await _try(brokers, ids, address, tls=listener.protocol.endswith("SSL"))

    return list(await asyncio.gather(*map(one, listener.addresses)))


async def _try(brokers: "RequestSender", ids: list[int], address: "Address", *, tls: bool) -> Probe:
    def found(good: bool, detail: str, advice: str | None = None) -> Probe:
        return Probe(address.broker, address.advertised, good, detail, advice)

    fix = tr("Correct advertised.listeners on broker %(broker)s", broker=address.broker)
    try:
        await resolver.resolve(address.host)  # a slow lookup is no sign of a firewall
        async with asyncio.timeout(SECONDS):
            context = _unverified_context() if tls else None
            reader, writer = await resolver.open_connection(
                address.host, address.port, ssl=context, server_hostname="" if tls else None
            )
    except TimeoutError:
        return found(
            False,
            tr("no response within %(seconds)s s", seconds=f"{SECONDS:g}"),
            tr("%(advice)s, or check the firewall", advice=fix),
        )
    except OSError as error:
        return found(False, describe_os_error(error), fix)
    name = f"probe-{secrets.token_hex(_NAME_BYTES)}"
    try:
        async with asyncio.timeout(_IDENTIFY_SECONDS):
            writer.write(encode_request(API_VERSIONS, 0, 0, name, ApiVersionsRequest()))
            if not await reader.read(1):
                return found(
                    False, tr("the server at this address does not speak the Kafka protocol"), fix
                )
            reached = await _find_broker(brokers, name, address.broker, ids)
    except OSError, TimeoutError:
        return found(False, tr("the server at this address does not speak the Kafka protocol"), fix)
    finally:
        writer.close()
    if reached is None:
        return found(False, tr("the server at this address is not a broker of this cluster"), fix)
    if reached != address.broker:
        return found(
            False,
            tr(
                "this address reaches broker %(actual)s instead of broker %(expected)s",
                actual=reached,
                expected=address.broker,
            ),
            fix,
        )
    if tls:
        data = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        certificate = describe(data)
        if not certificate.covers(address.host):
            names = ", ".join(certificate.names) or tr("no host names")
            return found(
                True,
                tr("the broker is reachable"),
                tr(
                    "The certificate is valid for %(names)s, not for %(host)s. Clients that "
                    "verify host names will reject it",
                    names=names,
                    host=address.host,
                ),
            )
    return found(True, tr("the broker is reachable"))


def _unverified_context() -> ssl.SSLContext:
    """Return a TLS context that does not verify the server's certificate.

    The connection test sends no secrets, so a server with a forged certificate could steal nothing.
    The test checks the certificate's host names separately.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


async def _find_broker(
    brokers: "RequestSender", name: str, expected: int, ids: list[int]
) -> int | None:
    for node in sorted(ids, key=lambda each: each != expected):
        try:
            if await _has_client(brokers, name, node):
                return node
        except BrokerUnavailable, KafkaError:
            continue  # an unavailable broker did not respond to the probe either
    return None


async def _has_client(brokers: "RequestSender", name: str, node: int) -> bool:
    after = 0
    while True:
        request = DescribeConnectionsRequest(after=after)
        response = await brokers.send(request, DescribeConnectionsResponse, node)
        if any(each.client_id == name for each in response.connections):
            return True
        if not response.more:
            return False
        after = response.connections[-1].number
