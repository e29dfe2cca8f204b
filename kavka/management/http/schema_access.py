"""The console's access to the built-in schema registry, or to an external one."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.client.registry.cache import SchemaCache
from kavka.client.registry.client import RegistryClient
from kavka.client.registry.codec import SchemaCodec
from kavka.client.registry.errors import Unavailable
from kavka.client.registry.transport import URL, HttpTransport
from kavka.config.option import ConfigError

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.management.forwarding import ConsoleUser

_SETTINGS: Final = (
    "management.schema.registry.url",
    "management.schema.registry.basic.auth.user.info",
    "management.schema.registry.ssl.truststore.location",
    "management.schema.registry.ssl.truststore.password",
    "management.schema.registry.ssl.keystore.location",
    "management.schema.registry.ssl.keystore.password",
)
"""The broker settings for an external schema registry.

They are passed to :class:`HttpTransport` with the prefix ``management.`` removed.
"""


class RegistryAccess:
    """A factory of :class:`SchemaCodec` objects for the web console's requests.

    All codecs from one factory share a schema cache.
    """

    def __init__(
        self,
        config: "BrokerConfig",
        built_in: "Callable[[ConsoleUser, str, str, bytes], Awaitable[tuple[int, bytes]]] | None",
    ) -> None:
        """Set up access to the external schema registry in ``config``, or else the built-in one.

        ``built_in`` is a function that sends a request to the built-in registry on behalf of a
        user.
        """
        self._properties = {
            name.removeprefix("management."): config.get_optional_str(name) or ""
            for name in _SETTINGS
        }
        self._external: HttpTransport | None = None
        self._built_in = built_in
        self._cache = SchemaCache()

    def codec_for(self, user: "ConsoleUser") -> SchemaCodec:
        if self._properties[URL]:
            return SchemaCodec(RegistryClient(self._call_external), self._cache)
        assert self._built_in is not None
        return SchemaCodec(RegistryClient(partial(self._built_in, user)), self._cache, user)

    async def _call_external(self, method: str, target: str, body: bytes) -> tuple[int, bytes]:
        try:
            self._external = self._external or HttpTransport(self._properties)
        # Invalid registry settings are reported only here, so that pages and tasks that need no
        # schema still work.
        except ConfigError as error:
            raise Unavailable(error.message) from None
        return await self._external(method, target, body)
