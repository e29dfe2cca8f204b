"""Describes the listeners of all brokers: their addresses and IP allow/deny rules."""

import asyncio
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TYPE_CHECKING

import msgspec

from kavka.client.errors import raise_on_error
from kavka.config.listeners import MANAGEMENT
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30008_describe_listeners import (
    DescribeListenersRequest,
    DescribeListenersResponse,
    ListenerDescription,
)
from kavka.runtime import resolver
from kavka.runtime.addresses import format_address, split_address
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.client.connection import RequestSender


class Address(msgspec.Struct, frozen=True):
    """Bind address and advertised address of one broker."""

    broker: int
    listens: str
    advertised: str
    host: str
    port: int


class Listener(msgspec.Struct, frozen=True):
    """A named listener, with its address on each broker that has the listener."""

    name: str
    protocol: str
    of_brokers: bool
    addresses: list[Address]
    allow: list[str]
    deny: list[str]

    @property
    def servers(self) -> str:
        """Value of ``bootstrap.servers`` for this listener."""
        return ",".join(each.advertised for each in self.addresses)


class Verdict(msgspec.Struct, frozen=True):
    """Whether one broker's listener allows a client IP address, and which rule made the
    decision.
    """

    broker: int
    listener: str
    port: int
    allowed: bool
    rule: str


ListenersByBroker = dict[int, list[ListenerDescription]]


async def describe_listeners(
    brokers: "RequestSender", ids: list[int], source: str = ""
) -> tuple[ListenersByBroker, dict[int, str]]:
    """Return each broker's listeners, and an error message for each broker that failed.

    If a client IP address is given as ``source``, each listener's description also says whether the
    listener accepts connections from that address.
    """

    async def from_broker(node: int) -> list[ListenerDescription] | str:
        request = DescribeListenersRequest(source=source)
        try:
            response = await brokers.send(request, DescribeListenersResponse, node)
            raise_on_error(response.error_code)
        except BrokerUnavailable as error:
            return str(error)
        except KafkaError as error:
            if error.code == ErrorCode.INVALID_REQUEST:
                raise KafkaError(
                    error.code, tr("%(source)s is not a valid IP address", source=repr(source))
                ) from None
            return str(error)
        return response.listeners

    results = dict(zip(ids, await asyncio.gather(*map(from_broker, ids)), strict=True))
    found = {node: each for node, each in results.items() if not isinstance(each, str)}
    return found, {node: each for node, each in results.items() if isinstance(each, str)}


def merge_listeners(found: ListenersByBroker) -> list[Listener]:
    """Merge the brokers' listeners by name, omitting the management listener."""
    listeners: dict[str, Listener] = {}
    for node, descriptions in sorted(found.items()):
        for each in descriptions:
            if each.name == MANAGEMENT:
                continue
            listener = listeners.setdefault(
                each.name,
                Listener(each.name, each.protocol, each.of_brokers, [], each.allow, each.deny),
            )
            host, port = each.advertised_host, each.advertised_port
            listener.addresses.append(
                Address(
                    node,
                    format_address(each.host, each.port),
                    format_address(host, port),
                    host,
                    port,
                )
            )
    return list(listeners.values())


def access_decisions(found: ListenersByBroker, port: int | None = None) -> list[Verdict]:
    """Return whether each listener accepts connections from a client IP address.

    ``found`` is the result of calling :func:`describe_listeners` with that address. If ``port`` is
    given, only listeners that advertise or bind that port are included.
    """
    return [
        Verdict(node, each.name, each.advertised_port or each.port, each.allowed, each.rule)
        for node, descriptions in sorted(found.items())
        for each in descriptions
        if port is None or port in (each.advertised_port, each.port)
    ]


async def host_lines(listener: Listener) -> str:
    """Return ``/etc/hosts`` lines for clients that cannot resolve the brokers' host names.

    Each name is resolved on this host. If that fails, the line uses the IP address that the broker
    listens on. The result is empty if the brokers advertise IP addresses.
    """
    lines: dict[str, str] = {}
    for each in listener.addresses:
        host = each.host
        if host in lines or _ip_address(host) is not None:
            continue
        try:
            found = await resolver.resolve(host)
        except OSError:
            bound_host, _ = split_address(each.listens)
            bound = _ip_address(bound_host)
            if bound is None or bound.is_unspecified:
                lines[host] = f"# the console cannot resolve {host}"
            else:
                lines[host] = f"{bound} {host}"
        else:
            lines[host] = f"{found.addresses[0]} {host}"
    return "".join(f"{line}\n" for line in lines.values())


def _ip_address(host: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(host)
    except ValueError:
        return None
