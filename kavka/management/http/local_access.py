"""The rule that decides who counts as a local user, for the console and the schema registry.

A relay on this host makes remote clients look local, and may send exactly the bytes that a local
client would. The rule therefore also looks up which program opened the connection.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from kavka.management.http.peer import is_from_relay

if TYPE_CHECKING:
    from starlette.requests import Request

    from kavka.config.broker import BrokerConfig
    from kavka.management.http.state import AppState

_PROXY_HEADERS: Final = frozenset(("forwarded", "x-forwarded-for", "x-real-ip", "via"))


async def has_local_access(app: "AppState", request: "Request") -> bool:
    """Return whether a request may use the console without a login."""
    return app.open and await is_local_user(app.config, request)


async def is_local_user(config: "BrokerConfig", request: "Request") -> bool:
    """Return whether a request to a loopback address passes ``management.local.access``."""
    mode = config.get_str("management.local.access")
    if mode == "none" or _PROXY_HEADERS.intersection(request.headers):
        return False
    if mode == "any":
        return True
    # nginx uses HTTP/1.0 by default, which reveals it even if it runs in another container.
    if request.scope["http_version"] == "1.0":
        return False
    if any(name.startswith("x-forwarded-") for name in request.headers):
        return False
    connection = request.state.connection
    if "is_from_relay" not in connection:
        connection["is_from_relay"] = await asyncio.to_thread(is_from_relay, request.scope)
    return not connection["is_from_relay"]
