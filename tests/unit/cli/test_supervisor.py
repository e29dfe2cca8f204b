"""The supervisor of ``brokers.per.machine``, with shell scripts in place of brokers."""

import asyncio
import errno

from kavka.cli.machine import supervisor
from kavka.config.broker import BrokerConfig
from kavka.runtime import platform


def test_a_failed_relaunch_is_retried_while_the_other_brokers_run(monkeypatch):
    config = BrokerConfig({"management.listener": ""})
    running = supervisor._Supervisor({1: config, 101: config}, {})
    create_process = asyncio.create_subprocess_exec
    launches = []

    async def launch(*command, **options):
        node = int(command[-1])
        launches.append(node)
        script = "read settings; echo ready; cat > /dev/null"
        match node, launches.count(node):
            case 101, 1:
                script = "read settings; echo ready; exit 1"
            case 101, 2:
                raise OSError(errno.ENOMEM, "Cannot allocate memory")
            case 101, 3:
                running._on_signal()
        return await create_process("sh", "-c", script, **options)

    monkeypatch.setattr(asyncio, "create_subprocess_exec", launch)
    monkeypatch.setattr(platform.signals, "STOP_SIGNALS", ())
    monkeypatch.setattr(supervisor, "_BACKOFF", 0.01)
    assert asyncio.run(running.run()) == 0
    assert launches == [1, 101, 101, 101]
