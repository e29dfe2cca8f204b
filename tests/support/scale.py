"""The size of randomized and repeated tests, which ``--long`` raises."""

import pytest

is_long = False  # set by conftest.py before the tests are collected


def scaled(full: int, *, default: int | None = None) -> int:
    """Return ``full`` with ``--long``, and otherwise ``default`` or a quarter, rounded up."""
    if is_long:
        return full
    return -(-full // 4) if default is None else default


def others_long(first: object, *others: object) -> list[object]:
    """Return a test's cases, of which all but the first run only with ``--long``."""
    values = (each if isinstance(each, tuple) else (each,) for each in others)
    return [first, *(pytest.param(*each, marks=pytest.mark.long) for each in values)]
