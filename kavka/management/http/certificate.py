"""The console's SSL context. It is a separate module so that it is imported only for HTTPS."""

from typing import TYPE_CHECKING

from kavka.config.listeners import MANAGEMENT
from kavka.security.tls.context import LoadedContext, Options, options_of, server_context
from kavka.security.tls.live_context import LiveContext

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig


class ConsoleContext(LiveContext):
    """The SSL context of a Kafka listener, adapted for serving browsers.

    It does not ask for a client certificate, and it offers ``http/1.1`` through ALPN. The
    console's own versions and cipher suites apply even if it has no key of its own.
    """

    def options(self, config: "BrokerConfig") -> Options:
        options = options_of(config, self.listener)._replace(client_auth="none")
        own = options_of(config, MANAGEMENT)
        if config.is_set_for_listener(MANAGEMENT, "ssl.cipher.suites"):
            options = options._replace(suites=own.suites)
        if config.is_set_for_listener(MANAGEMENT, "ssl.enabled.protocols"):
            options = options._replace(versions=own.versions)
        return options

    def _build(self, options: Options) -> LoadedContext:
        loaded = server_context(options)
        loaded.context.set_alpn_protocols(["http/1.1"])
        return loaded
