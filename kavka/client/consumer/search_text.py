"""A text that a user searches for, and the bytes by which a record can spell it."""

import re
from collections.abc import Iterator
from functools import cache
from typing import TYPE_CHECKING, Final

from kavka.client.json_dialects import readable, unescaped

if TYPE_CHECKING:
    from kavka.schemas import Schema

Needles = tuple[re.Pattern[bytes], ...]
"""Patterns, one of which occurs in every matching record. Empty if none are known."""

_NEEDLE_CHARACTERS: Final = 64
_PIECES_MAX: Final = 8
_CASED_END: Final = 0x1F000  # no later character has another case
_SHORT_ESCAPES: Final = dict(zip('"/\b\f\n\r\t', '"/bfnrt', strict=True))
_UNSPELLED: Final = re.compile(r"[\\\ud800-\udfff]")  # surrogates stand for invalid UTF-8
_BETWEEN_TOKENS: Final = re.compile(r'["\\{}\[\],:\ud800-\udfff]')
_LIKE_JSON: Final = re.compile(rb'\s*[{["]')
_END_OF_ESCAPE: Final = re.compile(r"^(?:[nrt]|u?[01]{0,3}[\da-f]?)", re.IGNORECASE)


class SearchText:
    """A text that matches data as it is stored, as it is displayed, or without any JSON escape."""

    def __init__(self, data: bytes, ignore_case: bool = False) -> None:
        self._data = data
        self._text = data.decode(errors="surrogateescape")
        self._ignore_case = ignore_case
        self._wanted = folded(self._text) if ignore_case else self._text
        self.needles = needles_of(self._text, ignore_case)

    def occurs_in(self, data: bytes) -> bool:
        """Return whether the text is a part of ``data``."""
        if self._data in data:
            return True
        return self._may_differ(data) and any(self._wanted in each for each in self._readings(data))

    def equals(self, data: bytes) -> bool:
        """Return whether the text is the whole of ``data``. Only JSON has escapes."""
        if self._data == data:
            return True
        if not self._may_differ(data):
            return False
        readings = self._readings(data)
        return self._wanted in (readings if _LIKE_JSON.match(data) else [next(readings)])

    def _may_differ(self, data: bytes) -> bool:
        return (self._ignore_case or b"\\" in data) and may_contain(data, self.needles)

    def _readings(self, data: bytes) -> Iterator[str]:
        text = data.decode(errors="surrogateescape")
        for read in (str, unescaped, readable) if "\\" in text else (str,):
            yield folded(read(text)) if self._ignore_case else read(text)

    def needles_for(self, schema: "Schema") -> Needles:
        """Return the needles for undecoded data of ``schema``.

        They come from a piece of the text that only a stored string can supply. The start of a
        piece could instead be the end of an escape in the decoded JSON, as the n of a line break.
        """
        pieces = (_END_OF_ESCAPE.sub("", each) for each in _BETWEEN_TOKENS.split(self._text))
        longest = sorted(pieces, key=len, reverse=True)[:_PIECES_MAX]
        stored = next((each for each in longest if not schema.may_generate(each)), "")
        return needles_of(stored, self._ignore_case)


def may_contain(data: bytes, needles: Needles) -> bool:
    """Return False if ``needles`` rule out ``data``."""
    for needle in needles:
        if needle.search(data):
            return True
    return not needles


def needles_of(text: str, ignore_case: bool) -> Needles:
    """Return the needles for a text, any character of which may be a JSON escape."""
    piece = max(_UNSPELLED.split(text), key=len)[:_NEEDLE_CHARACTERS]
    if not piece:
        return ()
    first, *others = (_spellings(each, ignore_case) for each in piece)
    rest = "".join(f"(?:{'|'.join(each)})" for each in others)
    # Several patterns that start with a literal are faster than one that starts with a choice.
    return tuple(re.compile((each + rest).encode()) for each in first)


def _spellings(character: str, ignore_case: bool) -> list[str]:
    cases = _cases().get(folded(character), character) if ignore_case else character
    escapes = [
        r"\\".join(f"u(?i:{unit})" for unit in each.encode("utf-16-be").hex(" ", 2).split())
        for each in cases
    ]
    escapes += _SHORT_ESCAPES.get(character, "")
    return [*map(re.escape, cases), rf"\\(?:{'|'.join(escapes)})"]


def folded(text: str) -> str:
    """Return a text without differences in case. Unlike ``casefold``, this keeps its length."""
    return text.upper() if text.isascii() else text.translate(_folds())


@cache
def _folds() -> dict[int, str]:
    folds = {}
    for character in map(chr, range(_CASED_END)):
        if character.lower() != character.upper():
            lower = character.lower()[0]
            folds[ord(character)] = lower.upper() if len(lower.upper()) == 1 else lower
    return folds


@cache
def _cases() -> dict[str, str]:
    """Return the characters that fold to each character."""
    cases: dict[str, str] = {}
    for code, fold in _folds().items():
        cases[fold] = cases.get(fold, "") + chr(code)
    return cases
