"""HTTPS for the console, using the broker's certificate.

If the broker has TLS listeners, the console serves the certificate of the first such listener. To
give the console a separate certificate, set ``listener.name.management.ssl.*``. When certificate
files change, they are reloaded for new connections without a restart.
"""

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING

from kavka.config.listeners import MANAGEMENT
from kavka.config.option import ConfigError
from kavka.runtime.loggers import get_logger
from kavka.security.tls import TLS_POLL_SECONDS, console_has_own_key

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.security.tls.live_context import LiveContext

log = get_logger("kavka.management")


def server_context(config: "BrokerConfig") -> "LiveContext | None":
    """Return the console's SSL context, or None if the broker has no TLS listener.

    Blocks. Raises ConfigError.
    """
    secured = [each.name for each in config.listeners if each.protocol.endswith("SSL")]
    if not secured:
        return None
    from kavka.management.http.certificate import ConsoleContext  # slow import

    return ConsoleContext(config, MANAGEMENT if console_has_own_key(config) else secured[0])


async def reload_certificates(config: "BrokerConfig", contexts: "Sequence[LiveContext]") -> None:
    """Poll the certificate files of ``contexts`` forever, and reload those that change."""
    while True:
        await asyncio.sleep(TLS_POLL_SECONDS)
        for live in contexts:
            options = live.options(config)
            try:
                if snapshot := await asyncio.to_thread(live.poll, options):
                    live.use(snapshot)
                    log.info("Console reloaded its certificates")
            except ConfigError as error:
                log.error(
                    "Certificate reload failed, keeping the previous certificates: %s",
                    error.message,
                )
