"""JSON text for display, in which numbers keep all their digits."""

import os
import re
from typing import Final

import msgspec

from kavka.runtime.json_input import nesting_depth

_DEPTH_MAX: Final = 32  # indentation multiplies the size of deeply nested JSON
_CONSTANT: Final = re.compile(r""""(?:[^"\\]|\\.)*+"?|(NaN|-?Infinity)""")

_ENCODER: Final = msgspec.json.Encoder(enc_hook=lambda number: msgspec.Raw(str(number)))


def compact(value: object) -> str:
    """Return a JSON value, which may contain ``exact_json.Number`` objects, on one line."""
    return _ENCODER.encode(value).decode()


def indented(json: str) -> str:
    """Indent JSON. Text that is invalid or very deeply nested is returned unchanged."""
    if nesting_depth(json) > _DEPTH_MAX:
        return json
    # The formatter does not know NaN and the infinities, so they pass as marked strings.
    mark = os.urandom(16).hex()
    valid = _CONSTANT.sub(lambda found: f'"{mark}{found[1]}{mark}"' if found[1] else found[0], json)
    try:
        text = msgspec.json.format(valid.strip("\ufeff \t\r\n"), indent=2)
    except msgspec.DecodeError:
        return json
    return text.replace(f'"{mark}', "").replace(f'{mark}"', "")
