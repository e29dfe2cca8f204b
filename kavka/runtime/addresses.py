"""Network addresses as text: ``host:port``, with an IPv6 host in brackets."""

import ipaddress


def split_port(address: str) -> tuple[str, str]:
    """Return the text before an address's port, as it is written, and the port.

    Neither is validated. Both are empty for an empty address.
    """
    before, _, port = address.rpartition(":")
    return before, port


def split_address(address: str) -> tuple[str, str]:
    """Return an address's host, without brackets, and its port. Neither is validated."""
    host, port = split_port(address)
    return host.strip("[]"), port


def format_address(host: str, port: int) -> str:
    """Return ``host:port``, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def with_default_port(servers: str) -> str:
    """Add Kafka's port to each address in a list that has none."""
    return ",".join(
        f"{each}:9092" if each and ":" not in each.rpartition("]")[2] else each
        for each in map(str.strip, servers.split(","))
    )


def are_disjoint(one: str, other: str) -> bool:
    """Return whether two lists of addresses or URLs have no host and port in common.

    Only the text decides: no name is looked up.
    """
    return _endpoints(one).isdisjoint(_endpoints(other))


def _endpoints(addresses: str) -> set[str]:
    found = set()
    for each in addresses.lower().split(","):
        authority = each.strip().rpartition("://")[2].partition("/")[0]
        address = with_default_port(authority.rpartition("@")[2])
        found.add(address.replace("localhost", "127.0.0.1"))
    return found - {""}


def is_loopback(host: str) -> bool:
    """Return whether a host is ``localhost`` or a loopback address.

    Access rules depend on this, so no other name counts, whatever it resolves to.
    """
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
