"""The attributes of a certificate's subject or issuer, and their form as text (RFC 4514)."""

from collections.abc import Callable
from typing import Final, NamedTuple

from kavka.security.tls import der

KEYWORDS: Final = {
    "2.5.4.3": "CN",
    "2.5.4.6": "C",
    "2.5.4.7": "L",
    "2.5.4.8": "ST",
    "2.5.4.9": "STREET",
    "2.5.4.10": "O",
    "2.5.4.11": "OU",
    "0.9.2342.19200300.100.1.25": "DC",
    "0.9.2342.19200300.100.1.1": "UID",
}
_READABLE_KEYWORDS: Final = KEYWORDS | {"1.2.840.113549.1.9.1": "emailAddress"}
_CHARSETS: Final = {0x1C: "utf-32-be", 0x1E: "utf-16-be"}  # of UniversalString and BMPString
_SPECIAL: Final = ',+<>;"\\'


class Attribute(NamedTuple):
    """One part of a name, such as its CN."""

    oid: str
    tag: int
    value: bytes
    encoded: bytes  # the value with its tag and length

    @property
    def text(self) -> str:
        """The value as text."""
        return self.value.decode(_CHARSETS.get(self.tag, "utf-8"), "replace")


def readable(name: bytes) -> str:
    """Return a name for people to read. Raises ValueError."""

    def show(attribute: Attribute) -> str:
        return f"{_READABLE_KEYWORDS.get(attribute.oid, attribute.oid)}={escaped(attribute.text)}"

    return joined(name, show)


def common_names(name: bytes) -> list[str]:
    """Return the values of a name's CN attributes. Raises ValueError."""
    return [each.text for part in _parts(name) for each in part if KEYWORDS.get(each.oid) == "CN"]


def joined(name: bytes, show: Callable[[Attribute], str]) -> str:
    """Return a name as text, with each attribute as ``show`` writes it. Raises ValueError."""
    return ",".join("+".join(map(show, part)) for part in reversed(_parts(name)))


def escaped(text: str, also: str = "") -> str:
    """Escape a value's special characters, its outer spaces, and the characters in ``also``."""
    special = _SPECIAL + also
    out = "".join(
        f"\\{char}" if char in special else "\\00" if char == "\0" else char for char in text
    )
    lead = len(out) - len(out.lstrip(" \r"))
    trail = len(out.rstrip(" \r"))
    return "".join(
        f"\\{char}" if index < lead or index >= trail else char for index, char in enumerate(out)
    )


def _parts(name: bytes) -> list[list[Attribute]]:
    """Return the attributes of each relative name."""
    return [
        [_attribute(body) for _, body, _ in der.elements(relative)]
        for _, relative, _ in der.elements(name)
    ]


def _attribute(body: bytes) -> Attribute:
    (_, identifier, _), value = der.elements(body)
    return Attribute(der.object_identifier(identifier), *value)
