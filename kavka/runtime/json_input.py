"""Decoding of JSON that a user may have written or edited."""

from typing import TypeVar

import msgspec

T = TypeVar("T")


def decode_json(data: bytes | str | msgspec.Raw, kind: type[T]) -> T:
    """Decode JSON as ``kind``. Raises msgspec.DecodeError, also if it is nested too deeply."""
    try:
        return msgspec.json.decode(data, type=kind)
    except RecursionError:
        raise msgspec.DecodeError("JSON is nested too deeply") from None
