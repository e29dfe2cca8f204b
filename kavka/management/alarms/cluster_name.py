"""The name by which users tell this cluster's pages and notifications from another cluster's."""

import asyncio
import socket
from typing import Final

from kavka.management.instances.errors import InstanceError
from kavka.management.instances.views import own_folder
from kavka.runtime.supervision import start_logged

_ID_CHARACTERS: Final = 8
_READ_SECONDS: Final = 1.0


async def instance_name() -> str:
    """Return the current name of this console's instance, or nothing if it has no instance."""
    folder = own_folder()
    if folder is None:
        return ""
    try:
        return (await asyncio.to_thread(folder.read)).name
    except InstanceError, OSError:
        return folder.path.name


def short_id(cluster_id: str) -> str:
    """Return the name of a cluster that is no instance."""
    return cluster_id[:_ID_CHARACTERS]


def short_host() -> str:
    """Return the name of this console's host, without its domain."""
    return socket.gethostname().partition(".")[0]


def with_host(name: str) -> str:
    """Add this console's host to a cluster's name."""
    return f"{name}@{short_host()}"


class ClusterName:
    """The name for notifications, which must not wait for an instance's stalled disk."""

    def __init__(self, cluster_id: str) -> None:
        self._cluster_id = cluster_id
        self._instance = ""
        self._reading: asyncio.Task[None] | None = None

    async def current(self) -> str:
        """Return the name, or the last known name if it cannot be read in time."""
        if self._reading is None or self._reading.done():
            self._reading = start_logged(self._read())
        await asyncio.wait((self._reading,), timeout=_READ_SECONDS)
        return with_host(self._instance or short_id(self._cluster_id))

    async def _read(self) -> None:
        self._instance = await instance_name()
