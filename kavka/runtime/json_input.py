"""Decoding of JSON that a user may have written or edited."""

import re
from itertools import accumulate
from typing import Final

import msgspec

# Python's decoder is limited only by the stack's size, so it can decode values that the next step,
# such as quoting one in a message, cannot handle.
_DEPTH_MAX: Final = 1000
_TOO_DEEP: Final = "JSON is nested too deeply"
_BRACKET: Final = re.compile(r""""(?:[^"\\]|\\.)*+"?|([][{}])""")


def decode_json[T](data: bytes | str | msgspec.Raw, kind: type[T]) -> T:
    """Decode JSON as ``kind``. Raises msgspec.DecodeError, also if it is nested too deeply."""
    text = data if isinstance(data, str) else str(data, "latin-1")
    if len(text) > _DEPTH_MAX and nesting_depth(text) > _DEPTH_MAX:
        raise msgspec.DecodeError(_TOO_DEEP)
    try:
        return msgspec.json.decode(data, type=kind)
    except RecursionError:
        raise msgspec.DecodeError(_TOO_DEEP) from None


def nesting_depth(text: str) -> int:
    """Return how deeply the arrays and objects of JSON text are nested, even if it is invalid."""
    brackets = filter(None, _BRACKET.findall(text))
    return max(accumulate(1 if each in "[{" else -1 for each in brackets), default=0)
