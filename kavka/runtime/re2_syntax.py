"""A parser of RE2 syntax, which Kafka uses for regular expressions.

RE2 and the ``regex`` library differ in quoting, flags, character classes and repeats. So an
expression is parsed into a tree, whose leaves are written in the library's syntax.
"""

import re
import sys
from dataclasses import dataclass, field
from typing import Final

import regex

from kavka.runtime.name_cache import name_cache

_MAX_LENGTH: Final = 32_767  # maximum length of a protocol string
_MAX_REPEAT: Final = 1_000  # RE2's limit, also for the product of nested repeats
_MAX_SIZE: Final = 500_000
_MAX_DEPTH: Final = 250
# The library compiles a lookaround as a whole.
_MAX_LOOKAROUND_SIZE: Final = 5_000
_MAX_LOOKAROUND_DEPTH: Final = 30

_REPEAT: Final = re.compile(r"(?:([*+?])|\{(0|[1-9][0-9]{0,8})(,(0|[1-9][0-9]{0,8})?)?\})\??")
_REPEAT_SIGNS: Final = {"*": (0, None), "+": (1, None), "?": (0, 1)}
_LOOKAROUND: Final = re.compile(r"\(\?<?[=!]")
_NAMED_GROUP: Final = re.compile(r"\(\?P?<\w+>")
_FLAGS: Final = re.compile(r"\(\?([imsU]*)(?:-([imsU]+))?([:)])")
_QUOTED: Final = re.compile(r"\\Q(.*?)(?:\\E|\Z)", re.DOTALL)
_ASSERTION: Final = re.compile(r"[$^]|\\[AzbB]")
_PERL_CLASS: Final = re.compile(r"\\([dswDSW])")
_POSIX_CLASS: Final = re.compile(r"\[:(\^?)([^]]{0,20}):]")
_UNICODE_CLASS: Final = re.compile(r"\\([pP])(?:([A-Z])|\{(\^?)([A-Z][A-Za-z_]*)\})")
_OCTAL: Final = re.compile(r"\\(0[0-7]{0,2}|[1-7][0-7]{1,2})")
_HEX: Final = re.compile(r"\\x(?:([0-9a-fA-F]{2})|\{([0-9a-fA-F]{1,8})\})")
_CONTROL: Final = dict(zip("afnrtv", b"\a\f\n\r\t\v", strict=True))
_PERL_CLASSES: Final = {"d": "[0-9]", "s": r"[\t\n\f\r ]", "w": "[0-9A-Za-z_]"}
_POSIX_CLASSES: Final = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "ascii": r"\x00-\x7f",
    "blank": r"\t ",
    "cntrl": r"\x00-\x1f\x7f",
    "digit": "0-9",
    "graph": r"\x21-\x7e",
    "lower": "a-z",
    "print": r"\x20-\x7e",
    "punct": r"\x21-\x2f\x3a-\x40\x5b-\x60\x7b-\x7e",
    "space": r"\t-\r ",
    "upper": "A-Z",
    "word": "0-9A-Za-z_",
    "xdigit": "0-9A-Fa-f",
}
_WORD: Final = _PERL_CLASSES["w"]  # in RE2, only ASCII letters count for word boundaries
_ASSERTIONS: Final = {
    "^": r"\A",
    "$": r"\Z",
    r"\A": r"\A",
    r"\z": r"\Z",
    r"\b": f"(?:(?<={_WORD})(?!{_WORD})|(?<!{_WORD})(?={_WORD}))",
    r"\B": f"(?:(?<={_WORD})(?={_WORD})|(?<!{_WORD})(?!{_WORD}))",
}
_MULTILINE_ASSERTIONS: Final = _ASSERTIONS | {"^": r"(?<![^\n])", "$": r"(?![^\n])"}


@dataclass(frozen=True, slots=True)
class Atom:
    """One character (``width`` 1) or an assertion (``width`` 0), in the library's syntax."""

    source: str
    width: int
    size: int = 1


