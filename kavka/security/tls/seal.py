"""Encrypts uploaded keys so that only the receiving broker process can read them.

Uses X25519 with an ephemeral key per message, HKDF and AES-256-GCM. This stops eavesdropping only.
Protection against impersonation of the broker requires TLS or authentication on the inter-broker
listener.
"""

from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

_KEY_BYTES: Final = 32
_NONCE: Final = bytes(12)  # each key is used for one message only


class DecryptionError(Exception):
    """The message was encrypted for another key, or was modified in transit."""


class Seal:
    """The key pair with which a broker decrypts uploaded keys. It exists only in memory."""

    def __init__(self) -> None:
        self._key = X25519PrivateKey.generate()
        self.public = self._key.public_key().public_bytes_raw()

    def open(self, sealed: bytes) -> bytes:
        """Decrypt the result of :func:`seal`. Raises DecryptionError."""
        sender, ciphertext = sealed[:_KEY_BYTES], sealed[_KEY_BYTES:]
        try:
            shared = self._key.exchange(X25519PublicKey.from_public_bytes(sender))
            return AESGCM(_derive_key(shared, sender, self.public)).decrypt(
                _NONCE, ciphertext, None
            )
        except ValueError, InvalidTag:
            raise DecryptionError from None


def seal(public: bytes, data: bytes) -> bytes:
    """Encrypt ``data`` for the owner of the ``public`` key."""
    ephemeral = X25519PrivateKey.generate()
    sender = ephemeral.public_key().public_bytes_raw()
    shared = ephemeral.exchange(X25519PublicKey.from_public_bytes(public))
    return sender + AESGCM(_derive_key(shared, sender, public)).encrypt(_NONCE, data, None)


def _derive_key(shared: bytes, sender: bytes, receiver: bytes) -> bytes:
    return HKDF(SHA256(), _KEY_BYTES, None, b"kavka certificates" + sender + receiver).derive(
        shared
    )
