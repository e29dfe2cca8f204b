"""The commands of ``kavka``, and what their options mean."""

from collections.abc import Sequence
from importlib import import_module
from typing import Final

import click

from kavka import __version__
from kavka.cli import serving

_CONTEXT = {"help_option_names": ["-h", "--help"], "max_content_width": 100}
_ELSEWHERE: Final = {
    "acls": "acls",
    "audit": "audit",
    "capacity": "capacity",
    "certs": "certs",
    "check": "inspection",
    "cluster": "cluster",
    "configs": "configs",
    "consume": "consume",
    "doctor": "doctor",
    "dump-log": "inspection",
    "elect": "elect",
    "encrypt": "encrypt",
    "export": "export",
    "groups": "groups",
    "instance": "instance",
    "listeners": "listeners",
    "produce": "produce",
    "reassign": "reassign",
    "records": "records",
    "sizing": "sizing",
    "tasks": "tasks",
    "topics": "topics",
    "transactions": "transactions",
    "users": "users",
}
"""Commands that a starting broker does without, and the modules here that have them."""


class _Commands(click.Group):
    """The commands of this module, and those elsewhere, which are imported when asked for."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted([*super().list_commands(ctx), *_ELSEWHERE])

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in _ELSEWHERE:
            return super().get_command(ctx, cmd_name)
        module = import_module(f"kavka.cli.{_ELSEWHERE[cmd_name]}")
        command: click.Command = getattr(module, cmd_name.replace("-", "_"))
        return command


@click.group(cls=_Commands, context_settings=_CONTEXT)
@click.version_option(__version__, message="%(prog)s %(version)s")
def cli() -> None:
    """A Kafka-compatible broker."""


@cli.command()
@click.option(
    "--config",
    "path",
    metavar="FILE",
    help="A server.properties with Kafka's own key names.",
)
@click.option(
    "--set",
    "assignments",
    metavar="KEY=VALUE",
    multiple=True,
    help="One setting, over those of the file and the environment; may be repeated.",
)
@click.option(
    "--ephemeral",
    is_flag=True,
    help="For tests: keep all in memory, print the address as JSON, and end with the parent.",
)
@click.option(
    "--security",
    type=click.Choice(serving.SECURITY),
    help="With --ephemeral: have clients encrypt and log in; the JSON says how.",
)
@click.option(
    "--also-at",
    metavar="HOST",
    help="With --ephemeral: what clients in containers call this machine; the JSON has the port.",
)
def serve(
    path: str | None,
    assignments: tuple[str, ...],
    ephemeral: bool,
    security: str | None,
    also_at: str | None,
) -> int:
    """Run a broker until it is told to stop.

    Without any setting it listens on 127.0.0.1:9092 and keeps its data in ./kavka-data. Settings
    may also come from environment variables: KAVKA_CFG_LOG_DIRS for log.dirs. All of them are
    listed by: kavka configs
    """
    for assignment in assignments:
        if "=" not in assignment:
            raise click.UsageError(f"--set {assignment} must have the form KEY=VALUE")
    if security is not None and not ephemeral:
        raise click.UsageError("--security goes with --ephemeral; otherwise set listeners")
    if also_at is not None and not ephemeral:
        raise click.UsageError("--also-at goes with --ephemeral; otherwise set listeners")
    return serving.serve(serving.Asked(path, assignments, ephemeral, security, also_at))


def run(arguments: Sequence[str], program: str) -> tuple[int, str]:
    """Run one command line: the exit code, and what is wrong if it was not understood.

    Raises what commands raise.
    """
    try:
        result = cli.main(list(arguments) or ["--help"], prog_name=program, standalone_mode=False)
    except click.UsageError as error:
        where = error.ctx.command_path if error.ctx is not None else program
        return error.exit_code, f"{error.format_message().rstrip('.')} (see {where} --help)"
    except click.ClickException as error:
        return error.exit_code, error.format_message()
    except click.Abort:  # interrupted before the broker had its own handling of signals
        return 130, ""
    return result if isinstance(result, int) else 0, ""
