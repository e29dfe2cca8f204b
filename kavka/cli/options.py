"""Options, argument parsers and usage checks that several commands share."""

import functools
from collections.abc import Callable, Mapping
from os import PathLike
from typing import Any, Final, NamedTuple

import click

from kavka.cli.script_mode import is_script
from kavka.config.option import ConfigError
from kavka.config.text_files import TextError, read_secret

JSON: Final = click.option("--json", "as_json", is_flag=True, help="Print the output as JSON.")


def grouped_options(
    **groups: type[NamedTuple],
) -> Callable[[Callable[..., int]], Callable[..., int]]:
    """Decorate a command so that it receives related options as one argument.

    Each keyword names an argument of the command. Its value is a named tuple class whose fields
    have the names of the options. Place this decorator directly above the function.
    """

    def decorate(command: Callable[..., int]) -> Callable[..., int]:
        @functools.wraps(command)
        def wrapper(**options: Any) -> int:
            for name, group in groups.items():
                options[name] = group._make(options.pop(field) for field in group._fields)
            return command(**options)

        return wrapper

    return decorate


def select_action(actions: dict[str, bool], message: str) -> str:
    """Return the name of the selected action. Raises UsageError unless exactly one is selected."""
    chosen = [name for name, selected in actions.items() if selected]
    if len(chosen) != 1:
        raise click.UsageError(message)
    return chosen[0]


class OwnOption(click.Option):
    """An option of a ``kavka`` command that the Kafka script of the same command lacks."""

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        return None if is_script() else super().get_help_record(ctx)


def reject_options(action: str, others: Mapping[str, object]) -> None:
    """Raise UsageError if the user set any of ``others``, the options that ``action`` forbids."""
    for name, value in others.items():
        if value is not None and value is not False and value != ():
            raise click.UsageError(f'Option "--{name}" can\'t be used with option "--{action}"')


def parse_pairs(texts: tuple[str, ...], option: str) -> dict[str, str]:
    """Parse the ``NAME=VALUE`` arguments of a repeated option."""
    pairs = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not equals or not name.strip():
            raise click.UsageError(f"--{option} {text} must have the form NAME=VALUE")
        pairs[name.strip()] = value
    return pairs


def read_password(path: str | PathLike[str]) -> str:
    """Return the first line of a file, or of standard input for ``-``. Raises ConfigError."""
    try:
        return read_secret(path)
    except TextError as error:
        where = "standard input" if path == "-" else path
        raise ConfigError("", f"Cannot read the password from {where}: {error}") from None
