"""The parts of ``--help`` that Kafka's scripts lack: sections, verbs, short options, examples."""

import re
from collections.abc import Mapping
from copy import copy
from inspect import cleandoc
from typing import Final, NamedTuple

import click

from kavka.cli.syntax.grammar import options_of
from kavka.cli.syntax.vocabulary import NAMES, VERBS

SECTIONS: Final = {
    "Run brokers": "serve cluster instance sweep",
    "Topics and records": "topics produce consume groups records schemas transactions configs",
    "Security": "users acls tokens certs listeners audit encrypt",
    "Operate a cluster": "doctor reassign elect capacity sizing tasks",
    "Move and back up data": "copy backup export import",
    "Inspect and repair storage": "scrub check salvage dump-log export-truncated overrides",
}


class Example(NamedTuple):
    """A command line without the program, what it does, and other words for that."""

    line: str
    task: str
    keywords: str


def examples_of(command: click.Command, path: str) -> list[Example]:
    """Return the examples after the form feed in a command's docstring, which click never shows.

    The command's keywords come first. Each further line is ``ARGUMENTS  # Task; keywords``.
    """
    shared, _, lines = (command.help or "").partition("\f")[2].partition("\n")
    found = re.findall(r"(.*)# ([^;\n]*)(.*)", lines)
    return [Example(f"{path} {a.strip()}".strip(), task, f"{k} {shared}") for a, task, k in found]


def write_sections(formatter: click.HelpFormatter, commands: Mapping[str, click.Command]) -> None:
    """Write the commands by task. Those without a section come last."""
    left, width = dict(commands), max(map(len, commands))
    for title, names in {**SECTIONS, "Other commands": " ".join(commands)}.items():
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
        "Examples": [f"kavka {each.line}  # {each.task}" for each in examples_of(command, path)],
        "Short options": [f"{name}  {each.opts[0]}" for name, each in options if len(name) == 2],
    }
    # Click keeps the lines of a paragraph after \b.
    texts = ["\n  ".join([f"\b\n{title}:", *lines]) for title, lines in blocks.items() if lines]
    command.help = "\n\n".join([cleandoc((command.help or "").partition("\f")[0]).strip(), *texts])
    return command
