"""What a key store holds, whatever its format, and why it may not open."""

from kavka.named import NamedTuple


class KeyEntry(NamedTuple):
    """A private key with its certificates."""

    alias: str
    key: bytes  # PKCS #8, DER
    chain: tuple[bytes, ...]  # DER, the key's own certificate first


class TrustedEntry(NamedTuple):
    """A certificate that is trusted."""

    alias: str
    certificate: bytes  # DER


class Store(NamedTuple):
    """What a file of keys and certificates holds."""

    keys: tuple[KeyEntry, ...] = ()
    trusted: tuple[TrustedEntry, ...] = ()


class KeyStoreError(Exception):
    """A store cannot be had; the message says what is wrong with it, without the file's name."""


class WrongPassword(KeyStoreError):
    """The password of a store, or of a key in it, is not the right one."""
