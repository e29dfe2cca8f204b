"""Detection of certificates that are signed with a broken hash function.

Clients that use OpenSSL reject them. OpenSSL used to refuse to load them too, but recent versions
leave the check to the peer.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from kavka.security.tls import der
from kavka.security.tls.principal import distinguished_name

WEAK_SIGNATURE: Final = (
    "is signed with SHA-1 or MD5, which many clients reject; have it reissued with SHA-256 "
    "(`keytool -gencert -sigalg SHA256withRSA` or `openssl x509 -req -sha256`). The key can stay"
)
_SHA1: Final = "1.3.14.3.2.26"
_RSA_PSS: Final = "1.2.840.113549.1.1.10"
_WEAK_ALGORITHMS: Final = (
    "1.2.840.113549.1.1.4",  # RSA with MD5
    "1.2.840.113549.1.1.5",  # RSA with SHA-1
    "1.3.14.3.2.29",  # the same, as Windows' makecert names it
    "1.2.840.10040.4.3",  # DSA with SHA-1
    "1.2.840.10045.4.1",  # ECDSA with SHA-1
)


def why_weak(certificates: Iterable[bytes]) -> str | None:
    """Name the first DER certificate with a weak signature and the remedy, or return None.

    Self-signed certificates pass, because a peer that trusts one does not verify its signature.
    """
    for each in certificates:
        with suppress(ValueError):  # malformed ones are left to OpenSSL
            if der.issuer(each) != der.subject(each) and _is_weak(der.signature_algorithm(each)):
                return f"the certificate {distinguished_name(each)!r} {WEAK_SIGNATURE}"
    return None


def _is_weak(algorithm: bytes) -> bool:
    name, parameters = _split(algorithm)
    if name != _RSA_PSS:
        return name in _WEAK_ALGORITHMS
    fields = {tag: body for tag, body, _ in der.elements(der.content(parameters, der.SEQUENCE))}
    if der.CONTEXT_0 not in fields:  # the hash function, which is SHA-1 by default (RFC 4055)
        return True
    return _split(der.content(fields[der.CONTEXT_0], der.SEQUENCE))[0] == _SHA1


def _split(algorithm: bytes) -> tuple[str, bytes]:
    """Return the OID and the encoded parameters from the content of an AlgorithmIdentifier."""
    _, start, end = der.element(algorithm)
    return der.object_identifier(algorithm[start:end]), algorithm[end:]
