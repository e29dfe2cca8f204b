"""``kavka listeners``: where clients find the brokers, who may come, and with which settings."""

from typing import Final

import click

from kavka.cli.asking import JSON, one_of, pairs, refuse
from kavka.cli.console import Console, at_console, tell_missing
from kavka.cli.showing import clean, clean_bytes, print_check, print_json, print_table
from kavka.cli.tasks import change

_LISTENER: Final = click.argument("listener")
_ADDRESSES: Final = click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="BROKER=HOST[:PORT]",
    help="Where clients find a broker; once for each broker.",
)


@click.group()
def listeners() -> None:
    """See and change where clients find the brokers, and who may come."""


def _path(listener: str) -> str:
    from kavka.management.http.signature import segment

    return f"/listeners/{segment(listener)}"


@listeners.command(name="list")
@JSON
@at_console
def list_(console: Console, as_json: bool) -> int:
    """List the listeners of all brokers, with their addresses and rules."""
    from kavka.management.api.listeners import Listeners

    found = console.get("/listeners", Listeners)
    if as_json:
        print_json(found)
    else:
        rows = [
            (
                *(each.name, each.protocol, address.broker, address.listens, address.advertised),
                *(",".join(each.allow) or "nobody", ",".join(each.deny) or None),
            )
            for each in found.listeners
            for address in each.addresses
        ]
        head = ("LISTENER", "PROTOCOL", "BROKER", "LISTENS", "ADVERTISED", "ALLOW", "DENY")
        print_table(head, rows)
    return tell_missing(found.missing)


# -- who may come from where ----------------------------------------------------------------


@listeners.command()
@_LISTENER
@click.option(
    "--allow", required=True, metavar="NETWORK,...", help="Networks, addresses and @SET to let in."
)
@click.option("--deny", required=True, metavar="NETWORK,...", help="Those among them to keep out.")
@at_console
def sources(console: Console, listener: str, allow: str, deny: str) -> int:
    """Say who may come to a listener from where.

    Both lists are replaced, so both must be given; '' is what holds where a listener has no list
    of its own.
    """
    lists = {"allow": allow, "deny": deny}
    body = {name: text.replace(",", " ").split() or None for name, text in lists.items()}
    console.send("PUT", f"{_path(listener)}/sources", object, body)
    click.echo(f"The rules of {clean(listener)} are changed, for connections to come")
    return 0


@listeners.command()
@click.argument("text", metavar="SETS")
@at_console
def sets(console: Console, text: str) -> int:
    """Replace all named sets of addresses.

    Such as: 'office=192.0.2.0/24; partners=203.0.113.0/24 @office'
    """
    console.send("PUT", "/source-sets", object, {"sets": text})
    click.echo("The sets are changed, for connections to come")
    return 0


@listeners.command()
@click.argument("source", metavar="ADDRESS")
@click.option("--port", type=int, metavar="PORT", help="At this one; by default at all.")
@JSON
@at_console
def test(console: Console, source: str, port: int | None, as_json: bool) -> int:
    """Say whether an address may come in, and by which rule.

    Exit code: 0 it may, 1 somewhere it may not.
    """
    from kavka.management.api.listeners import Verdicts

    found = console.get("/listeners:test", Verdicts, {"source": source, "port": port}).verdicts
    if as_json:
        print_json(found)
    else:
        rows = [
            (each.listener, each.broker, each.port, "yes" if each.allowed else "no", each.rule)
            for each in found
        ]
        print_table(("LISTENER", "BROKER", "PORT", "ALLOWED", "RULE"), rows)
    return 0 if all(each.allowed for each in found) else 1


@listeners.command()
@_LISTENER
@click.argument("names", metavar="[USER]...", nargs=-1)
@click.option("--everybody", is_flag=True, help="All who can log in.")
@JSON
@at_console
def users(
    console: Console, listener: str, names: tuple[str, ...], everybody: bool, as_json: bool
) -> int:
    """Say which users may come by a listener."""
    one_of({"names": bool(names), "everybody": everybody}, "Name users, or say --everybody")
    return change(console, "PUT", f"{_path(listener)}/users", {"users": names}, as_json)


# -- addresses ------------------------------------------------------------------------------


