"""Key store entries in a format-independent form, and the assembly of certificate chains."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.security.tls import der

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

_RSA_PSS: Final = der.encode(der.OBJECT_IDENTIFIER, bytes.fromhex("2a864886f70d01010a"))


class KeyEntry(NamedTuple):
    """A private key with its certificate chain."""

    alias: str
    key: bytes  # PKCS #8, DER
    chain: tuple[bytes, ...]  # DER, leaf first


class TrustedEntry(NamedTuple):
    """A trusted certificate."""

    alias: str
    certificate: bytes  # DER


class Store(NamedTuple):
    """The contents of a key store or trust store."""

    keys: tuple[KeyEntry, ...] = ()
    trusted: tuple[TrustedEntry, ...] = ()


class KeyStoreError(Exception):
    """A store cannot be read. The message gives the cause; callers add the file name."""


class WrongPassword(KeyStoreError):
    """The password of a store, or of a key in it, is wrong or missing."""


def key_entry(alias: str, key: "PrivateKeyTypes", certificates: Sequence[bytes]) -> KeyEntry:
    """Pair ``key`` with its certificate and that certificate's issuers, in chain order.

    The chain is empty if none of ``certificates`` matches the key.
    """
    from cryptography.hazmat.primitives import serialization

    encoded = key.private_bytes(
        serialization.Encoding.DER,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    leaf = next((each for each in certificates if _certifies(each, key)), None)
    if leaf is None:
        return KeyEntry(alias, encoded, ())
    algorithm = der.public_key_algorithm(leaf)
    if der.content(algorithm, der.SEQUENCE).startswith(_RSA_PSS):
        # cryptography exports an RSA-PSS key as plain RSA, which OpenSSL would not pair with it.
        (_, _, version), _, (_, _, private) = der.elements(der.content(encoded, der.SEQUENCE))
        encoded = der.encode(der.SEQUENCE, version, algorithm, private)
    return KeyEntry(alias, encoded, _chain(leaf, certificates))


def _certifies(certificate: bytes, key: "PrivateKeyTypes") -> bool:
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_der_public_key

    try:
        return load_der_public_key(der.public_key_info(certificate)) == key.public_key()
    except ValueError, UnsupportedAlgorithm:
        return False


def _chain(leaf: bytes, certificates: Sequence[bytes]) -> tuple[bytes, ...]:
    """Return the chain from ``leaf`` through each issuer that is found in ``certificates``."""
    chain = [leaf]
    by_subject = {der.subject(each): each for each in reversed(certificates) if each != leaf}
    while (name := der.issuer(chain[-1])) != der.subject(chain[-1]) and name in by_subject:
        chain.append(by_subject.pop(name))
    return tuple(chain)
