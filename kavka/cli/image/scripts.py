"""Kafka's scripts, as entries to the ``kavka`` commands.

The scripts differ from the commands where Compose files rely on it: they wait for a broker that is
still starting, accept abbreviated options and ``--zookeeper``, and exit with 1 on a usage error.
"""

import os
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from importlib import import_module
from typing import Final

import click

from kavka import __version__
from kavka.cli.main import cli, execute
from kavka.config import images, variables
from kavka.config.option import ConfigError

COMMANDS: Final = {
    "kafka-acls": "acls",
    "kafka-configs": "configs",
    "kafka-console-consumer": "consume",
    "kafka-console-producer": "produce",
    "kafka-console-share-consumer": "consume --share",
    "kafka-consumer-groups": "groups",
    "kafka-delete-records": "records delete",
    "kafka-dump-log": "dump-log",
    "kafka-get-offsets": "records offsets",
    "kafka-leader-election": "elect",
    "kafka-reassign-partitions": "reassign",
    "kafka-share-groups": "groups --share",
    "kafka-topics": "topics",
    "kafka-transactions": "transactions",
}
"""The ``kavka`` command for each script."""

OWN_COMMANDS: Final = {
    "cub": "cluster_tools.utility_belt",
    "kafka-broker-api-versions": "cluster_tools.api_versions",
    "kafka-cluster": "cluster_tools.cluster",
    "kafka-metadata-quorum": "cluster_tools.metadata_quorum",
    "kafka-server-start": "server_tools.server_start",
    "kafka-storage": "server_tools.storage",
    "ub": "cluster_tools.utility_belt",
    "zookeeper-server-start": "server_tools.zookeeper_start",
}
"""The scripts that only the image has, each with its command in this package."""

_SERVER_OPTIONS: Final = ("--bootstrap-server", "--broker-list")
_WAIT_SECONDS: Final = 60.0  # Java's default.api.timeout.ms
_POLL_SECONDS: Final = 0.25


def run(script: str, arguments: Sequence[str]) -> int:
    """Run one of Kafka's scripts, and return its exit code."""
    if list(arguments) == ["--version"]:
        click.echo(f"{__version__} (Kavka)")
        return 0
    words: list[str] = []
    if script in COMMANDS:
        root: click.Command = cli
        words = COMMANDS[script].split()
    else:
        module, _, name = OWN_COMMANDS[script].partition(".")
        root = getattr(import_module(f"kavka.cli.image.{module}"), name)
    words = _in_click_order(root, [*words, *arguments])
    try:
        if script == "kafka-configs" and _adds_user_to_zookeeper(words):
            from kavka.cli.image.server_tools import add_user

            root, words = add_user, words[1:]
        else:
            words = _without_zookeeper(words)
        if servers := _value_of(words, _SERVER_OPTIONS):
            wait_for_port(servers, _WAIT_SECONDS)
    except ConfigError as error:
        print(f"{script}: {error.message}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    code = execute(words) if root is cli else execute(words, command=root, program=script)
    return 1 if code == 2 or not arguments else code


def wait_for_port(servers: str, seconds: float) -> None:
    """Wait until one of ``servers`` accepts connections, or the time is up. Raises ConfigError."""
    from kavka.client.settings import parse_servers

    addresses = parse_servers(servers)
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for address in addresses:
            try:
                socket.create_connection(address, timeout=5).close()
            except OSError:
                continue
            return
        time.sleep(_POLL_SECONDS)  # nothing announces that a port has opened


def _in_click_order(command: click.Command, words: list[str]) -> list[str]:
    """Move subcommands to the front, and spell out abbreviated options.

    Kafka's scripts take the connection options before the subcommand, and any unique prefix of an
    option.
    """
    path = []
    context = click.Context(command)
    while isinstance(command, click.Group):
        names = command.list_commands(context)
        name = next((word for word in words if word in names), None)
        if name is None:
            break
        words.remove(name)
        path.append(name)
        command = command.get_command(context, name) or command
    options = {"--zookeeper", *(name for each in command.params for name in each.opts)}

    def spelled_out(word: str) -> str:
        name, equals, value = word.partition("=")
        matches = [each for each in options if each.startswith(name)]
        return matches[0] + equals + value if name.startswith("--") and len(matches) == 1 else word

    return [*path, *map(spelled_out, words)]


def _value_of(words: Sequence[str], options: Sequence[str]) -> str | None:
    for word, following in zip(words, [*words[1:], None], strict=False):
        name, equals, value = word.partition("=")
        if name in options:
            return value if equals else following
    return None


def _adds_user_to_zookeeper(words: Sequence[str]) -> bool:
    """Return whether the options of kafka-configs create a user, as entrypoints do at startup."""
    connect = _value_of(words, ["--zookeeper"])
    return (
        connect is not None
        and not images.is_embedded_zookeeper(connect)
        and (_value_of(words, ["--add-config"]) or "").startswith("SCRAM-")
    )


def _without_zookeeper(words: list[str]) -> list[str]:
    """Replace ``--zookeeper``, which the scripts took before Kafka 3.0, by a broker's address."""
    connect = _value_of(words, ["--zookeeper"])
    if connect is None:
        return words
    index = next(i for i, word in enumerate(words) if word.partition("=")[0] == "--zookeeper")
    end = index + (1 if "=" in words[index] else 2)
    return [*words[:index], "--bootstrap-server", broker_of(connect, _WAIT_SECONDS), *words[end:]]


def broker_of(connect: str, seconds: float) -> str:
    """Return a broker of the cluster in the ZooKeeper at ``connect``. Raises ConfigError."""
    if images.is_embedded_zookeeper(connect):
        return _local_broker(seconds)
    import asyncio

    async def find() -> str:
        async with asyncio.timeout(seconds):
            return await _registered_broker(connect)

    try:
        return asyncio.run(find())
    except TimeoutError:
        raise ConfigError("", f"No broker has registered in ZooKeeper at {connect}") from None


def _local_broker(seconds: float) -> str:
    """Wait until the broker in this container is ready, and return its address."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(OSError), open(os.environ.get(variables.READY_FILE, "")) as file:
            if address := file.read():
                return address
        time.sleep(_POLL_SECONDS)  # the broker is still starting
    raise ConfigError("", "The broker in this container is not ready")


async def _registered_broker(connect: str) -> str:
    """Wait until a broker has registered in ZooKeeper, and return its address."""
    import asyncio

    from kavka.broker.cluster import zookeeper
    from kavka.config import load
    from kavka.replication import znodes
    from kavka.replication.store.base import StoreError

    config = load.load(None, {}, [f"zookeeper.connect={connect}"])
    while True:
        with suppress(StoreError):  # ZooKeeper or the broker is still starting
            async with AsyncExitStack() as cleanup:
                store = await zookeeper.open_store(config)
                cleanup.push_async_callback(store.close)
                for name in await store.children(znodes.BROKER_IDS):
                    path = f"{znodes.BROKER_IDS}/{name}"
                    data, _ = await store.get(path)
                    endpoints = znodes.decode_registration(path, data).endpoints
                    usable = [each for each in endpoints if each.protocol == "PLAINTEXT"]
                    return ",".join(map(str, usable or endpoints))
        await asyncio.sleep(_POLL_SECONDS)