@dataclass(frozen=True, slots=True)
class Repeat:
    item: "Node"
    least: int
    most: int | None

    @property
    def size(self) -> int:
        return self.item.size * (self.least + 1)


@dataclass(slots=True)
class Group:
    """Alternatives, each of which is a sequence of items."""

    flags: frozenset[str]  # those in effect at the parser's position
    lookaround: str = ""  # the opening, such as "(?="
    branches: "list[list[Node]]" = field(default_factory=lambda: [[]])
    size: int = 1  # the number of items if required repetitions were written out
    depth: int = 1
    repeats: int = 1  # the largest product of nested repeat counts


Node = Atom | Repeat | Group


def parse(expression: str, *, extended: bool) -> Group:
    """Return the tree of an expression. Raises ValueError if RE2 rejects it or it is too large.

    ``extended`` also allows lookaround and any repeat count.
    """
    if len(expression) > _MAX_LENGTH:
        raise ValueError("expression too large")
    return _Parser(expression, extended).parse()


def source_of(node: Node) -> str:
    """Return a tree in the library's syntax."""
    match node:
        case Atom():
            return node.source
        case Repeat():
            most = "" if node.most is None else node.most
            return f"(?:{source_of(node.item)}){{{node.least},{most}}}"
        case Group():
            branches = "|".join("".join(map(source_of, branch)) for branch in node.branches)
            return f"{node.lookaround or '(?:'}{branches})"


def _literal(code: int) -> str:
    return chr(code) if chr(code).isalnum() else rf"\U{code:08x}"


@name_cache(512)
def _unicode_class(name: str) -> str:
    is_script = len(name) > 2 and name != "Any"
    source = rf"\p{{{'Script=' if is_script else ''}{name}}}"
    try:
        regex.compile(source, cache_pattern=False)
    except regex.error:
        raise ValueError("unknown Unicode class") from None
    return source


