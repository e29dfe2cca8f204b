"""Options of Kafka's scripts, old and new, that the ``kavka`` commands lack.

Start-up commands pass them, so a script accepts them and warns. An option whose loss would change
the result, such as a decoder class, is not listed and remains an error.
"""

from collections.abc import Sequence
from typing import Final

import click

from kavka.cli.image.arguments import Argument
from kavka.cli.output import sanitize

_AUTHORIZER_PROPERTIES: Final = "--authorizer-properties"
_INITIAL_CONTROLLERS: Final = ("--initial-controllers", "-I")
_FORCE: Final = click.Option(["--force"], is_flag=True)
_NEW_CONSUMER: Final = click.Option(["--new-consumer"], is_flag=True)

OPTIONS: Final = {
    "cub": (click.Option(["--security_protocol", "--security-protocol", "-s"]),),
    "kafka-acls": (
        click.Option(["--authorizer"]),
        click.Option([_AUTHORIZER_PROPERTIES], multiple=True),
    ),
    "kafka-cluster": (click.Option(["--include-fenced-brokers"], is_flag=True),),
    "kafka-configs": (_FORCE,),
    "kafka-console-consumer": (_NEW_CONSUMER,),
    "kafka-consumer-groups": (_NEW_CONSUMER,),
    "kafka-storage": (
        click.Option(["--feature", "-f"], multiple=True),
        click.Option(_INITIAL_CONTROLLERS),
        click.Option(["--no-initial-controllers", "-N"], is_flag=True),
        click.Option(["--release-version", "-r"]),
    ),
    "kafka-topics": (_FORCE, click.Option(["--disable-rack-aware"], is_flag=True)),
}
"""The options of each script."""


def translate(script: str, arguments: Sequence[Argument]) -> list[Argument]:
    """Remove the script's ignored options, and turn a ZooKeeper address into ``--zookeeper``.

    Raises UsageError for a quorum of several nodes.
    """
    ignored = {name for option in OPTIONS.get(script, ()) for name in option.opts}
    kept = []
    for argument in arguments:
        name, value = argument.name, argument.value or ""
        key, _, address = value.partition("=")
        if name not in ignored:
            kept.append(argument)
        elif name in _INITIAL_CONTROLLERS and "," in value.strip(", "):
            raise click.UsageError(
                f"{name} lists several nodes, but Kavka cannot join a KRaft quorum"
            )
        elif name != _AUTHORIZER_PROPERTIES:
            _warn(str(name))
        elif key.strip() == "zookeeper.connect":
            kept.append(Argument("--zookeeper", address.strip()))
        else:
            _warn(f"{name} {key}")  # without the value, which can be a password
    return kept


def _warn(option: str) -> None:
    click.echo(f"WARN: Ignoring {sanitize(option)}, which has no effect in Kavka", err=True)
