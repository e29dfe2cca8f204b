"""Bounds for tables whose keys hold names that clients choose.

A name can have thousands of characters, so a limit on the number of entries does not bound the
memory. A cache, which may forget, is a :class:`NameCache`. Other tables use :func:`short_key`.
"""

from collections.abc import Callable, Hashable
from functools import wraps
from typing import Final

ShortKey = str | bytes

_BYTES_PER_ENTRY: Final = 256
_BYTES_PER_WIDE_CHARACTER: Final = 4


class NameCache[K: Hashable, V](dict[K, V]):
    """A dictionary that is cleared when it is full. Add entries only with :meth:`remember`.

    Keys are strings or tuples. An entry whose key has over 256 bytes of text counts as several.
    """

    __slots__ = ("_capacity", "_used")

    def __init__(self, entries_max: int) -> None:
        self._capacity = entries_max * _BYTES_PER_ENTRY
        self._used = 0

    def remember(self, key: K, value: V) -> V:
        """Add an entry, and return its value."""
        size = max(_text_bytes(key), _BYTES_PER_ENTRY)
        if self._used + size > self._capacity:
            self.clear()
        self._used += size
        self[key] = value
        return value

    def clear(self) -> None:
        super().clear()
        self._used = 0


def name_cache[*Arguments, V](
    entries_max: int,
) -> Callable[[Callable[[*Arguments], V]], Callable[[*Arguments], V]]:
    """Return a decorator that keeps a function's results in a :class:`NameCache`."""

    def decorate(function: Callable[[*Arguments], V]) -> Callable[[*Arguments], V]:
        results: NameCache[tuple[*Arguments], V] = NameCache(entries_max)

        @wraps(function)
        def cached(*arguments: *Arguments) -> V:
            try:
                return results[arguments]
            except KeyError:
                pass  # an error of the function must not have this one as its context
            return results.remember(arguments, function(*arguments))

        return cached

    return decorate


def is_long(name: str) -> bool:
    """Return whether a name has more bytes than a limit on the number of entries allows for."""
    return _text_bytes(name) > _BYTES_PER_ENTRY


def short_key(name: str) -> ShortKey:
    """Return a key that identifies ``name``: the name itself or, if that is long, its digest.

    The digest is bytes, so that no client can choose it as a name.
    """
    if not is_long(name):
        return name
    import hashlib  # slow to import, and rarely needed

    return hashlib.sha256(name.encode("utf-8", "surrogatepass")).digest()


def _text_bytes(key: object) -> int:
    if isinstance(key, str):
        return len(key) if key.isascii() else len(key) * _BYTES_PER_WIDE_CHARACTER
    if isinstance(key, tuple):
        return sum(map(_text_bytes, key))
    return 0
