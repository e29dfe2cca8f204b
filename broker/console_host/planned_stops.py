"""The record of a broker's last planned stop, by which the consoles tell a restart from a crash.

``kavka/management/alarms/grace.py`` reads it. A broker without a record is reported at once.
"""

import asyncio
import json
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kavka.broker.console_host import data
from kavka.protocol.errors import KafkaError
from kavka.replication.store.base import ANY_VERSION

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_KIND: Final = "planned-stops"
_STOP_SECONDS: Final = 1.0  # the longest delay of a shutdown
_RETRY_SECONDS: Final = 5.0


async def record_stop(broker: "Broker") -> None:
    """Record that the broker is about to stop on request, if ZooKeeper responds quickly."""
    if broker.rollback is not None and broker.rollback.problem:
        return  # this ZooKeeper has lost data, and must stay as it is for the recovery
    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(_STOP_SECONDS):
            await _write(broker, {"stopped_ms": broker.clock.wall_ms()})


async def record_start(broker: "Broker") -> None:
    """Record that the broker is back from a planned stop, so that a crash gets no grace."""
    started_ms = broker.clock.wall_ms()
    while True:
        with suppress(KafkaError):
            for entry in await data.read(broker.store, _KIND, [str(broker.node_id)]):
                stop = json.loads(entry.data)
                if "started_ms" not in stop:
                    await _write(broker, {**stop, "started_ms": started_ms})
            return
        await asyncio.sleep(_RETRY_SECONDS)


async def _write(broker: "Broker", stop: dict[str, int]) -> None:
    encoded = json.dumps(stop).encode()
    await data.write(broker.store, _KIND, str(broker.node_id), encoded, ANY_VERSION)
