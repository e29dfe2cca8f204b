"""The process of one broker under ``machine/supervisor.py``, which describes their protocol.

Its only argument is the broker's id, which also tells the processes apart in ``ps``.

This module must not move: after an upgrade, an earlier release's supervisor may start it by name.
"""

import asyncio
import gc
import json
import os
import socket
import sys
from contextlib import suppress

from kavka.broker import server
from kavka.cli.machine import serving
from kavka.cli.machine.supervisor import HEARTBEAT_SECONDS
from kavka.config.broker import BrokerConfig
from kavka.config.images import InitialTopic


def main() -> int:
    gc.disable()  # the broker re-enables collection
    if not (line := sys.stdin.buffer.readline()):
        return 1  # the supervisor has died
    params = json.loads(line)
    config = BrokerConfig(params["static"])
    config.image_defaults = frozenset(params["image_defaults"])
    all_ready = asyncio.Event()

    def watch(stop: asyncio.Event) -> None:
        def read() -> None:
            if os.read(0, 1):
                all_ready.set()
            else:
                asyncio.get_running_loop().remove_reader(0)
                stop.set()

        asyncio.get_running_loop().add_reader(0, read)

    async def while_serving(running: server.Server) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(_send_heartbeats())
            await all_ready.wait()
            topics = [InitialTopic(*each) for each in params.get("topics", ())]
            await serving.run(running, topics, params.get("ready_file"), params.get("adopted"))

    console = [socket.socket(fileno=each) for each in params["console"]]
    return server.run(config, while_serving, server.Supervised(sys.argv[1], console, watch))


async def _send_heartbeats() -> None:
    os.set_blocking(1, False)  # a supervisor that hangs must not block the broker
    while True:
        await asyncio.sleep(HEARTBEAT_SECONDS)
        with suppress(OSError):
            os.write(1, b"\n")


if __name__ == "__main__":
    sys.exit(main())
