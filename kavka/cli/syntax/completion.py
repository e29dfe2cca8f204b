"""Shell completion of verbs, topics and groups. Click completes the commands and the options."""

import os
import re
import subprocess
import sys
from collections.abc import Sequence
from copy import copy
from functools import partial
from typing import Final

import click

from kavka.cli.cluster_context import selected_context
from kavka.cli.syntax.grammar import options_of, path_of, translate
from kavka.cli.syntax.vocabulary import NAMES, VERBS

_TIMEOUT_SECONDS: Final = 2.0
_LISTS: Final = {"--topic": "topics", "--group": "groups"}
# Any client can name a group, and bash inserts a completion without quoting it.
_SAFE_NAME: Final = re.compile(r"\w[\w.@/+-]*")


def translate_unfinished(context: click.Context, words: Sequence[str]) -> list[str]:
    """Translate the words before the cursor, which bash has also split at ``:`` and ``=``."""
    joined = re.sub("\0([:=])\0", r"\1", "\0".join(words)).split("\0") if words else []
    try:
        return translate(context, joined)
    except click.UsageError:
        return joined


def with_completion(command: click.Command) -> click.Command:
    """Return a copy of a command whose parameters complete verbs and names."""
    command = copy(command)
    if isinstance(command, click.Group):
        command.commands = {name: with_completion(c) for name, c in command.commands.items()}
        return command
    options = options_of(command)
    command.params = [each for each in command.params if each.opts[0] not in _LISTS]
    for name in _LISTS.keys() & options:
        spellings = [each for each in options if options[each] is options[name]]
        complete = partial(_names, name)
        command.params.append(
            click.Option(spellings, help=options[name].help, shell_complete=complete)
        )
    if command.name in VERBS:
        command.params = [each for each in command.params if isinstance(each, click.Option)]
    if not any(each.nargs < 0 for each in command.params):
        command.params.append(click.Argument(["words"], nargs=-1, shell_complete=_verbs_or_names))
    return command


def _verbs_or_names(context: click.Context, parameter: click.Parameter, start: str) -> list[str]:
    path, options = path_of(context), options_of(context.command)
    verbs = VERBS.get(path, {})
    actions = (options[flag.partition("=")[0]].name or "" for flag in verbs.values())
    if verbs and not any(context.params.get(each) for each in actions):
        return [verb for verb in verbs if verb.startswith(start)]
    return _names(NAMES[path], context, parameter, start) if NAMES.get(path) in _LISTS else []


def _names(option: str, context: click.Context, _: click.Parameter, start: str) -> list[str]:
    """List names in a child process, which can be killed even in a stuck DNS query or file read."""
    line = [sys.executable, "-P", "-m", "kavka", _LISTS[option], "--list"]
    for name, each in options_of(context.command).items():
        value = context.params.get(each.name or "")
        if value and name in ("--bootstrap-server", "--command-config"):
            line += [name, os.path.expanduser(value)]  # noqa: PTH111 (never raises)
    with context.scope(cleanup=False):
        selected = selected_context()
    if selected and not (context.params.get("servers") or context.params.get("file")):
        line += ["--context", os.path.expanduser(selected.name)]  # noqa: PTH111
    environment = {**os.environ, "_KAVKA_COMPLETE": ""}
    try:
        done = subprocess.run(
            line, input=b"", capture_output=True, env=environment, timeout=_TIMEOUT_SECONDS
        )
    except OSError, subprocess.TimeoutExpired:
        return []
    names = done.stdout.decode(errors="replace").splitlines()
    return [name for name in names if name.startswith(start) and _SAFE_NAME.fullmatch(name)]
