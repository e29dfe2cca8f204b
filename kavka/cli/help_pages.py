"""The parts of ``--help`` that Kafka's scripts lack: sections, verbs, short options, examples."""

from collections.abc import Mapping
from copy import copy
from inspect import cleandoc
from typing import Final

import click

from kavka.cli.grammar import options_of
from kavka.cli.vocabulary import NAMES, VERBS

_SECTIONS: Final = {
    "Run brokers": "serve cluster instance",
    "Topics and records": "topics produce consume groups records schemas transactions configs",
    "Security": "users acls certs listeners audit encrypt",
    "Operate a cluster": "doctor reassign elect capacity sizing tasks",
    "Move and back up data": "copy backup export import",
    "Inspect and repair storage": "scrub check salvage dump-log export-truncated overrides",
}
EXAMPLES: Final = {
    "acls": ("list", "add --allow-principal User:alice --consumer -t orders -g billing"),
    "cluster": ("up --brokers 3", "info"),
    "configs": ("retention", "describe -t orders", "alter -t orders --add-config retention.ms=-1"),
    "consume": ("orders --from-beginning -n 10", "orders -g billing"),
    "copy": ("--from localhost:9092 --to ./backup",),
    "doctor": ("-b localhost:9092", "-g billing"),
    "elect": ("preferred --all-topic-partitions",),
    "export": ("orders -o orders.jsonl",),
    "groups": ("list", "describe billing", "reset-offsets billing -t orders --to-earliest"),
    "import": ("orders --input orders.jsonl",),
    "instance": ("create orders --brokers 1",),
    "produce": ("orders < lines.txt",),
    "reassign": ("list",),
    "records": ("find orders --contains refund", "offsets orders"),
    "schemas": ("list", "show orders-value"),
    "serve": ("--port 9192", "-c server.properties"),
    "topics": ("list", "create orders -p 3 -r 1", "describe orders"),
    "transactions": ("list",),
    "users": ("set admin -c server.properties", "list -b localhost:9092"),
}
"""The arguments of each command's examples."""


def write_sections(formatter: click.HelpFormatter, commands: Mapping[str, click.Command]) -> None:
    """Write the commands by task. Those without a section come last."""
    left, width = dict(commands), max(map(len, commands))
    for title, names in {**_SECTIONS, "Other commands": " ".join(commands)}.items():
        if rows := [(n.ljust(width), _summary(left.pop(n))) for n in names.split() if n in left]:
            with formatter.section(title):
                formatter.write_dl(rows)


def _summary(command: click.Command) -> str:
    return command.get_short_help_str(limit=1000)


def with_help(command: click.Command, path: str) -> click.Command:
    """Return a copy of a command whose help teaches the grammar. The scripts use the original."""
    command = copy(command)
    command.short_help = _summary(command)
    if isinstance(command, click.Group):
        command.commands = {n: with_help(c, f"{path} {n}") for n, c in command.commands.items()}
    usage = ["[VERB]"] if path in VERBS else []
    usage += [f"[{NAMES[path][2:].upper()}]"] if path in NAMES else []
    command.options_metavar = " ".join([*usage, "[OPTIONS]"])
    options = options_of(command).items()
    blocks = {
        "Verbs": [", ".join(VERBS[path])] if path in VERBS else [],
        "Examples": [f"kavka {path} {each}" for each in EXAMPLES.get(path, ())],
        "Short options": [f"{name}  {each.opts[0]}" for name, each in options if len(name) == 2],
    }
    # Click keeps the lines of a paragraph after \b.
    texts = ["\n  ".join([f"\b\n{title}:", *lines]) for title, lines in blocks.items() if lines]
    command.help = "\n\n".join([cleandoc(command.help or ""), *texts])
    return command
