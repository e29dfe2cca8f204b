"""The two ways in which a sweep of the pytest plugin finds brokers that no fixture returns.

A broker in the test's process announces itself to the :class:`Observer`, so that the sweep can
disturb it. A broker in any process notes in a folder that clients use it, so that the sweep knows
which ones it has missed. Outside a sweep, neither has any effect.
"""

import os
import re
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection, Service
    from kavka.broker.network.writer import EncodedResponse
    from kavka.broker.requests.request import Pending
    from kavka.broker.world import World

TRAFFIC_FOLDER: Final = "KAVKA_SWEEP_TRAFFIC"
"""The variable that passes :attr:`Observer.traffic_folder` on to child processes."""

_TRAFFIC_APIS: Final = (0, 1, 8, 11, 78)  # Produce, Fetch, OffsetCommit, JoinGroup, ShareFetch
_CLIENT_ID_START: Final = 10
_FOLLOWER: Final = re.compile(rb"broker-\d+-fetcher-")


class Observer:
    """The listener to each ``EmbeddedBroker``, ``Kavka`` and ``KavkaCluster``."""

    traffic_folder = os.environ.get(TRAFFIC_FOLDER, "")
    """The folder in which a broker with clients creates a file that is named after its port."""

    def world_for(self, broker: object, world: "World") -> "World":
        """Return the environment in which an ``EmbeddedBroker`` is to start."""
        return world

    def ready(self, broker: object) -> None:
        """Note that a broker has started, or has been reset."""

    def ending(self, broker: object) -> None:
        """Note that a broker is about to be stopped or reset. It may not be running."""


current = Observer()


def noting_traffic(
    wrap: "Callable[[Service], Service]", port: int
) -> "Callable[[Service], Service]":
    """Extend the wrapper of a broker's services, if a sweep wants to know of its clients."""
    if not current.traffic_folder:
        return wrap
    path = os.path.join(current.traffic_folder, str(port))
    return lambda service: _NotingService(wrap(service), path)


class _NotingService:
    """A ``Service`` that creates a file whenever a client writes, reads or joins a group."""

    def __init__(self, service: "Service", path: str) -> None:
        self._service = service
        self._path = path

    def serve(self, connection: "Connection", frame: memoryview) -> "EncodedResponse | Pending":
        is_traffic = int.from_bytes(frame[:2], "big") in _TRAFFIC_APIS
        if is_traffic and not _FOLLOWER.match(frame, _CLIENT_ID_START):
            with suppress(OSError):  # the broker has outlived the sweep
                os.close(os.open(self._path, os.O_CREAT | os.O_WRONLY, 0o600))
        return self._service.serve(connection, frame)

    def encode(self, pending: "Pending") -> "EncodedResponse":
        return self._service.encode(pending)
