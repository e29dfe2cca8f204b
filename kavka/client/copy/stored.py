"""What users have stored in a cluster apart from topics, offsets and ACLs, as a snapshot has it.

The broker defines the kinds of items, and which are secrets. A snapshot lists the fingerprints of
all secrets, but holds their values only encrypted. A run without a key keeps the values of an
earlier run. The latest list then still shows which of them have been revoked.

The structs are the stored format.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final, Protocol

import msgspec

from kavka.protocol.messages import k30018_read_stored_data as kinds

KEY_OPTION: Final = "--secrets-key"
SUBJECT: Final = "Settings and users"  # of errors, which snapshots store
DESCRIPTION: Final = "Broker settings, group configs, users, tokens and the console's entries."

_LABELS: Final = {
    kinds.BROKERS: "broker settings",
    kinds.GROUPS: "group configs",
    kinds.USERS: "users",
    kinds.DELEGATION_TOKENS: "delegation tokens",
    f"{kinds.CONSOLE}logins": "API tokens",
    f"{kinds.CONSOLE}alarm-rules": "alarm rules",
    f"{kinds.CONSOLE}channels": "alarm channels",
}
_OTHER_LABEL: Final = "other console entries"


class Item(msgspec.Struct, frozen=True, omit_defaults=True):
    """One thing that a user has stored. A withheld secret has only its kind and fingerprint."""

    kind: str
    name: str = ""
    key: str = ""
    value: str | None = None
    fingerprint: str = ""  # only of a secret

    def withheld(self) -> "Item":
        """Return what may be known of a secret."""
        return Item(self.kind, fingerprint=self.fingerprint)


class Sealed(msgspec.Struct, frozen=True):
    """A JSON array of items, encrypted with XAES-256-GCM."""

    key_id: str
    nonce: bytes
    data: bytes


class Stored(msgspec.Struct):
    """The items of a snapshot."""

    items: list[Item] = []  # the secrets among them are withheld
    sealed: Sealed | None = None
    created_ms: int | None = None  # of the cluster; None if it gives out only configs
    notes: list[str] = []  # what else the source has

    @property
    def secrets(self) -> list[Item]:
        """The withheld secrets."""
        return [each for each in self.items if each.fingerprint]


class Cipher(Protocol):
    """The keys of a key file."""

    def seal(self, data: bytes) -> Sealed:
        """Encrypt with the newest key."""

    def has_key_of(self, sealed: Sealed) -> bool:
        """Return whether one of the keys has encrypted this."""

    def open(self, sealed: Sealed) -> bytes:
        """Decrypt. Raises CopyError."""


def seal(cipher: Cipher, secrets: list[Item]) -> Sealed:
    """Encrypt secrets."""
    return cipher.seal(msgspec.json.encode(secrets))


def unseal(cipher: Cipher, sealed: Sealed) -> list[Item]:
    """Decrypt secrets. Raises CopyError."""
    return msgspec.json.decode(cipher.open(sealed), type=list[Item])


def counts(items: Iterable[Item]) -> dict[str, int]:
    """Return the number of items of each kind, by its name for users."""
    return dict(Counter(_LABELS.get(each.kind, _OTHER_LABEL) for each in items))


def summary(items: Iterable[Item]) -> str:
    """Return the numbers of items in words, such as ``users: 2, API tokens: 1``."""
    return ", ".join(f"{label}: {count}" for label, count in counts(items).items())
