"""JSON as encoders really write it: with escapes for ordinary characters, and with NaN."""

import json
import re
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final

import msgspec

from kavka.runtime.exact_json import Number, as_written

_ESCAPE: Final = re.compile(
    r'\\(?:u(?i:d[89ab][\da-f]{2})\\u(?i:d[c-f][\da-f]{2})|u(?i:[\da-f]{4})|["\\/bfnrt])', re.ASCII
)
_STRUCTURED: Final = re.compile(r'\s*[{["]')


def _number(convert: Callable[[str], object], text: str) -> object:
    try:
        return convert(text)
    except ValueError:  # thousands of digits, or an enormous exponent
        return text


_STRICT: Final = msgspec.json.Decoder(float_hook=as_written)
_LENIENT: Final = json.JSONDecoder(
    parse_float=partial(_number, as_written),
    parse_int=partial(_number, int),
    parse_constant=Number,
    strict=False,
)


def parse(text: str) -> tuple[object, bool]:
    """Parse JSON, and return its value and whether it follows the standard.

    Beyond the standard, this accepts a byte order mark, NaN and the infinities inside a document,
    control characters in strings, and half of a surrogate pair, which stays an escape. Raises
    msgspec.DecodeError, ValueError or RecursionError.
    """
    text = text.removeprefix("\ufeff")
    try:
        return _STRICT.decode(text), True
    except (msgspec.DecodeError, ValueError) as error:
        if not _STRUCTURED.match(text):
            raise
        try:
            return _LENIENT.decode(_ESCAPE.sub(_without_surrogate, text)), False
        except ValueError:
            raise error from None


def unescaped(text: str) -> str:
    """Replace each JSON escape with its character."""
    return _ESCAPE.sub(lambda found: _character(found[0]), text)


def readable(text: str) -> str:
    """Return the same JSON, with escapes only for quotes, backslashes and invisible characters."""
    return _ESCAPE.sub(_readable, text)


@lru_cache(maxsize=8192)
def _character(escape: str) -> str:
    character: str = json.loads(f'"{escape}"')
    return escape if "\ud800" <= character <= "\udfff" else character


def _readable(escape: re.Match[str]) -> str:
    character = _character(escape[0])
    if character in '"\\':
        return f"\\{character}"
    return character if character.isprintable() else escape[0]


def _without_surrogate(escape: re.Match[str]) -> str:
    return f"\\{escape[0]}" if _character(escape[0]) == escape[0] else escape[0]
