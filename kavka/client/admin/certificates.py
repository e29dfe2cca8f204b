"""X.509 certificate details, host name matching and trust anchors."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

from kavka.config.option import ConfigError
from kavka.runtime.texts import tr
from kavka.security.tls import der
from kavka.security.tls.host_names import hosts_of, matches
from kavka.security.tls.names import readable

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


def describe(certificate: bytes) -> Certificate:
    """Parse a DER certificate. Raises ConfigError."""
    with _parsing():
        until = der.not_after(certificate)
        return Certificate(
            subject=readable(der.subject(certificate)),
            issuer=readable(der.issuer(certificate)),
            names=hosts_of(certificate),
            key=_kind_of_key(certificate),
            since_ms=int(der.not_before(certificate).timestamp() * _MS),
            until_ms=int(until.timestamp() * _MS),
            days_left=(until - datetime.now(UTC)).days,
            sha256=sha256(certificate).digest().hex(":").upper(),
        )


@contextmanager
def _parsing() -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        message = tr("A certificate is damaged (%(error)s): have it reissued", error=error)
        raise ConfigError("", message) from None


def _kind_of_key(certificate: bytes) -> str:
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric import ec, rsa
    from cryptography.hazmat.primitives.serialization import load_der_public_key

    try:
        key = load_der_public_key(der.public_key_info(certificate))
    except ValueError, UnsupportedAlgorithm:  # OpenSSL knows more kinds, so show the OID
        algorithm = der.content(der.public_key_algorithm(certificate), der.SEQUENCE)
        return der.object_identifier(der.content(algorithm, der.OBJECT_IDENTIFIER))
    if isinstance(key, rsa.RSAPublicKey):
        return f"RSA, {key.key_size} bits"
    if isinstance(key, ec.EllipticCurvePublicKey):
        return key.curve.name
    return type(key).__name__.removesuffix("PublicKey")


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

    Raises ConfigError.
    """
    loaded = {each: _names_of(each) for each in map(bytes, chains)}
    known = {each: _names_of(each) for each in map(bytes, trusted)}

    def issuers_of(certificate: _Names) -> list[bytes]:
        names: set[str] = set()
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


class _Names(NamedTuple):
    """A certificate's names as text, because a CA can encode the same name in several ways."""

    subject: str
    issuer: str


def _names_of(certificate: bytes) -> _Names:
    with _parsing():
        return _Names(readable(der.subject(certificate)), readable(der.issuer(certificate)))
