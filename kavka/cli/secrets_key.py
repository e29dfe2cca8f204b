"""The key file that encrypts the secrets in a backup."""

import os
from pathlib import Path

from cryptography.exceptions import InvalidTag

from kavka.client.copy.model import CopyError
from kavka.client.copy.stored import KEY_OPTION, Sealed
from kavka.config.option import ConfigError
from kavka.storage.encryption.keys import NONCE_BYTES, RUN_BYTES
from kavka.storage.encryption.source import parse

_PURPOSE = b"kavka backup secrets"  # so that the same key may also encrypt records


class KeyFile:
    """The :class:`Cipher` of a file in the format of ``log.encryption.key.location``."""

    def __init__(self, path: Path) -> None:
        """Read the keys. Raises CopyError and OSError."""
        self._path = path
        try:
            self._keys = parse(path.read_bytes(), KEY_OPTION, str(path))
        except ConfigError as error:
            raise CopyError(error.message) from None

    def seal(self, data: bytes) -> Sealed:
        key, nonce = self._keys[-1], os.urandom(NONCE_BYTES)
        cipher = key.ciphers[nonce[:RUN_BYTES]]
        return Sealed(key.id.hex(), nonce, cipher.encrypt(nonce[RUN_BYTES:], data, _PURPOSE))

    def has_key_of(self, sealed: Sealed) -> bool:
        return any(each.id.hex() == sealed.key_id for each in self._keys)

    def open(self, sealed: Sealed) -> bytes:
        key = next((each for each in self._keys if each.id.hex() == sealed.key_id), None)
        if key is None:
            raise CopyError(f"{self._path} lacks the key of the backup's secrets ({sealed.key_id})")
        try:
            cipher = key.ciphers[sealed.nonce[:RUN_BYTES]]
            return cipher.decrypt(sealed.nonce[RUN_BYTES:], sealed.data, _PURPOSE)
        except InvalidTag, ValueError:
            raise CopyError("The backup's secrets were altered, and cannot be decrypted") from None
