"""Keys and certificates as text (RFC 7468)."""

import base64
import binascii
import re
from typing import Final

from kavka.broker.security.tls.entries import (
    KeyEntry,
    KeyStoreError,
    Store,
    TrustedEntry,
    WrongPassword,
)

_BLOCK: Final = re.compile(
    rb"-----BEGIN (?P<label>[A-Z0-9 ]+)-----(?P<body>.*?)-----END (?P=label)-----", re.DOTALL
)
_CERTIFICATES: Final = ("CERTIFICATE", "X509 CERTIFICATE", "TRUSTED CERTIFICATE")
_LINE: Final = 64


def read(data: bytes, key_password: str | None) -> Store:
    """A store of the keys and certificates in a text.

    With a key, the certificates are its chain; without one, they are trusted. Of several keys each
    has those that follow it. Raises KeyStoreError, and WrongPassword for an encrypted key.
    """
    certificates: list[bytes] = []
    keys: list[bytes] = []
    chains: list[list[bytes]] = []
    for block in _BLOCK.finditer(data):
        label = block["label"].decode()
        if label in _CERTIFICATES:
            certificates.append(_body(block["body"]))
            if chains:
                chains[-1].append(certificates[-1])
        elif label.endswith("PRIVATE KEY"):
            keys.append(_key(block[0], label, block["body"], key_password))
            chains.append([])
    if not certificates and not keys:
        raise KeyStoreError("there is no certificate and no private key in the PEM text")
    if not keys:
        return Store(
            trusted=tuple(
                TrustedEntry(f"certificate-{number}", certificate)
                for number, certificate in enumerate(certificates, 1)
            )
        )
    if len(keys) > 1 and all(chains):
        entries = enumerate(zip(keys, chains, strict=True), 1)
        return Store(keys=tuple(KeyEntry(f"key-{n}", k, tuple(c)) for n, (k, c) in entries))
    if len(keys) > 1:
        raise KeyStoreError(
            "there are several private keys in the PEM text: each needs its certificates behind it"
        )
    if not certificates:
        raise KeyStoreError("there is a private key in the PEM text, but no certificate of it")
    return Store(keys=(KeyEntry("key", keys[0], tuple(certificates)),))


def in_order(entry: KeyEntry) -> KeyEntry:
    """The entry with the certificates of its key, the key's own first, wherever they stood."""
    from cryptography.hazmat.primitives.serialization import load_der_private_key
    from cryptography.x509 import load_der_x509_certificate

    from kavka.broker.security.tls.pkcs12 import entry_of

    certificates = [load_der_x509_certificate(each) for each in entry.chain]
    return entry_of(entry.alias, load_der_private_key(entry.key, None), certificates)


def encode(label: str, body: bytes) -> bytes:
    """A block of PEM text."""
    text = base64.b64encode(body)
    lines = [text[start : start + _LINE] for start in range(0, len(text), _LINE)]
    name = label.encode()
    return b"\n".join((b"-----BEGIN %b-----" % name, *lines, b"-----END %b-----" % name, b""))


def _body(text: bytes) -> bytes:
    try:
        # Kafka's settings hold PEM in one line too, where blanks stand for line ends.
        return base64.b64decode(b"".join(text.split()), validate=True)
    except binascii.Error:
        raise KeyStoreError("a block of the PEM text is damaged") from None


def _key(block: bytes, label: str, body: bytes, password: str | None) -> bytes:
    if label == "PRIVATE KEY":
        return _body(body)
    # Other forms are rare: only they need the library.
    from cryptography.hazmat.primitives import serialization

    secret = None
    if label == "ENCRYPTED PRIVATE KEY" or b"ENCRYPTED" in body:
        if password is None:
            raise WrongPassword("the private key is encrypted and needs ssl.key.password")
        secret = password.encode()
    if label == "ENCRYPTED PRIVATE KEY":
        block = encode(label, _body(body))
    try:
        key = serialization.load_pem_private_key(block, secret)
    except ValueError as error:
        if secret is not None:
            raise WrongPassword(
                "the password of the private key is wrong (ssl.key.password)"
            ) from None
        raise KeyStoreError(f"the private key cannot be read: {error}") from None
    except Exception as error:  # UnsupportedAlgorithm and its like
        raise KeyStoreError(f"the private key cannot be read: {error}") from None
    return key.private_bytes(
        serialization.Encoding.DER,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
