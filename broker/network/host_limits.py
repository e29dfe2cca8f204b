"""The limits of ``max.connections.per.ip.overrides``, whose hosts may be names."""

import asyncio
import socket
from collections.abc import Callable, Mapping, Sequence

from kavka.runtime import resolver
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_logged

log = get_logger("kavka.network")


class HostLimits:
    """The connection limits of single hosts. ``on_resolved`` follows each background lookup."""

    def __init__(self, on_resolved: Callable[[], None]) -> None:
        self._on_resolved = on_resolved
        self._limits: Mapping[str, int] = {}
        self._addresses: dict[str, Sequence[str]] = {}
        self._lookups: list[asyncio.Task[None]] = []

    @property
    def by_address(self) -> dict[str, int]:
        """The limits by IP address."""
        return {ip: limit for host, limit in self._limits.items() for ip in self._addresses[host]}

    def update(self, limits: Mapping[str, int], *, may_block: bool) -> None:
        """Set the limits by host, and look all names up again.

        Without ``may_block``, a name keeps its previous addresses until DNS has responded.
        """
        self.cancel_lookups()
        self._limits = limits
        self._addresses = {host: self._addresses.get(host, ()) for host in limits}
        for host in limits:
            try:
                found = socket.getaddrinfo(
                    host, None, flags=0 if may_block else socket.AI_NUMERICHOST
                )
                self._addresses[host] = [str(entry[4][0]) for entry in found]
            except OSError:
                if may_block:
                    _warn(host)
                else:
                    self._lookups.append(start_logged(self._look_up(host)))

    def cancel_lookups(self) -> None:
        """Stop waiting for DNS."""
        while self._lookups:
            self._lookups.pop().cancel()

    async def _look_up(self, host: str) -> None:
        try:
            self._addresses[host] = (await resolver.resolve(host, current=True)).addresses
        except OSError:
            self._addresses[host] = ()
            _warn(host)
        self._on_resolved()


def _warn(host: str) -> None:
    log.warning("Could not resolve a host in max.connections.per.ip.overrides host=%s", host)