@listeners.command()
@_LISTENER
@_ADDRESSES
@JSON
@at_console
def advertise(console: Console, listener: str, addresses: tuple[str, ...], as_json: bool) -> int:
    """Have clients of a listener told other addresses.

    CROSS_VPC, which is for clients in other networks, is opened if it is not there.
    """
    body = {"addresses": _by_broker(addresses, "address")}
    return change(console, "PUT", f"{_path(listener)}/addresses", body, as_json)


@listeners.command()
@_ADDRESSES
@click.option(
    "--port",
    "ports",
    multiple=True,
    metavar="BROKER=PORT",
    help="Where a broker listens, if a router changes the port.",
)
@click.option("--plain", is_flag=True, help="Without TLS and log-in, though the brokers have them.")
@click.option("--mbits", type=int, metavar="N", help="Bandwidth of all together; 0 for any.")
@click.option("--off", is_flag=True, help="Close the public listeners.")
@JSON
@at_console
def public(
    console: Console,
    addresses: tuple[str, ...],
    ports: tuple[str, ...],
    plain: bool,
    mbits: int | None,
    off: bool,
    as_json: bool,
) -> int:
    """Open the public listeners, or close them."""
    one_of({"address": bool(addresses), "off": off}, "Give --address for each broker, or --off")
    if off:
        refuse("off", {"port": ports, "plain": plain})
    listening = _by_broker(ports, "port")
    body = {
        "enabled": not off,
        "addresses": _by_broker(addresses, "address"),
        "ports": {broker: _number(port, "port") for broker, port in listening.items()},
        "plain": plain,
        "mbits": mbits,
    }
    return change(console, "PUT", "/public-access", body, as_json)


def _by_broker(texts: tuple[str, ...], option: str) -> dict[int, str]:
    return {_number(broker, option): value for broker, value in pairs(texts, option).items()}


def _number(text: str, option: str) -> int:
    if not text.isdecimal():
        raise click.UsageError(f"--{option} has {text!r} where a number belongs")
    return int(text)


@listeners.command()
@_LISTENER
@JSON
@at_console
def probe(console: Console, listener: str, as_json: bool) -> int:
    """Try each address that clients of a listener are told, from the console's machine.

    Exit code: 0 all brokers are there, 1 one is not.
    """
    from kavka.management.api.listeners import Probes

    found = console.send("POST", f"{_path(listener)}:probe", Probes).probes
    if as_json:
        print_json(found)
    for each in () if as_json else found:
        print_check(each.good, f"broker {each.broker} {each.address}: {each.detail}", each.advice)
    return 0 if all(each.good for each in found) else 1


# -- clients --------------------------------------------------------------------------------


@listeners.command()
@_LISTENER
@click.option("--client", metavar="NAME", help="Only those of one, such as java or librdkafka.")
@click.option("--user", metavar="NAME", help="Who logs in; the password stays a placeholder.")
@click.option("--mechanism", metavar="NAME", help="PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512.")
@click.option("--directory", metavar="DIR", help="Where the client has what it trusts brokers by.")
@click.option("--no-check-names", is_flag=True, help="For certificates without the brokers' names.")
@JSON
@at_console
def clients(
    console: Console,
    listener: str,
    client: str | None,
    user: str | None,
    mechanism: str | None,
    directory: str | None,
    no_check_names: bool,
    as_json: bool,
) -> int:
    """Print ready settings for clients of a listener."""
    from kavka.management.api.listeners import ClientFiles

    query = {"user": user, "mechanism": mechanism, "directory": directory}
    found = console.get(
        f"{_path(listener)}/clients", ClientFiles, {**query, "check_names": not no_check_names}
    )
    if client is not None:
        kinds = {each.name.rpartition("-")[0]: each for each in found.files}  # java-9092.properties
        if client not in kinds:
            raise click.UsageError(clean(f"--client {client} is none of {', '.join(kinds)}"))
        found.files = [kinds[client]]
    if as_json:
        print_json(found)
        return 0
    texts = [each.text if client else f"==> {each.name} <==\n{each.text}" for each in found.files]
    if found.hosts and client is None:
        texts.append(f"==> /etc/hosts <==\n{found.hosts}")
    click.echo(clean_bytes("\n".join(texts).encode()), nl=False)
    return 0
