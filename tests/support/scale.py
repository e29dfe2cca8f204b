"""The size of randomized tests, which ``--long`` raises."""

is_long = False  # set by conftest.py before the tests are collected


def scaled(full: int, *, default: int | None = None) -> int:
    """Return ``full`` with ``--long``, and otherwise ``default`` or a quarter, rounded up."""
    if is_long:
        return full
    return -(-full // 4) if default is None else default
