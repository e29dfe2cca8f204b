"""Parser for JAAS login entries (``module flag name="value" … ;``) and JAAS files.

Whatever Kafka's ``JaasConfig`` or Java's ``ConfigFile`` accepts has the same meaning here. This
parser also accepts unquoted numbers. Errors never include values, which can be passwords.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from itertools import takewhile
from typing import Final, NamedTuple

LOGIN_MODULES: Final = {
    "PLAIN": "org.apache.kafka.common.security.plain.PlainLoginModule",
    "SCRAM-SHA-256": "org.apache.kafka.common.security.scram.ScramLoginModule",
    "SCRAM-SHA-512": "org.apache.kafka.common.security.scram.ScramLoginModule",
    "OAUTHBEARER": "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule",
}
"""Kafka's login module for each SASL mechanism."""

_FLAGS: Final = ("required", "requisite", "sufficient", "optional")
# The negated class compiles much faster than the equivalent range up to U+10FFFF.
_WORD: Final = r"(?:[A-Za-z0-9_$.+*\-]|[^\x00-\x9f])+"
# In Java's tokenizer, even a single slash starts a comment, and the end of the text closes one.
_WHITESPACE: Final = r"(?s)(?:[\x00-\x20]|/\*.*?(?:\*/|\Z)|/[^\r\n]*)+"
_PROPERTY: Final = r"(?s)\$\{(?:\{.*?(?:\}\}|\Z)|([^}]*)\})"
_ESCAPES: Final = {
    "a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v",
}  # fmt: skip
_OCTAL: Final = r"[0-3][0-7]{0,2}|[4-7][0-7]?"
_USER: Final = "user_"


class JaasError(ValueError):
    """A JAAS syntax error. The message contains no option values."""


class JaasEntry(NamedTuple):
    """One login module with its options."""

    module: str
    flag: str
    options: dict[str, str]

    def __repr__(self) -> str:  # values may be passwords
        return f"<JaasEntry {self.module} {' '.join(self.options)}>"

    @property
    def users(self) -> dict[str, str]:
        """Passwords by user name, from the ``user_<name>`` options."""
        return {
            name.removeprefix(_USER): value
            for name, value in self.options.items()
            if name.startswith(_USER)
        }


def parse(text: str) -> list[JaasEntry]:
    """Parse one or more entries. Raises JaasError."""
    entries = _parsed(text, _entries)
    if not entries:
        raise JaasError("a JAAS entry must name a login module")
    return entries


def parse_file(
    text: str, system_properties: Mapping[str, str] | None = None
) -> dict[str, list[JaasEntry]]:
    """Parse a JAAS file into the entries of each ``Name { … };`` section. Raises JaasError.

    In option values, ``${name}`` stands for one of ``system_properties``.
    """
    sections = _parsed(text, _sections)
    for entries in sections.values():
        for entry in entries:
            for name, value in entry.options.items():
                entry.options[name] = expand(value, system_properties or {})
    return sections


def expand(text: str, system_properties: Mapping[str, str]) -> str:
    """Replace each ``${name}`` that is one of ``system_properties``, and keep the others."""
    known = {"/": "/", **system_properties}
    return re.sub(_PROPERTY, lambda match: known.get(match[1], match[0]), text)


def _parsed[T](text: str, grammar: Callable[[Iterator[tuple[str, bool]]], T]) -> T:
    """Apply ``grammar`` to the tokens of ``text``. If it fails, blame an unclosed quote first."""
    tokens, has_unclosed_quote = _tokens(text)
    try:
        return grammar(iter(tokens))
    except JaasError:
        if has_unclosed_quote:
            raise JaasError("a JAAS entry has an unclosed quote") from None
        raise


def _sections(tokens: Iterator[tuple[str, bool]]) -> dict[str, list[JaasEntry]]:
    sections = {}
    for name, is_text in tokens:
        if not is_text or next(tokens, None) != ("{", False):
            raise JaasError("a JAAS section must start with its name, followed by '{'")
        sections[name] = _entries(takewhile(lambda token: token != ("}", False), tokens))
        if next(tokens, None) != (";", False):
            raise JaasError("a JAAS section must end with '};'")
    return sections


def render(entry: JaasEntry) -> str:
    """Format an entry as a value for ``sasl.jaas.config``."""

    def quote(text: str) -> str:
        return '"' + re.sub(r'["\\\r\n]', lambda char: f"\\{ord(char[0]):03o}", text) + '"'

    options = (f" {quote(name)}={quote(value)}" for name, value in entry.options.items())
    return f"{entry.module} {entry.flag}{''.join(options)};"


def _entries(tokens: Iterator[tuple[str, bool]]) -> list[JaasEntry]:
    entries = []
    for module, is_text in tokens:
        if not is_text:
            raise JaasError("a JAAS entry must start with a login module")
        flag, _ = next(tokens, ("", False))
        if flag.lower() not in _FLAGS:
            raise JaasError(
                f"the login module of a JAAS entry must be followed by {' or '.join(_FLAGS)}"
            )
        entries.append(JaasEntry(module, flag.lower(), _options(tokens)))
    return entries


def parse_one(text: str) -> JaasEntry:
    """Parse a ``sasl.jaas.config`` value, which must have exactly one entry. Raises JaasError."""
    entries = parse(text)
    if len(entries) > 1:
        raise JaasError(f"expected one login module, found {len(entries)}")
    return entries[0]


def _options(tokens: Iterator[tuple[str, bool]]) -> dict[str, str]:
    options: dict[str, str] = {}
    for name, is_text in tokens:
        if name == ";" and not is_text:
            return options
        equals = next(tokens, ("", False))
        value, value_is_text = next(tokens, ("", False))
        if not is_text or equals != ("=", False) or not value_is_text:
            named = f"option {name}" if is_text else "an option"
            raise JaasError(f'{named} of a JAAS entry must be written as name="value"')
        options[name] = value
    raise JaasError("a JAAS entry must end with a semicolon")


def _tokens(text: str) -> tuple[list[tuple[str, bool]], bool]:
    """Split JAAS text into ``(token, is_text)`` pairs, and say whether a quote was left open.

    ``is_text`` is True for a word or a quoted string, and False for punctuation.
    """
    tokens = []
    has_unclosed_quote = False
    position = 0
    while position < len(text):
        if whitespace := re.compile(_WHITESPACE).match(text, position):
            position = whitespace.end()
        elif word := re.compile(_WORD).match(text, position):
            position = word.end()
            tokens.append((word[0], True))
        elif text[position] in "\"'":
            value, position, is_closed = _quoted(text, position)
            has_unclosed_quote |= not is_closed
            tokens.append((value, True))
        else:
            tokens.append((text[position], False))
            position += 1
    return tokens, has_unclosed_quote


def _quoted(text: str, start: int) -> tuple[str, int, bool]:
    """Return the string at ``start``, the position after it, and whether a quote closed it.

    As in Java, the end of the line also ends the string.
    """
    quote, position = text[start], start + 1
    value: list[str] = []
    while position < len(text):
        char = text[position]
        position += 1
        if char == quote:
            return "".join(value), position, True
        if char in "\r\n":
            break
        if char == "\\" and position < len(text):
            if octal := re.compile(_OCTAL).match(text, position):
                char = chr(int(octal[0], 8))
                position = octal.end()
            else:
                char = _ESCAPES.get(text[position], text[position])
                position += 1
        value.append(char)
    return "".join(value), position, False
