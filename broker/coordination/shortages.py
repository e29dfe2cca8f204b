"""Shortages of descriptors or memory, after which a coordinator tries to load again."""

from typing import Final

from kavka.runtime.backoff import backoff
from kavka.storage.fs import is_transient

_RETRY_SECONDS: Final = 0.1
_RETRY_SECONDS_MAX: Final = 5.0


def is_shortage(error: BaseException) -> bool:
    """Return whether ``error``, or the I/O error that a log has wrapped in it, can pass."""
    cause = error if isinstance(error, OSError) else error.__cause__
    return isinstance(cause, OSError) and is_transient(cause)


def retry_seconds(shortages: int) -> float:
    """Return the delay before the next attempt, after this many have met a shortage."""
    return backoff(shortages, _RETRY_SECONDS, _RETRY_SECONDS_MAX)
