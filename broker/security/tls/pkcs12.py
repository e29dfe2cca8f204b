"""PKCS #12 stores (RFC 7292), by the ``cryptography`` library.

The library shows one key, and wants the store's password for it. Java writes stores of several
keys, and lets a program give them a password of their own. So the keys are taken out here, and the
library opens them one by one, and then the store without them.
"""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from kavka.broker.security.tls import der
from kavka.broker.security.tls.entries import (
    KeyEntry,
    KeyStoreError,
    Store,
    TrustedEntry,
    WrongPassword,
)
from kavka.named import NamedTuple

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
    from cryptography.hazmat.primitives.serialization.pkcs12 import PKCS12Certificate
    from cryptography.x509 import Certificate

_DATA: Final = bytes.fromhex("2a864886f70d010701")  # 1.2.840.113549.1.7.1
_BAGS: Final = bytes.fromhex("2a864886f70d010c0a01")  # 1.2.840.113549.1.12.10.1
_KEY_BAGS: Final = (_BAGS + b"\1", _BAGS + b"\2")  # a bare key, and one under a password
_FRIENDLY_NAME: Final = bytes.fromhex("2a864886f70d010914")  # 1.2.840.113549.1.9.20
_EXPLICIT: Final = 0xA0


class _Bag(NamedTuple):
    """A key as it lies in the store."""

    name: str
    content: bytes
    protected: bool


def read(data: bytes, password: str | None, key_password: str | None = None) -> Store:
    """The keys with their chains, and the certificates that are trusted.

    ``key_password`` is that of the keys, where it differs. Raises WrongPassword, KeyStoreError.
    """
    try:
        bags, others = _take_keys_out(data)
    except (der.DerError, ValueError) as error:
        raise KeyStoreError(f"the PKCS12 store is damaged: {error}") from None
    shared = key_password in (None, password)
    # As a whole the store also shows that nobody has changed it.
    key, found = _load(data if shared or not bags else others, password)
    certificates = [each.certificate for each in found]
    if key is not None and len(bags) == 1:
        keys = [entry_of(bags[0].name, key, certificates)]
    else:
        secrets = dict.fromkeys((key_password, password))
        keys = [entry_of(bag.name, _open(bag, secrets), certificates) for bag in bags]
    chained = {certificate for entry in keys for certificate in entry.chain}
    trusted = (
        TrustedEntry(
            (each.friendly_name or b"certificate").decode("utf-8", "replace"),
            _der(each.certificate),
        )
        for each in found
    )
    return Store(tuple(keys), tuple(each for each in trusted if each.certificate not in chained))


def _load(
    data: bytes, password: str | None
) -> "tuple[PrivateKeyTypes | None, list[PKCS12Certificate]]":
    """The first key of a store, and its certificates."""
    from cryptography.hazmat.primitives.serialization import pkcs12

    try:
        loaded = pkcs12.load_pkcs12(data, None if password is None else password.encode())
    except ValueError as error:
        if password is None:
            raise WrongPassword("the PKCS12 store needs a password, and none is set") from None
        raise WrongPassword(
            f"its password is wrong, or the PKCS12 store is damaged ({error})"
        ) from None
    except Exception as error:  # UnsupportedAlgorithm and its like
        raise KeyStoreError(f"the PKCS12 store cannot be read: {error}") from None
    own = [] if loaded.cert is None else [loaded.cert]
    return loaded.key, [*own, *loaded.additional_certs]


def _open(bag: _Bag, passwords: Iterable[str | None]) -> "PrivateKeyTypes":
    """The key in a bag, by the first password that fits."""
    from cryptography.hazmat.primitives.serialization import load_der_private_key

    for password in passwords if bag.protected else (None,):
        try:
            return load_der_private_key(
                bag.content, None if password is None else password.encode()
            )
        except (ValueError, TypeError):  # TypeError: it is under a password, and there is none
            continue
        except Exception as error:  # UnsupportedAlgorithm and its like
            raise KeyStoreError(f"the key of {bag.name!r} cannot be read: {error}") from None
    raise WrongPassword(f"the password of the key of {bag.name!r} is wrong (ssl.key.password)")


def entry_of(name: str, key: "PrivateKeyTypes", certificates: "list[Certificate]") -> KeyEntry:
    """A key with its own certificates among others, in their order; with none if it has none."""
    from cryptography.hazmat.primitives import serialization

    public = key.public_key()
    own = next((each for each in certificates if each.public_key() == public), None)
    private = key.private_bytes(
        serialization.Encoding.DER,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    chain = () if own is None else _chain(own, certificates)
    return KeyEntry(name, private, tuple(map(_der, chain)))


def _der(certificate: "Certificate") -> bytes:
    from cryptography.hazmat.primitives.serialization import Encoding

    return certificate.public_bytes(Encoding.DER)


def _chain(own: "Certificate", others: "list[Certificate]") -> "list[Certificate]":
    """The certificate and those that issued it, as far as they are there."""
    chain = [own]
    by_subject = {other.subject.public_bytes(): other for other in others}
    while chain[-1].issuer != chain[-1].subject:
        issuer = by_subject.pop(chain[-1].issuer.public_bytes(), None)
        if issuer is None:
            break
        chain.append(issuer)
    return chain


# -- the structure -----------------------------------------------------------------------------


def _take_keys_out(data: bytes) -> tuple[list[_Bag], bytes]:
    """The keys of a store, and a store of the rest, which has no digest."""
    _, (_, content, _), *_ = der.elements(der.content(data, der.SEQUENCE))
    bags: list[_Bag] = []
    parts = []
    for _, part, whole in der.elements(der.content(_data(content), der.SEQUENCE)):
        if not part.startswith(der.encode(der.OBJECT_IDENTIFIER, _DATA)):
            parts.append(whole)  # encrypted: keys are not put there, since they are so themselves
            continue
        rest = []
        for _, bag, bag_whole in der.elements(der.content(_data(part), der.SEQUENCE)):
            (_, kind, _), (_, value, _), *attributes = der.elements(bag)
            if kind in _KEY_BAGS:
                name = next(_names(attributes), "key")
                bags.append(_Bag(name, value, protected=kind == _KEY_BAGS[1]))
            else:
                rest.append(bag_whole)
        parts.append(_wrapped(der.encode(der.SEQUENCE, *rest)))
    version = der.encode(der.INTEGER, b"\3")
    return bags, der.encode(der.SEQUENCE, version, _wrapped(der.encode(der.SEQUENCE, *parts)))


def _data(content: bytes) -> bytes:
    """What is in a ContentInfo of plain data."""
    _, (_, explicit, _) = der.elements(content)
    return der.content(explicit, der.OCTET_STRING)


def _wrapped(data: bytes) -> bytes:
    """The ContentInfo of plain data."""
    octets = der.encode(_EXPLICIT, der.encode(der.OCTET_STRING, data))
    return der.encode(der.SEQUENCE, der.encode(der.OBJECT_IDENTIFIER, _DATA), octets)


def _names(attributes: list[tuple[int, bytes, bytes]]) -> Iterator[str]:
    for _, every, _ in attributes:
        for _, attribute, _ in der.elements(every):
            (_, kind, _), (_, values, _) = der.elements(attribute)
            if kind == _FRIENDLY_NAME:
                yield next(der.elements(values))[1].decode("utf-16-be", "replace")
