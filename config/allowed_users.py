"""The lists of the principals that may use a listener (``allowed.principals``)."""

from collections.abc import Iterable
from typing import Final

from kavka.config.listeners import MANAGEMENT
from kavka.config.options import LISTENER_PREFIX, base_name

SETTING: Final = "allowed.principals"
NOBODY: Final = "Nobody:nobody"
"""A list that admits no client, whose principal is always a ``User``. An empty one admits all."""
CLUSTER_LISTS: Final = "allowed-users"
"""The kind of management entry that holds the cluster's list for a listener, named in lower case.

An entry is a JSON object: ``principals`` is the setting's value or null, and ``brokers`` are those
that were given a copy. ``absent``, which is optional, are those that were down at the time. The
dynamic defaults cannot hold the list, because releases up to 0.7.0 would then reject every change
of them.
"""

type Users = frozenset[str] | None
"""The principals that a listener admits, or None if it admits all."""


def setting_of(listener: str) -> str:
    """Return the name of the setting that lists a listener's allowed principals."""
    return f"{LISTENER_PREFIX}{listener.lower()}.{SETTING}"


def listener_of(name: str) -> str | None:
    """Return the listener whose list the setting ``name`` is, or None for any other setting."""
    if base_name(name) != SETTING:
        return None
    return name.removeprefix(LISTENER_PREFIX).partition(".")[0].upper()


def parse_principals(text: str | None) -> frozenset[str]:
    """Parse ``User:a;User:b``."""
    return frozenset(part.strip() for part in (text or "").split(";")) - {""}


def parse(listener: str, text: str | None) -> Users:
    """Parse a listener's list. Only the console takes an empty list to mean nobody."""
    if text is None:
        return None
    if not text.strip() and listener != MANAGEMENT:
        return None
    return parse_principals(text) - {NOBODY}


def render(users: frozenset[str]) -> str:
    """Return the setting's value that admits exactly ``users``."""
    return ";".join(sorted(users)) or NOBODY


def on_all(lists: Iterable[Users]) -> Users:
    """Return the principals that all ``lists`` admit."""
    restricted = [each for each in lists if each is not None]
    return frozenset.intersection(*restricted) if restricted else None
