"""Matching of regular expressions that clients supply, in bounded time.

The engine is the ``regex`` library, since no binding of a linear-time engine has wheels for all
supported platforms. It backtracks, so an expression such as ``(a|aa)*b`` can take exponential time.
Kafka accepts such expressions. When the library does not finish at once, the result therefore comes
from a slower method that never backtracks.
"""

import time
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

import regex

from kavka.runtime.re2_syntax import Atom, Group, Node, Repeat, parse, source_of

MAX_SECONDS: Final = 1.0
"""The default limit on the CPU time of one match."""

_BACKTRACKING_SECONDS: Final = 0.001
_BACKTRACKING_SECONDS_PER_CHARACTER: Final = 1e-6
_SHORT_TEXT: Final = 1_000
# The library compiles in Python, recursively, and makes a copy of an item for each repetition.
_LIBRARY_MAX_SIZE: Final = 5_000
_LIBRARY_MAX_DEPTH: Final = 30
_CACHED_MAX_SIZE: Final = 100  # subscriptions are compiled again for each new topic


class TooSlow(ValueError):
    """A match reached its time limit."""

    def __init__(self) -> None:
        super().__init__("matching takes too long")


class Regex:
    """A compiled expression in RE2 syntax.

    With ``extended``, it may also have lookahead, lookbehind and repeat counts above 1,000. Raises
    ValueError if the expression is invalid or too large.
    """

    def __init__(self, expression: str, *, extended: bool = False) -> None:
        self._tree = parse(expression, extended=extended)
        small = self._tree.size <= _LIBRARY_MAX_SIZE and self._tree.depth <= _LIBRARY_MAX_DEPTH
        compile_source = _compile_cached if self._tree.size <= _CACHED_MAX_SIZE else _compile
        self._compiled = compile_source(source_of(self._tree)) if small else None
        self._has_stalled = False

    def fullmatch(self, text: str, seconds: float = MAX_SECONDS) -> bool:
        """Return whether all of ``text`` matches. Raises TooSlow after ``seconds`` of CPU time."""
        return self._matches(text, seconds, whole=True)

    def search(self, text: str, seconds: float = MAX_SECONDS) -> bool:
        """Return whether a part of ``text`` matches. Raises TooSlow like :meth:`fullmatch`."""
        return self._matches(text, seconds, whole=False)

    def _matches(self, text: str, seconds: float, *, whole: bool) -> bool:
        if seconds <= 0:
            raise TooSlow
        # An expression that stalled on one name would probably stall on thousands of others.
        if self._compiled and not (self._has_stalled and len(text) <= _SHORT_TEXT):
            match = self._compiled.fullmatch if whole else self._compiled.search
            allowed = _BACKTRACKING_SECONDS + _BACKTRACKING_SECONDS_PER_CHARACTER * len(text)
            try:
                return match(text, timeout=min(allowed, seconds)) is not None
            except TimeoutError, MemoryError:  # the library also limits its backtracking stack
                self._has_stalled = True
                seconds -= allowed
        scan = _Scan(text, seconds)
        if whole:
            return bool(scan.ends(self._tree, 1) >> len(text))
        return bool(scan.ends(self._tree, (2 << len(text)) - 1))


def name_filter(expression: str, seconds: float = 5 * MAX_SECONDS) -> Callable[[str], bool]:
    """Return a function that tells whether a whole name matches an expression in RE2 syntax.

    Raises ValueError if the expression is invalid. The function raises TooSlow once all its calls
    together have taken ``seconds`` of CPU time.
    """
    compiled = Regex(expression)

    def matches(name: str) -> bool:
        nonlocal seconds
        started = time.thread_time()
        found = compiled.fullmatch(name, min(seconds, MAX_SECONDS))
        seconds -= time.thread_time() - started
        return found

    return matches


def _compile(source: str) -> Any:
    # Version 1 has nested classes. Its full case folding ("ß" matches "ss") is not RE2's.
    return regex.compile(f"(?V1)(?-f:{source})", cache_pattern=False)


_compile_cached: Final = lru_cache(maxsize=256)(_compile)


class _Scan:
    """One match that follows all alternatives at once.

    A set of positions in the text is an integer, in which bit ``n`` stands for position ``n``.
    """

    def __init__(self, text: str, seconds: float) -> None:
        self._text = text
        self._deadline = time.thread_time() + seconds
        self._positions: dict[str, int] = {}

    def ends(self, node: Node, starts: int) -> int:
        """Return the positions at which ``node`` can end if it begins at one of ``starts``."""
        if not starts:
            return 0
        self._seconds_left()
        match node:
            case Atom():
                return (starts & self._positions_of(node.source)) << node.width
            case Group():
                reached = 0
                for branch in node.branches:
                    positions = starts
                    for item in branch:
                        positions = self.ends(item, positions)
                    reached |= positions
                return reached
            case Repeat():
                for _ in range(node.least):
                    starts = self.ends(node.item, starts)
                reached, count = starts, node.least
                while starts and count != node.most:
                    starts = self.ends(node.item, starts) & ~reached
                    reached |= starts
                    count += 1
                return reached

    def _positions_of(self, source: str) -> int:
        if source not in self._positions:
            bits = bytearray(len(self._text) // 8 + 1)
            try:
                for found in _compile_cached(source).finditer(
                    self._text, timeout=self._seconds_left()
                ):
                    bits[found.start() // 8] |= 1 << found.start() % 8
            except TimeoutError, MemoryError:
                raise TooSlow from None
            self._positions[source] = int.from_bytes(bits, "little")
        return self._positions[source]

    def _seconds_left(self) -> float:
        left = self._deadline - time.thread_time()
        if left <= 0:
            raise TooSlow
        return left
