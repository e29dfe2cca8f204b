"""The console's application while its broker is still starting.

Health probes get a response at once, so that an orchestrator does not kill a slow start. Other
requests wait for the broker, because scripts send them as soon as the port is open.
"""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from starlette.responses import JSONResponse

from kavka.config.limits import CONSOLE_CONNECTIONS_MAX
from kavka.management.http.guards import SecurityMiddleware, allowed_hosts
from kavka.management.problems import Problem, problem_response
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

    from kavka.config.broker import BrokerConfig

_WAITING_MAX: Final = CONSOLE_CONNECTIONS_MAX // 2  # leaves connections for the probes
_NOTICE_SECONDS: Final = 0.25  # a client may see the "is ready" line before this process is told


class StartupGate:
    """An ASGI application that stands in for the console until :meth:`open` is called."""

    def __init__(self, config: "BrokerConfig") -> None:
        self.broker_started = asyncio.Event()
        self._prefix = config.get_str("management.path.prefix").rstrip("/")
        # Only a running broker can check a login.
        self._serves_probes = config.get_bool("management.probes.open")
        hosts = allowed_hosts(config)
        self._alive = SecurityMiddleware(JSONResponse({"status": "ok"}), hosts)
        starting = Problem(503, "NOT_READY", tr("The broker is starting"))
        self._not_ready = SecurityMiddleware(problem_response(starting), hosts)
        self._console: asyncio.Future[ASGIApp] = asyncio.get_running_loop().create_future()
        self._waiting = 0

    def open(self, console: "ASGIApp") -> None:
        """Pass the waiting requests, and all later ones, to ``console``."""
        self._console.set_result(console)

    async def __call__(self, scope: "Scope", receive: "Receive", send: "Send") -> None:
        application = await self._application_for(scope["path"])
        await application(scope, receive, send)

    async def _application_for(self, path: str) -> "ASGIApp":
        if self._console.done():
            return self._console.result()
        if self._is_probe(path, "/livez"):
            return self._alive
        if self._is_probe(path, "/readyz") or self._is_probe(path, "/readyz/in-sync"):
            with suppress(TimeoutError):
                async with asyncio.timeout(_NOTICE_SECONDS):
                    await self.broker_started.wait()
            if not self.broker_started.is_set():
                return self._not_ready
        if self._waiting >= _WAITING_MAX and not self.broker_started.is_set():
            return self._not_ready
        self._waiting += 1
        return await asyncio.shield(self._console)

    def _is_probe(self, path: str, route: str) -> bool:
        return self._serves_probes and path in (route, self._prefix + route)
