"""Access to the registry from the pages of other sites (CORS), such as a schema browser."""

import re
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple, Self

from starlette.middleware.cors import CORSMiddleware

if TYPE_CHECKING:
    from starlette.types import ASGIApp


class Cors(NamedTuple):
    """The origins whose pages may use the registry, and the methods and headers that they may send.

    In an origin, ``*`` matches any text.
    """

    origins: tuple[str, ...]
    methods: tuple[str, ...]
    headers: tuple[str, ...]

    @classmethod
    def of(cls, setting: Callable[[str], str | None]) -> Self:
        """Read the broker's settings. Empty ones mean the defaults of Confluent's registry."""

        def members(text: str | None) -> tuple[str, ...]:
            return tuple(filter(None, map(str.strip, (text or "").split(","))))

        origins = members(setting("schema.registry.access.control.allow.origin"))
        methods = members(setting("schema.registry.access.control.allow.methods"))
        headers = members(setting("schema.registry.access.control.allow.headers"))
        return cls(
            tuple(each.lower().removesuffix("/") for each in origins),
            tuple(map(str.upper, methods)) or ("GET", "POST", "HEAD"),
            headers or ("X-Requested-With", "Content-Type", "Accept", "Origin"),
        )

    def allows(self, origin: str, method: str) -> bool:
        has_method = method in self.methods or "*" in self.methods
        return bool(self.origins) and has_method and re.fullmatch(self._pattern, origin) is not None

    def around(self, application: "ASGIApp") -> "ASGIApp":
        """Add the answers to preflight requests, and the headers that let a page read responses."""
        if not self.origins:
            return application
        return CORSMiddleware(
            application,
            allow_origin_regex=self._pattern,
            allow_methods=self.methods,
            allow_headers=self.headers,
            # Otherwise every site could read with a password that the browser remembers.
            allow_credentials="*" not in self.origins,
        )

    @property
    def _pattern(self) -> str:
        return "|".join(".*".join(map(re.escape, each.split("*"))) for each in self.origins)
