"""Translatable messages: a gettext-style id with named arguments.

``tr("Topic %(name)s does not exist", name=name)`` returns a :class:`Text`. A Text is a ``str`` with
the English message, so logs, the REST API and the command line can use it directly. A Text also
keeps its id and arguments, so a console page can later render the message in the reader's language.
This works through exceptions too: ``str(error)`` returns the Text that the exception was given.

Every other string operation on a Text returns a plain ``str``. Plain strings are never translated,
so names chosen by users and messages sent by brokers stay unchanged. To compose messages without
losing their translations, pass one message as an argument of another, or use :func:`join`.
"""

from collections.abc import Iterable, Mapping
from functools import reduce

import msgspec

_UNITS = ("B", "KiB", "MiB", "GiB", "TiB", "PiB")


class Text(str):
    """An English message that carries its id and arguments. Create it with :func:`tr`."""

    id: str
    arguments: Mapping[str, str]

    def __str__(self) -> str:
        return self


def tr(id: str, /, **arguments: object) -> Text:
    """Return a translatable message, with its ``%(name)s`` placeholders filled from ``arguments``.

    ``id`` is the English template and must be a string literal. In a template that has
    placeholders, write a percent sign as ``%%``.
    """
    values = {name: str(value) for name, value in arguments.items()}
    return _text(id % values if values else id, id, values)


def _text(english: str, id: str, arguments: Mapping[str, str]) -> Text:
    text = Text(english)
    text.id, text.arguments = id, arguments
    return text


def join(clauses: Iterable[str]) -> str:
    """Join one or more clauses with semicolons, keeping each translatable."""
    return reduce(lambda a, b: tr("%(first)s; %(second)s", first=a, second=b), clauses)


def enumeration(items: Iterable[str]) -> str:
    """Join one or more items with commas, keeping each translatable."""
    return reduce(lambda a, b: tr("%(first)s, %(second)s", first=a, second=b), items)


def byte_size(value: float) -> str:
    """Format a byte count with a binary unit, such as ``1.5 MiB``."""
    for unit in _UNITS:
        if abs(value) < 1024 or unit == _UNITS[-1]:
            return f"{value:.0f} {unit}" if unit == "B" or value >= 100 else f"{value:.1f} {unit}"
        value /= 1024
    raise AssertionError


def with_summary(message: str, summary: Text) -> Text:
    """Attach a translatable ``summary`` to a ``message`` that cannot be translated.

    English readers see only ``message``. Other languages show the translated summary, followed by
    ``message`` in parentheses.
    """
    both = tr("%(summary)s (%(message)s)", summary=summary, message=message)
    return _text(message, both.id, both.arguments)


def translate(text: str, catalogue: Mapping[str, str]) -> str:
    """Return ``text`` in another language. ``catalogue`` maps message ids to their translations.

    ``text`` is returned unchanged if it was not created by :func:`tr`, or if its id is not in the
    catalogue.
    """
    if not isinstance(text, Text) or text.id not in catalogue:
        return text
    values = {name: translate(value, catalogue) for name, value in text.arguments.items()}
    return catalogue[text.id] % values if values else catalogue[text.id]


def plain(value: object) -> str:
    """Convert a translatable ``Text`` to a plain ``str``, for encoding as JSON.

    Pass this function to msgspec as ``enc_hook``, because msgspec cannot encode subclasses of
    ``str``.
    """
    if not isinstance(value, Text):
        raise NotImplementedError(f"Cannot encode {type(value).__name__}")
    return str.__str__(value)


class StoredText(msgspec.Struct, frozen=True):
    """A translatable message (``Text``) in a form that can be stored as JSON.

    ``english`` is the complete English message. It is shown if a later release no longer has a
    translation for ``id``.
    """

    english: str
    id: str
    arguments: dict[str, "str | StoredText"] = {}

    def load(self) -> Text:
        """Return the Text that was stored."""
        values = {
            name: value if isinstance(value, str) else value.load()
            for name, value in self.arguments.items()
        }
        return _text(self.english, self.id, values)


def stored(*texts: object) -> list[StoredText]:
    """Convert translatable messages (``Text``) to a storable form, and skip any other arguments.

    A Text that is stored as a JSON string keeps only its English wording. The caller should
    therefore store the returned list too, so that :func:`restored` can make the strings
    translatable again.
    """
    return [_stored(text) for text in texts if isinstance(text, Text)]


def _stored(text: Text) -> StoredText:
    values = {
        name: _stored(value) if isinstance(value, Text) else value
        for name, value in text.arguments.items()
    }
    return StoredText(plain(text), text.id, values)


def restored[T](value: T, saved: Iterable[StoredText]) -> Text | T:
    """Return the translatable version of ``value``, an English string that was read from storage.

    That version is the message in ``saved`` with the same English wording. If there is no such
    message, ``value`` is returned unchanged.
    """
    return next((each.load() for each in saved if each.english == value), value)
