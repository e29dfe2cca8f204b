"""Host name verification, as TLS clients do it."""

import ipaddress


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


def dns_names(certificate: bytes) -> list[str]:
    """Return a certificate's DNS names, or else its common names. Raises ValueError."""
    from cryptography import x509  # slow import

    found = x509.load_der_x509_certificate(certificate)
    return [
        name
        for extension in found.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
        for name in extension.value.get_values_for_type(x509.DNSName)
    ] or [str(each.value) for each in found.subject.get_attributes_for_oid(x509.OID_COMMON_NAME)]
