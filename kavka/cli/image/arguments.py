"""Translation of a script's arguments from the syntax of Kafka's tools to that of click.

Most of the tools use JOpt Simple: an option has one dash or two, a second value for an option is an
error, and a word that belongs to no option is ignored. The tools with subcommands use argparse4j,
which takes options before the subcommand too, and rejects stray words.
"""

from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import click

from kavka.cli.options import OwnOption
from kavka.cli.output import sanitize

_COMMON: Final = (
    click.Option(["--zookeeper"]),
    click.Option(["--help"], is_flag=True),
    click.Option(["--version"], is_flag=True),
)
_NEVER_ABBREVIATED: Final = frozenset({
    "--broker-defaults", "--client-defaults", "--ip-defaults", "--user-defaults",
    "--disallow-replication-factor-change", "--partition-size-limit-per-response",
    "--max-message-size", "--validate-regex", "--version",
})  # fmt: skip
"""Options that would make abbreviations in use ambiguous, such as --partition for --partitions."""


class Argument(NamedTuple):
    """An option with its value, if any. A word that belongs to no option has no name."""

    name: str | None
    value: str | None

    def words(self) -> list[str]:
        return [each for each in self if each is not None]


def find_subcommand(
    command: click.Command, words: Sequence[str]
) -> tuple[click.Command, list[str], list[str]]:
    """Return the subcommand that ``words`` select, the words that name it, and the other words."""
    path, others = [], list(words)
    context = click.Context(command)
    while isinstance(command, click.Group):
        names = command.list_commands(context)
        name = next((word for word in others if word in names), None)
        if name is None:
            break
        others.remove(name)
        path.append(name)
        command = command.get_command(context, name) or command
    return command, path, others


def parse(
    command: click.Command, words: Sequence[str], further: Sequence[click.Option] = ()
) -> list[Argument]:
    """Split ``words`` into options under their full names. Unknown ones are left for click.

    ``further`` are options that the script has and the command lacks. They cannot be abbreviated.
    Raises UsageError if an option that takes one value has several.
    """
    options = {
        name: each
        for each in (*_COMMON, *further, *command.params)
        if isinstance(each, click.Option) and not isinstance(each, OwnOption)
        for name in each.opts
    }
    abbreviable = options.keys() - _NEVER_ABBREVIATED - {n for each in further for n in each.opts}
    arguments = list(_split(deque(words), options, abbreviable))
    values: dict[str, str] = {}
    for name, value in arguments:
        if name is None or value is None or options[name].multiple:
            continue
        if values.setdefault(name, value) != value:
            raise click.UsageError(
                f"Found multiple arguments for option {name.lstrip('-')}, "
                "but you asked for only one"
            )
    return arguments


def _split(
    words: deque[str], options: Mapping[str, click.Option], abbreviable: Collection[str]
) -> Iterator[Argument]:
    while words:
        word = words.popleft()
        if word == "--":
            yield from (Argument(None, each) for each in (word, *words))
            return
        spelling, equals, value = word.partition("=")
        if not _is_option(word):
            yield Argument(None, word)
        elif (name := _full_name(spelling, options, abbreviable)) is None:
            yield Argument(word, None)
        elif options[name].is_flag:
            # Kafka ignores the value, so its --execute=false executes. Let click reject that.
            yield Argument(word if value.lower() in ("false", "no", "0") else name, None)
        elif equals:
            yield Argument(name, value)
        elif words and not (_value_is_optional(options[name]) and _is_option(words[0])):
            yield Argument(name, words.popleft())
        else:
            yield Argument(name, None)


def _value_is_optional(option: click.Option) -> bool:
    return isinstance(option.flag_value, str)


def _is_option(word: str) -> bool:
    return word.startswith("-") and word != "-"


def _full_name(spelling: str, names: Collection[str], abbreviable: Collection[str]) -> str | None:
    for name in (spelling, f"-{spelling}"):
        if name in names:
            return name
    matches = [each for each in abbreviable if each.startswith(spelling)]
    return matches[0] if spelling.startswith("--") and len(matches) == 1 else None


def without_stray_words(arguments: Sequence[Argument]) -> list[Argument]:
    """Remove the words that belong to no option. Unlike Kafka, warn about each."""
    kept: list[Argument] = []
    for each in arguments:
        if each.name is not None:
            kept.append(each)
        elif each.value not in ("", "--"):
            # The word is not shown, because it may be the rest of an unquoted password.
            where = f"after {kept[-1].name}" if kept else "before the options"
            click.echo(f"WARN: Ignoring an extra argument {sanitize(where)}", err=True)
    return kept
