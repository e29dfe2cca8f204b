"""Jinja contexts that release a page's values as soon as the page is rendered.

A context and its macros refer to each other. That would keep the page's values, including the
request's body, until a garbage collection. The collector counts objects and not their size, so it
can wait for gigabytes.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from jinja2.runtime import Context

_contexts: Final[ContextVar[list[Context]]] = ContextVar("contexts")


class PageContext(Context):
    """A context that is usable until the end of the enclosing :func:`rendering` block.

    Templates must import others ``with context``, because Jinja keeps any other import for later
    pages.
    """

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        _contexts.get([]).append(self)


@contextmanager
def rendering() -> Iterator[None]:
    """Wrap the rendering of one page, and empty its contexts afterwards."""
    contexts: list[Context] = []
    token = _contexts.set(contexts)
    try:
        yield
    finally:
        _contexts.reset(token)
        for context in contexts:
            context.vars, context.parent = {}, {}
