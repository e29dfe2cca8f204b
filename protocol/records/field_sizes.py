"""Tables of the bytes that a record, or one of its fields, takes in format 2.

A field is its size as a zigzag varint, and then its content. In Python, looking up the first bytes
of that varint is much faster than decoding them. An entry includes the varint itself. It is 0 if
the table does not cover the size, and the caller must then decode and check it.
"""

from typing import Final

NULL_SIZE: Final = 1  # the zigzag encoding of -1
CONTINUED: Final = 0x80  # the bit that announces another byte of a varint


def _field_bytes(varint_bytes: int, sizes: range) -> list[int]:
    """Return the entries for consecutive varints, of which every second one is negative."""
    entries = [0] * (2 * len(sizes))
    entries[::2] = range(sizes.start + varint_bytes, sizes.stop + varint_bytes)
    return entries


_UNCOVERED: Final = [0] * CONTINUED

SHORT_FIELD: Final = _field_bytes(1, range(64)) + _UNCOVERED
"""By the first byte: fields with up to 63 bytes of content."""

SHORT_OR_NULL_FIELD: Final = SHORT_FIELD.copy()
"""The same, for a field that may be null."""
SHORT_OR_NULL_FIELD[NULL_SIZE] = 1

LONGER_FIELD: Final = [
    *(_UNCOVERED + _field_bytes(2, range(64 * high, 64 * high + 64)) for high in range(CONTINUED)),
    *[_UNCOVERED + _UNCOVERED] * CONTINUED,
]
"""By the second byte, and then the first: fields with up to 8,191 bytes of content."""
