"""The check of each ZooKeeper server, for the health report.

A session shows only that one server works. An ensemble that has lost a server serves as before,
and fails completely with the next one.
"""

import asyncio
from contextlib import closing
from ssl import SSLContext
from typing import Final

from kazoo.hosts import collect_hosts

from kavka.replication.store.zookeeper_client import ZooKeeperSettings
from kavka.runtime import resolver
from kavka.runtime.addresses import format_address
from kavka.runtime.supervision import start_logged

_TIMEOUT_SECONDS: Final = 3.0
_RECHECK_SECONDS: Final = 0.25  # the wait for a server that was down at the last check
_CACHE_SECONDS: Final = 5.0  # a server logs every check
_NOT_SERVING: Final = b"not currently serving"


class EnsembleCheck:
    """The checker of the servers in ``zookeeper.connect``. It connects only when it is asked."""

    def __init__(self, settings: ZooKeeperSettings) -> None:
        self._servers: list[tuple[str, int]]
        self._servers, _ = collect_hosts(settings.servers)  # type: ignore[no-untyped-call]
        self._tls = settings.tls
        self._down: list[str] = []
        self._checking: asyncio.Task[None] | None = None
        self._next_check = 0.0

    async def servers_down(self) -> list[str]:
        """Return the addresses of the servers that do not respond or are not in a quorum."""
        if len(self._servers) < 2:  # the session tells the same
            return []
        if self._checking is None or self._checking.done():
            if asyncio.get_running_loop().time() < self._next_check:
                return self._down
            self._checking = start_logged(self._check())
        await asyncio.wait([self._checking], timeout=_RECHECK_SECONDS if self._down else None)
        return self._down

    async def _check(self) -> None:
        context = None if self._tls is None else await asyncio.to_thread(self._tls)
        serving = await asyncio.gather(*(_serves(*each, context) for each in self._servers))
        self._down = [
            format_address(host, port)
            for (host, port), serves in zip(self._servers, serving, strict=True)
            if not serves
        ]
        self._next_check = asyncio.get_running_loop().time() + _CACHE_SECONDS


async def _serves(host: str, port: int, context: SSLContext | None) -> bool:
    """Send ``srvr``, the only command that ZooKeeper allows by default.

    A server that forbids the command says so, which shows that it is running.
    """
    try:
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            reader, writer = await resolver.open_connection(host, port, ssl=context)
            with closing(writer):
                writer.write(b"srvr")
                response = await reader.read(1024)
    except OSError:
        return False
    return bool(response) and _NOT_SERVING not in response
