"""Runs command_lines.txt with Kafka's tools or with the image's scripts, each on a new broker."""

import contextlib
import io
import json
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Consumer

from kavka.cli.connection import ConnectionOptions
from kavka.cli.image import scripts
from kavka.cli.main import execute
from kavka.client.admin.groups import lag, list_groups
from tests.java import run_tool
from tests.support.broker_process import running_broker, wait_for

LINES = [
    line
    for line in Path(__file__).with_suffix(".txt").read_text().splitlines()
    if line and not line.startswith("#")
]


def _partition(topic: str, **fields: object) -> str:
    return json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, **fields}]})


_FILES = {
    "words.txt": "one\ntwo\nthree\nfour\nfive\n",
    "keyed.txt": "a:1\nb:2\nc:3\nd:4\n",
    "client.properties": "client.id=tool\n",
    "servers.properties": "bootstrap.servers=$A\n",
    "topic.properties": "max.message.bytes=2000000\n",
    "offsets.csv": "plain,0,4\n",
    "topics.json": '{"version": 1, "topics": [{"topic": "plain"}]}',
    "delete.json": _partition("plain", offset=2),
    "beyond.json": _partition("plain", offset=99),
    "compacted.json": _partition("compacted", offset=1),
    "plan.json": _partition("plain", replicas=[1]),
    "elsewhere.json": _partition("plain", replicas=[7]),
    "invalid.json": _partition("plain ", replicas=[1]),
}
_SETTINGS = {
    "broker.id": "1",
    "cluster.id": "compared",
    "num.partitions": "1",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "group.initial.rebalance.delay.ms": "0",
    "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
}
_STATE_COMMANDS = (
    "records offsets --exclude-internal-topics --time earliest",
    "records offsets --exclude-internal-topics --time latest",
    "acls --list",
    *(
        f"configs --describe --entity-type {kind}"
        for kind in (
            "topics",
            "brokers",
            "groups",
            "users",
            "clients",
            "users --entity-type clients",
        )
    ),
)
_RANDOM = re.compile(r"(?<=TopicId: )\S+|(?<=rdkafka-)[\w-]+|(?<=127\.0\.0\.1)(:| +)\d{4,5}")

Runner = Callable[[str, list[str], str], tuple[int, str, str]]


class Outcome(NamedTuple):
    code: int
    out: str
    err: str
    effect: list[str]  # the facts about the cluster that the command added or removed


def run_java(script: str, arguments: list[str], stdin: str) -> tuple[int, str, str]:
    if script != "kafka-run-class":
        arguments = [scripts.CLASSES[script][0], *arguments]
    # This tool exits the JVM on a usage error.
    done = run_tool("4.3", *arguments, stdin=stdin, check=False, alone=script == "kafka-cluster")
    return done.returncode, done.stdout, done.stderr


def run_script(script: str, arguments: list[str], stdin: str) -> tuple[int, str, str]:
    if "console" not in script:
        return _captured(scripts.run, script, arguments)
    line = [sys.executable, "-m", "kavka.cli.image", script, *arguments]
    done = subprocess.run(line, input=stdin, capture_output=True, text=True, timeout=120)
    return done.returncode, done.stdout, done.stderr


def _captured(function: Callable[..., int], *arguments: object) -> tuple[int, str, str]:
    out, err = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        return function(*arguments), out.getvalue(), err.getvalue()


def _state(address: str) -> set[str]:
    """Return the cluster's partitions, offsets, settings, ACLs and groups, as lines of text."""

    async def committed(cluster):
        lags = await lag(cluster, [each.name for each in await list_groups(cluster)])
        return {
            f"{name} {each.topic} {each.partition} {each.offset}"
            for name, group in lags.items()
            for each in group.partitions
        }

    facts = ConnectionOptions(address, None, {}).run(committed)
    for command in _STATE_COMMANDS:
        code, out, err = _captured(execute, [*command.split(), "--bootstrap-server", address])
        assert code == 0, err
        heading = ""
        for line in filter(None, out.splitlines()):
            if line.endswith(":"):
                heading = line
            else:
                facts.add(f"{command}: {heading} {line}")
    return facts


@contextlib.contextmanager
def _live_group(address: str) -> Iterator[None]:
    _captured(execute, ["topics", "--create", "--topic=events", "--bootstrap-server", address])
    settings = {"bootstrap.servers": address, "group.id": "live", "max.poll.interval.ms": 7200000}
    with contextlib.closing(Consumer(settings)) as consumer:
        consumer.subscribe(["events"])
        wait_for("the assignment", lambda: consumer.poll(0.1) or consumer.assignment())
        yield


def outcomes(run: Runner, directory: Path) -> Iterator[Outcome]:
    """Run all command lines, and yield the outcome of each."""
    directory.mkdir(exist_ok=True)
    with (
        running_broker(directory / "open", _SETTINGS | {"super.users": "User:ANONYMOUS"}) as broker,
        running_broker(directory / "closed", _SETTINGS) as closed,
        _live_group(address := f"127.0.0.1:{broker.port}"),
    ):
        for name, text in _FILES.items():
            (directory / name).write_text(text.replace("$A", address))
        before = _state(address)
        for line in LINES:
            text = line.replace("$B", "--bootstrap-server $A").replace("$A", address)
            text = text.replace("$D", f"--bootstrap-server 127.0.0.1:{closed.port}")
            script, *words = shlex.split(text, comments=True)
            words, stdin = (words[:-2], _FILES[words[-1]]) if "<" in words else (words, "")
            arguments = [str(directory / word) if word in _FILES else word for word in words]
            code, out, err = run(f"kafka-{script}", arguments, stdin)
            after = _state(address)
            out = _RANDOM.sub("*", out.replace(str(directory), ""))
            yield Outcome(code, out, err, sorted(before ^ after))
            before = after
