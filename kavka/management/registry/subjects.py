"""Subject names and contexts.

A context is a namespace with its own ids. The subject ``:.staging:orders-value`` is in the context
``.staging``, and a subject without such a prefix is in the default context ``.``. A *scope* is what
a config or mode applies to: a subject, a context (``:.staging:``), or the default context (``""``).
"""

import re
from typing import Final

from kavka.management.registry import limits
from kavka.management.registry.errors import Code, RegistryError
from kavka.schemas.errors import show

DEFAULT_CONTEXT: Final = "."
ALL_CONTEXTS: Final = ":*:"
GLOBAL_SCOPE: Final = ":.__GLOBAL:"
"""The scope whose config and mode are the defaults of all contexts."""

_RESERVED: Final = ("__GLOBAL", "__EMPTY")
_CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")


def split(subject: str) -> tuple[str, str]:
    """Return a subject's context, and its name within that context."""
    if not subject.startswith(":."):
        return DEFAULT_CONTEXT, subject
    context, _, name = subject[1:].partition(":")
    return context, name


def join(context: str, name: str = "") -> str:
    """Return the full name of the subject ``name`` in ``context``.

    If ``name`` is empty, the result is the scope that stands for the context itself.
    """
    return (
        name if context == DEFAULT_CONTEXT and not name.startswith(":.") else f":{context}:{name}"
    )


def context_of(subject: str) -> str:
    return split(subject)[0]


def context_named(text: str) -> str:
    """Return the context name ``.name``, given ``name``, ``.name`` or ``:.name:`` from a URL."""
    return "." + text.strip(":").removeprefix(".").partition(":")[0]


def qualify(subject: str, context: str = DEFAULT_CONTEXT) -> str:
    """Return the canonical form of a subject name.

    A subject without a context prefix is placed in ``context``.
    """
    return join(*split(subject)) if subject.startswith(":.") else join(context, subject)


def scopes_of(scope: str) -> list[str]:
    """Return ``scope`` and the scopes that it inherits settings from, the most specific first."""
    return list(dict.fromkeys((scope, join(context_of(scope)), GLOBAL_SCOPE)))


def is_subject(scope: str) -> bool:
    return bool(split(scope)[1])


def is_in_scope(subject: str, scope: str) -> bool:
    return scope in scopes_of(subject)


def has_prefix(subject: str, prefix: str) -> bool:
    """Return whether a subject matches the ``subjectPrefix`` parameter of a listing."""
    context, name = split(subject)
    if prefix.startswith(ALL_CONTEXTS):
        return name.startswith(prefix.removeprefix(ALL_CONTEXTS))
    wanted, start = split(prefix)
    return context == wanted and name.startswith(start)


def topic_of(subject: str) -> str:
    """Return the name of the topic whose ACLs apply to a subject."""
    name = split(subject)[1]
    topic, _, suffix = name.rpartition("-")
    return topic if topic and suffix in ("key", "value") else name


def check_scope(scope: str) -> None:
    """Raise RegistryError unless a config or mode may be stored for ``scope``."""
    if len(scope.encode()) > limits.MAX_NAME_BYTES:
        raise _invalid(scope, f"it is longer than {limits.MAX_NAME_BYTES} bytes")
    if _CONTROL_CHARACTER.search(scope):
        raise _invalid(scope, "it contains a control character")
    if split(scope)[1] in _RESERVED or scope.startswith(ALL_CONTEXTS):
        raise _invalid(scope, "the name is reserved")


def check_subject(subject: str) -> None:
    """Raise RegistryError unless schemas may be registered under ``subject``."""
    check_scope(subject)
    if not is_subject(subject):
        raise _invalid(subject, "the name is empty")
    if subject.startswith(GLOBAL_SCOPE):
        raise _invalid(subject, "the context is reserved")


def _invalid(subject: str, reason: str) -> RegistryError:
    return RegistryError(
        Code.INVALID_SUBJECT, f"The specified subject {show(subject)} is not a valid name: {reason}"
    )
