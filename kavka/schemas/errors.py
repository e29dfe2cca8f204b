"""Exceptions for invalid schemas and records, and helpers for building error messages."""

import reprlib
from collections.abc import Iterable


class InvalidSchema(ValueError):
    """A schema that cannot be parsed, or that exceeds a limit."""

    def __init__(self, reason: str, place: str = "") -> None:
        """Create the error.

        ``place`` is the location of the error in the schema: a line and column, a JSON pointer such
        as ``#/fields/0/type``, or the full name of a Protobuf element. It is empty if the error
        applies to the whole schema.
        """
        super().__init__(f"{place}: {reason}" if place else reason)
        self.reason = reason
        self.place = place


class SchemaTooLarge(InvalidSchema):
    """A schema that exceeds a size limit, alone or together with its references."""


class InvalidRecord(ValueError):
    """A payload or value that does not match its schema, or that exceeds a limit."""

    def __init__(self, reason: str, path: Iterable[str | int] = ()) -> None:
        super().__init__(reason)
        self.reason = reason
        self.path = list(path)
        """The keys and array indexes that lead to the invalid value."""

    def __str__(self) -> str:
        steps = (f"[{step}]" if isinstance(step, int) else f".{step}" for step in self.path)
        place = shorten("".join(steps).removeprefix("."))
        return f"{place}: {self.reason}" if place else self.reason


class AmbiguousValue(InvalidRecord):
    """A value that is valid in two JSON encodings, with different meanings."""


class MissingLibrary(ImportError):
    """A library from the ``registry`` extra is not installed."""

    def __init__(self, library: str) -> None:
        super().__init__(
            f"Schema support needs the {library} package: run pip install 'kavka[registry]'."
        )


def shorten(text: str, limit: int = 300) -> str:
    """Shorten a text to about ``limit`` characters by replacing its middle with "..."."""
    return text if len(text) <= limit else f"{text[: limit // 2]}...{text[-limit // 2 :]}"


def show(value: object) -> str:
    """Return a short representation of a value, for use in an error message."""
    if value is None or isinstance(value, bool):
        return "null" if value is None else str(value).lower()
    if isinstance(value, int) and value.bit_length() > 1000:
        return "a very large integer"
    return repr(shorten(value, 100)) if isinstance(value, str) else shorten(reprlib.repr(value))


def line_and_column(text: str, offset: int) -> str:
    """Return the position of ``offset`` in ``text`` as a string such as "line 3, column 7"."""
    line = text.count("\n", 0, offset) + 1
    column = offset - text.rfind("\n", 0, offset)
    return f"line {line}, column {column}"
