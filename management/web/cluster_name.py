"""The name by which users tell this cluster's pages from those of another cluster."""

import asyncio
import socket
from typing import Final

from kavka.management.http.routes import Call
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.views import own_folder

_ID_CHARACTERS: Final = 8


async def instance_name() -> str:
    """Return the current name of this console's instance, or nothing if it has no instance."""
    folder = own_folder()
    if folder is None:
        return ""
    try:
        return (await asyncio.to_thread(folder.read)).name
    except (InstanceError, OSError):
        return folder.path.name


def cluster_label(call: Call) -> str:
    """Return the instance's name or the start of the cluster id, and after a login the host."""
    name = call.instance_name or call.app.cluster_id[:_ID_CHARACTERS]
    if call.optional_user is None:
        return name
    return f"{name}@{socket.gethostname().partition('.')[0]}"
