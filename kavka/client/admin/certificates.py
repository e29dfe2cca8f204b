"""X.509 certificate details, host name matching and trust anchors."""

from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Final

import msgspec

from kavka.security.tls.host_names import matches

_MS: Final = 1000


class Certificate(msgspec.Struct, frozen=True):
    """Certificate details. Times are Unix timestamps in ms."""

    subject: str
    issuer: str
    names: list[str]
    """The certificate's subject alternative names.

    If this list is empty, clients that verify host names reject the certificate.
    """
    key: str
    since_ms: int
    until_ms: int
    days_left: int  # negative if it has expired
    sha256: str

    def covers(self, host: str) -> bool:
        """Return whether the certificate passes host name verification for ``host``."""
        return any(matches(name, host) for name in self.names)


def describe(der: bytes) -> Certificate:
    """Parse a DER certificate. Raises ValueError."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import ec, rsa

    found = x509.load_der_x509_certificate(der)
    try:
        extension = found.extensions.get_extension_for_class(x509.SubjectAlternativeName)
        names = [str(each.value) for each in extension.value if _is_host(each)]
    except x509.ExtensionNotFound:
        names = []
    key = found.public_key()
    kind = type(key).__name__.removesuffix("PublicKey")
    if isinstance(key, rsa.RSAPublicKey):
        kind = f"RSA, {key.key_size} bits"
    elif isinstance(key, ec.EllipticCurvePublicKey):
        kind = key.curve.name
    words = {x509.oid.NameOID.EMAIL_ADDRESS: "emailAddress"}  # otherwise shown as an OID
    return Certificate(
        subject=found.subject.rfc4514_string(words),
        issuer=found.issuer.rfc4514_string(words),
        names=names,
        key=kind,
        since_ms=int(found.not_valid_before_utc.timestamp() * _MS),
        until_ms=int(found.not_valid_after_utc.timestamp() * _MS),
        days_left=(found.not_valid_after_utc - datetime.now(UTC)).days,
        sha256=found.fingerprint(hashes.SHA256()).hex(":").upper(),
    )


def _is_host(name: object) -> bool:
    from cryptography import x509

    return isinstance(name, x509.DNSName | x509.IPAddress)


def uncovered_hosts(certificates: Iterable[Certificate], hosts: Iterable[str]) -> list[str]:
    """Return each host for which one or more of the certificates fail host name verification."""
    known = list(certificates)
    return [host for host in dict.fromkeys(hosts) if not all(e.covers(host) for e in known)]


def trust_anchors(chains: Iterable[bytes], trusted: Iterable[bytes]) -> list[bytes]:
    """Return the certificates that a client must trust to verify ``chains``.

    Each chain contributes the first of these that is available:

    * the chain's self-signed root certificate;
    * the certificate in ``trusted`` that issued the chain's top certificate, and its issuers there;
    * the chain's top certificate.
    """
    from cryptography import x509

    loaded = {each: x509.load_der_x509_certificate(each) for each in dict.fromkeys(chains)}
    known = {each: x509.load_der_x509_certificate(each) for each in dict.fromkeys(trusted)}

    def issuers_of(certificate: x509.Certificate) -> list[bytes]:
        names: set[x509.Name] = set()
        above = {certificate.issuer}
        while above:
            names |= above
            above = {each.issuer for each in known.values() if each.subject in above} - names
        return [data for data, each in known.items() if each.subject in names]

    found: dict[bytes, None] = {}
    for data, certificate in loaded.items():
        if certificate.issuer == certificate.subject:
            found[data] = None
        elif not any(each.subject == certificate.issuer for each in loaded.values()):
            found.update(dict.fromkeys(issuers_of(certificate) or [data]))
    return list(found)
