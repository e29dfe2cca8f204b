"""Host name verification, as TLS clients do it."""

import ipaddress
from contextlib import suppress
from typing import Final

from kavka.security.tls import der, names

_ALTERNATIVE_NAMES: Final = "2.5.29.17"
_DNS_NAME: Final = 0x82
_IP_ADDRESS: Final = 0x87


def matches(name: str, host: str) -> bool:
    """Return whether a name in a certificate, which may be a wildcard, stands for ``host``."""
    try:
        return ipaddress.ip_address(host) == ipaddress.ip_address(name)
    except ValueError:
        pass
    name, host = name.lower().rstrip("."), host.lower().rstrip(".")
    if name.startswith("*."):
        return host.partition(".")[2] == name[2:]
    return name == host


def hosts_of(certificate: bytes) -> list[str]:
    """Return the DNS names and IP addresses among a certificate's subject alternative names."""
    return [host for _, host in _alternative_names(certificate)]


def dns_names(certificate: bytes) -> list[str]:
    """Return a certificate's DNS names, or else its common names. Raises ValueError."""
    found = [host for tag, host in _alternative_names(certificate) if tag == _DNS_NAME]
    return found or names.common_names(der.subject(certificate))


def _alternative_names(certificate: bytes) -> list[tuple[int, str]]:
    """Return the tag and text of each host. Like clients, find none in a malformed extension."""
    found = []
    with suppress(ValueError):
        value = der.extension(certificate, _ALTERNATIVE_NAMES)
        for tag, body, _ in der.elements(der.content(value, der.SEQUENCE)) if value else ():
            if tag == _DNS_NAME:
                found.append((tag, body.decode("utf-8", "replace")))
            elif tag == _IP_ADDRESS:
                found.append((tag, str(ipaddress.ip_address(body))))
        return found
    return []
