"""The subset of DER (X.690) that key stores and X.509 certificates need.

Users' certificates are read with this module, because ``cryptography`` rejects some that Java and
OpenSSL accept, such as those that Java 11 signs with an EC key. It also means to reject a serial
number of zero, which several public roots have.
"""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

INTEGER: Final = 0x02
OCTET_STRING: Final = 0x04
OBJECT_IDENTIFIER: Final = 0x06
UTC_TIME: Final = 0x17
SEQUENCE: Final = 0x30
SET: Final = 0x31
CONTEXT_0: Final = 0xA0  # the constructed, context-specific tag [0]
NULL: Final = b"\x05\x00"
_EXTENSIONS: Final = 0xA3  # the tag of that field of a certificate


class DerError(ValueError):
    """Malformed DER."""


def element(data: bytes, pos: int = 0) -> tuple[int, int, int]:
    """Return the tag, content start and end of the element at ``pos``."""
    if pos + 2 > len(data):
        raise DerError("a DER element is truncated")
    tag, length = data[pos], data[pos + 1]
    start = pos + 2
    if tag & 0x1F == 0x1F:
        raise DerError("multi-byte tags are not supported")
    if length & 0x80:
        octets = length & 0x7F
        if not 1 <= octets <= 4 or start + octets > len(data):
            raise DerError("a DER element has an invalid length")
        length = int.from_bytes(data[start : start + octets], "big")
        start += octets
    if start + length > len(data):
        raise DerError("a DER element is longer than its container")
    return tag, start, start + length


def content(data: bytes, tag: int, pos: int = 0) -> bytes:
    """Return the content of the element at ``pos``, which must have ``tag``."""
    found, start, end = element(data, pos)
    if found != tag:
        raise DerError(f"a DER element has tag {found:#04x} instead of {tag:#04x}")
    return data[start:end]


def elements(data: bytes) -> Iterator[tuple[int, bytes, bytes]]:
    """Yield the tag, content and complete encoding of each element in ``data``."""
    pos = 0
    while pos < len(data):
        tag, start, end = element(data, pos)
        yield tag, data[start:end], data[pos:end]
        pos = end


def encode(tag: int, *parts: bytes) -> bytes:
    """Return an element whose content is the concatenation of ``parts``."""
    body = b"".join(parts)
    size = len(body)
    if size < 0x80:
        return bytes((tag, size)) + body
    length = size.to_bytes((size.bit_length() + 7) // 8, "big")
    return bytes((tag, 0x80 | len(length))) + length + body


def object_identifier(body: bytes) -> str:
    """Return the dotted form of an object identifier's content."""
    arcs: list[int] = []
    value = 0
    for octet in body:
        value = value << 7 | octet & 0x7F
        if not octet & 0x80:
            arcs.append(value)
            value = 0
    if not arcs or (body and body[-1] & 0x80):
        raise DerError("an object identifier is truncated")
    first = min(arcs[0] // 40, 2)
    return ".".join(map(str, (first, arcs[0] - 40 * first, *arcs[1:])))


def subject(certificate: bytes) -> bytes:
    """Return the content of a certificate's subject Name."""
    return _certificate_field(certificate, 4)


def issuer(certificate: bytes) -> bytes:
    """Return the content of a certificate's issuer Name."""
    return _certificate_field(certificate, 2)


def signature_algorithm(certificate: bytes) -> bytes:
    """Return the content of the AlgorithmIdentifier of a certificate's signature."""
    return _certificate_field(certificate, 1)


def public_key_info(certificate: bytes) -> bytes:
    """Return a certificate's encoded SubjectPublicKeyInfo."""
    return encode(SEQUENCE, _certificate_field(certificate, 5))


def public_key_algorithm(certificate: bytes) -> bytes:
    """Return the encoded AlgorithmIdentifier of a certificate's public key."""
    return encode(SEQUENCE, content(_certificate_field(certificate, 5), SEQUENCE))


def extension(certificate: bytes, identifier: str) -> bytes | None:
    """Return the encoded value of a certificate's extension, or None if it is absent."""
    fields = {tag: body for tag, body, _ in elements(_signed_part(certificate))}
    if _EXTENSIONS not in fields:
        return None
    for _, body, _ in elements(content(fields[_EXTENSIONS], SEQUENCE)):
        if object_identifier(content(body, OBJECT_IDENTIFIER)) == identifier:
            *_, (_, value, _) = elements(body)
            return value
    return None


def first_certificate(data: bytes) -> bytes:
    """Return the certificate at the start of ``data``. Raises DerError if there is none."""
    certificate = data[: element(data)[2]]
    for read_field in (issuer, subject, public_key_algorithm):
        read_field(certificate)
    return certificate


def pkcs7_certificates(data: bytes) -> list[bytes]:
    """Return the certificates of a PKCS #7 bundle (a ``.p7b`` file)."""
    info = content(data, SEQUENCE)
    signed_data = content(content(info, CONTEXT_0, element(info)[2]), SEQUENCE)
    return [
        first_certificate(whole)
        for tag, certificates, _ in elements(signed_data)
        if tag == CONTEXT_0
        for _, _, whole in elements(certificates)
    ]


def not_before(certificate: bytes) -> datetime:
    """Return the time from which a certificate is valid."""
    (tag, text, _), _ = elements(_certificate_field(certificate, 3))
    return _time(tag, text)


def not_after(certificate: bytes) -> datetime:
    """Return a certificate's expiry time."""
    _, (tag, text, _) = elements(_certificate_field(certificate, 3))
    return _time(tag, text)


def _time(tag: int, text: bytes) -> datetime:
    try:
        pattern = "%y%m%d%H%M%SZ" if tag == UTC_TIME else "%Y%m%d%H%M%SZ"
        time = datetime.strptime(text.decode("ascii"), pattern).replace(tzinfo=UTC)
    except ValueError:
        raise DerError("the certificate has an invalid validity period") from None
    if tag == UTC_TIME and time.year >= 2050:  # RFC 5280: 50 to 99 mean 19xx
        time = time.replace(year=time.year - 100)
    return time


def _signed_part(certificate: bytes) -> bytes:
    return content(content(certificate, SEQUENCE), SEQUENCE)


def _certificate_field(certificate: bytes, index: int) -> bytes:
    """Return the content of a certificate's field number ``index``, counted from 0.

    The fields are the serial number, signature algorithm, issuer, validity, subject and public key.
    """
    fields = list(elements(_signed_part(certificate)))
    if fields and fields[0][0] == CONTEXT_0:  # the optional version
        del fields[0]
    if index >= len(fields) or fields[index][0] != SEQUENCE:
        raise DerError("a certificate field is missing")
    return fields[index][1]