class _Parser:
    def __init__(self, expression: str, extended: bool) -> None:
        self._regex = expression
        self._extended = extended
        self._at = 0
        self._open = [Group(frozenset())]
        # The product of the repeat counts in the item that a repeat would apply to; 0 if none.
        self._operand = 0

    def parse(self) -> Group:
        while self._at < len(self._regex):
            group = self._open[-1]
            if repeat := self._take(_REPEAT):
                self._repeat(repeat)
            elif flags := self._take(_FLAGS):
                changed = group.flags.union(flags[1]).difference(flags[2] or "")
                if flags[3] == ":":
                    self._begin(Group(changed))
                else:
                    group.flags, self._operand = changed, 0
            elif self._extended and (lookaround := self._take(_LOOKAROUND)):
                self._begin(Group(group.flags, lookaround[0]))
            elif self._take(_NAMED_GROUP) or self._skip("("):
                self._begin(Group(group.flags))
            elif self._skip(")"):
                self._end()
            elif self._skip("|"):
                group.branches.append([])
                self._operand = 0
            elif quoted := self._take(_QUOTED):
                for character in quoted[1]:
                    self._add(self._one_of(_literal(ord(character))))
            else:
                self._add(self._atom())
        if len(self._open) > 1:
            raise ValueError("missing closing )")
        return self._open[0]

    def _add(self, node: Node, operand: int = 1) -> None:
        group = self._open[-1]
        group.branches[-1].append(node)
        group.size += node.size
        group.repeats = max(group.repeats, operand)
        self._operand = operand
        if group.size > _MAX_SIZE:
            raise ValueError("expression too large")

    def _repeat(self, found: re.Match[str]) -> None:
        least: int
        most: int | None
        if found[1]:
            least, most = _REPEAT_SIGNS[found[1]]
        else:
            least = int(found[2])
            most = int(found[4]) if found[4] else None if found[3] else least
        product = self._operand * (most or least or 1)
        too_many = product > _MAX_REPEAT and not self._extended
        if not product or too_many or (most is not None and most < least):
            raise ValueError(f"invalid repetition: {found[0]}")
        group = self._open[-1]
        item = group.branches[-1].pop()
        group.size -= item.size
        self._add(Repeat(item, least, most), product)
        self._operand = 0

    def _begin(self, group: Group) -> None:
        if len(self._open) > _MAX_DEPTH:
            raise ValueError("expression nests too deeply")
        self._open.append(group)
        self._operand = 0

    def _end(self) -> None:
        if len(self._open) == 1:
            raise ValueError("unexpected )")
        group = self._open.pop()
        self._open[-1].depth = max(self._open[-1].depth, group.depth + 1)
        if not group.lookaround:
            self._add(group, group.repeats)
        elif group.size > _MAX_LOOKAROUND_SIZE or group.depth > _MAX_LOOKAROUND_DEPTH:
            raise ValueError("lookaround too large")
        else:
            self._add(Atom(source_of(group), 0, group.size))

    def _one_of(self, characters: str) -> Atom:
        source = f"(?i:{characters})" if "i" in self._open[-1].flags else characters
        return Atom(source, 1, size=1 + len(source) // 64)  # a class can have thousands of members

    def _atom(self) -> Atom:
        flags = self._open[-1].flags
        if assertion := self._take(_ASSERTION):
            source = (_MULTILINE_ASSERTIONS if "m" in flags else _ASSERTIONS)[assertion[0]]
            return Atom(source, 0, 1 + source.count("(?"))
        if self._skip("."):
            return Atom("(?s:.)" if "s" in flags else ".", 1)
        if self._skip("["):
            return self._one_of(self._bracketed_class())
        return self._one_of(self._predefined_class() or _literal(self._character()))

    def _bracketed_class(self) -> str:
        negation = "^" if self._skip("^") else ""
        first = self._at
        members: set[str] = set()
        while self._at == first or not self._skip("]"):
            if posix := self._take(_POSIX_CLASS):
                if posix[2] not in _POSIX_CLASSES:
                    raise ValueError(f"invalid character class: {posix[0]}")
                members.add(f"[{posix[1]}{_POSIX_CLASSES[posix[2]]}]")
            elif predefined := self._predefined_class():
                members.add(predefined)
            else:
                low = high = self._character()
                if not self._regex.startswith("-]", self._at) and self._skip("-"):
                    high = self._character()
                if high < low:
                    raise ValueError("invalid character class range")
                members.add(f"{_literal(low)}-{_literal(high)}")
        return f"[{negation}{''.join(sorted(members))}]"

    def _predefined_class(self) -> str | None:
        if found := self._take(_PERL_CLASS):
            members, negated = _PERL_CLASSES[found[1].lower()], found[1].isupper()
        elif found := self._take(_UNICODE_CLASS):
            members = _unicode_class(found[2] or found[4])
            negated = (found[1] == "P") != bool(found[3])
        else:
            return None
        return f"[^{members}]" if negated else members

    def _character(self) -> int:
        if octal := self._take(_OCTAL):
            return int(octal[1], 8)
        if hexadecimal := self._take(_HEX):
            return min(int(hexadecimal[1] or hexadecimal[2], 16), sys.maxunicode)
        escaped = self._skip("\\")
        if self._at == len(self._regex):
            raise ValueError("trailing backslash" if escaped else "missing closing ]")
        character = self._regex[self._at]
        self._at += 1
        if escaped and character in _CONTROL:
            return _CONTROL[character]
        if escaped and (character.isalnum() or not character.isascii()):
            raise ValueError(f"invalid escape sequence: \\{character}")
        return ord(character)

    def _take(self, token: re.Pattern[str]) -> re.Match[str] | None:
        found = token.match(self._regex, self._at)
        if found:
            self._at = found.end()
        return found

    def _skip(self, character: str) -> bool:
        found = self._regex.startswith(character, self._at)
        self._at += found
        return found
