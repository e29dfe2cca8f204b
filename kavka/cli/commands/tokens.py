"""The ``kavka tokens`` commands: create, list and revoke the console's API tokens."""

import sys

import click

from kavka.cli.options import JSON, read_password
from kavka.cli.output import format_time, print_json, print_table
from kavka.cli.rest.console_client import ConsoleClient, console_options
lazy from kavka.management.api.tokens import Tokens, TokenSecret


@click.group()
def tokens() -> None:
    """Manage API tokens for the console and its metrics.

    A token has its user's permissions. These are not Kafka's delegation tokens.
    """


@tokens.command()
@click.argument("label", default="")
@click.option("--days", type=int, default=90, show_default=True, help="Lifetime of the token.")
@click.option(
    "--user",
    metavar="NAME",
    help="Log in as this user, whose token it will be. Defaults to the client file's user.",
)
@click.option(
    "--password-file",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False, allow_dash=True),
    help="File whose first line is the password of --user. By default the command prompts for it, "
    "or reads it from a pipe.",
)
@console_options
def create(
    console: ConsoleClient, label: str, days: int, user: str | None, password_file: str | None
) -> int:
    """Create a token and print it.

    It cannot be shown again. The command needs a password, and sends that only over https.
    \f
    prometheus --user prometheus > token.txt  # Get an API token; key bearer scrape
    """
    if user is not None:
        console.use_login(user, _password(user, password_file))
    elif password_file is not None:
        raise click.UsageError("--password-file requires --user")
    click.echo(console.send("POST", "/tokens", TokenSecret, {"label": label, "days": days}).token)
    return 0


def _password(user: str, file: str | None) -> str:
    if file is not None or not sys.stdin.isatty():
        return read_password(file or "-")
    return str(click.prompt(f"Password for {user}", hide_input=True, err=True))


@tokens.command(name="list")
@click.option("--all", "of_all", is_flag=True, help="List the tokens of all users, as an admin.")
@JSON
@console_options
def list_(console: ConsoleClient, of_all: bool, as_json: bool) -> int:
    """List your tokens, without their secrets."""
    found = console.get("/tokens:all" if of_all else "/tokens", Tokens).tokens
    if as_json:
        print_json(found)
        return 0
    rows = [
        (each.id, each.user, format_time(each.created_ms), format_time(each.expires_ms), each.label)
        for each in found
    ]
    print_table(("ID", "USER", "CREATED", "EXPIRES", "LABEL"), rows)
    return 0


@tokens.command()
@click.argument("token", metavar="ID")
@console_options
def revoke(console: ConsoleClient, token: str) -> int:
    """Revoke a token. An admin can revoke any user's."""
    if not token.isalnum():  # a secret must not get into a URL, or a message
        raise click.UsageError("Specify the token's ID, which kavka tokens list shows")
    console.send("DELETE", f"/tokens/{token}", object)
    click.echo(f"Revoked token {token}")
    return 0
