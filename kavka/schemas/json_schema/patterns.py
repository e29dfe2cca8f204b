"""Regular expressions in JSON schemas, matched in bounded time.

Schemas are written for the engines of JavaScript and Java. Most patterns are also in the syntax of
:class:`Regex`, which is never slow for long. The others, such as those with backreferences, are
given to the ``regex`` library with a timeout.
"""

import math
import re
import time
from collections.abc import Callable
from typing import Final

import regex

from kavka.runtime.name_cache import name_cache
from kavka.runtime.regexes import Regex, TooSlow
from kavka.schemas.limits import Budget, LimitExceeded

_Search = Callable[[str, float], bool]

_ESCAPE: Final = re.compile(r"\\u([0-9a-fA-F]{4})|\\.", re.DOTALL)
_QUOTED_OR_ESCAPE: Final = re.compile(r"\\Q(.*?)(?:\\E|\Z)|\\c([A-Z])|\\.|\[\^]", re.DOTALL)
_LIBRARY_SPELLINGS: Final = {r"\k": r"\g", r"\z": r"\Z", r"\e": r"\x1b", "[^]": r"[\s\S]"}
_CLASS_OR_PARENTHESIS: Final = re.compile(r"\[[^]]*]|[()]")
_REPEAT_COUNT: Final = re.compile(r"[{,](\d{1,4}),?}")
_LEAST_COUNT: Final = re.compile(r"\{\s*(\d{1,20})")
_COMPILE_STEPS: Final = 100
_MAX_SECONDS: Final = 5.0  # of CPU time, for all matches of one validation or comparison
_MAX_LIBRARY_SIZE: Final = 200_000  # the library copies an item for each required repetition
_MAX_LIBRARY_LENGTH: Final = 10_000


def is_balanced(pattern: str) -> bool:
    """Return whether all groups and character classes of a pattern are closed."""
    plain = _QUOTED_OR_ESCAPE.sub("x", pattern)
    if plain.rfind("[") > plain.rfind("]"):
        return False
    depth = 0
    for token in _CLASS_OR_PARENTHESIS.findall(plain):
        depth += (token == "(") - (token == ")")
        if depth < 0:
            return False
    return depth == 0


class Patterns:
    """A cache of the regular expressions that one validation or schema comparison uses.

    The work of compiling and matching them is charged to ``budget``.
    """

    def __init__(self, budget: Budget) -> None:
        self.budget = budget
        self.unsupported: str | None = None
        """A pattern that was needed but could not be evaluated."""
        self._compiled: dict[str, tuple[_Search | None, int]] = {}
        self._seconds_left = _MAX_SECONDS

    def search(self, pattern: str, text: str) -> bool | None:
        """Return whether ``pattern`` matches anywhere in ``text``.

        Returns None if the pattern uses unsupported syntax.
        """
        if pattern not in self._compiled:
            repeats = math.prod(int(count) or 1 for count in _REPEAT_COUNT.findall(pattern)[:100])
            size = len(pattern) * min(repeats, 1_000)  # estimates the automaton's state count
            unicode_classes = pattern.lower().count(r"\p") * min(repeats, 1_000)
            self.budget.spend(_COMPILE_STEPS + min(size // 4 + unicode_classes * 100, 20_000))
            self._compiled[pattern] = _compile(pattern), size
        compiled, size = self._compiled[pattern]
        self.budget.spend(1 + size * len(text) // 5_000)
        if compiled is None:
            self.unsupported = pattern
            return None
        started = time.thread_time()
        try:
            return compiled(text, self._seconds_left)
        except TooSlow, TimeoutError, MemoryError:  # the library limits its backtracking stack
            raise LimitExceeded("its patterns take too long to match") from None
        finally:
            self._seconds_left -= time.thread_time() - started


@name_cache(256)
def _compile(pattern: str) -> _Search | None:
    re2 = _ESCAPE.sub(lambda escape: rf"\x{{{escape[1]}}}" if escape[1] else escape[0], pattern)
    try:
        return Regex(re2, extended=True).search
    except ValueError:
        return _compile_with_library(pattern)


def _compile_with_library(pattern: str) -> _Search | None:
    if len(pattern) > _MAX_LIBRARY_LENGTH:
        return None
    repeats = math.prod(int(count) or 1 for count in _LEAST_COUNT.findall(pattern))
    if len(pattern) * repeats * 2 ** pattern.count(")+") > _MAX_LIBRARY_SIZE:
        return None
    # In Java and JavaScript, \d and \w match only ASCII. The flag would restrict \p{...} too.
    flags = regex.UNICODE if r"\p" in pattern.lower() else regex.ASCII
    try:
        source = _QUOTED_OR_ESCAPE.sub(_library_spelling, pattern)
        compiled = regex.compile(source, flags, cache_pattern=False)
    except regex.error, ValueError, RecursionError:
        return None
    return lambda text, seconds: compiled.search(text, timeout=max(seconds, 0.001)) is not None


def _library_spelling(found: re.Match[str]) -> str:
    if found[1] is not None:
        return re.escape(found[1])
    if found[2]:
        return rf"\x{ord(found[2]) % 32:02x}"
    return _LIBRARY_SPELLINGS.get(found[0], found[0])
