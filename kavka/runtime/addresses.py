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


def is_loopback(host: str) -> bool:
    """Return whether a host is ``localhost`` or a loopback address.

    Access rules depend on this, so no other name counts, whatever it resolves to.
    """
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
