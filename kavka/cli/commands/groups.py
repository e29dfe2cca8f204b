"""``kavka groups``, a replacement for kafka-consumer-groups.sh and kafka-share-groups.sh."""

from typing import TYPE_CHECKING, Final

import click

from kavka.cli.commands import group_offsets, group_tables
from kavka.cli.connection import ConnectionOptions, connection_options
from kavka.cli.options import JSON, reject_options, select_action
from kavka.cli.output import print_json, sanitize
from kavka.cli.script_mode import error_text, is_cluster_unusable, is_script, item_exit_code
from kavka.protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kavka.client.connection import ClusterClient

_ACTIONS: Final = (
    "Command must include exactly one action: --list, --describe, --delete, --reset-offsets, "
    "--delete-offsets, --validate-regex"
)
_CONSUMER_PROTOCOL_TYPES: Final = (
    "",
    "consumer",
)  # protocol types; excludes Kafka Connect workers, for example


@click.command()
@click.option("--list", "list_", is_flag=True, help="List all consumer groups.")
@click.option(
    "--share",
    is_flag=True,
    help="Act on share groups instead of consumer groups. An existing share group that is named "
    "with --group is recognized without this option.",
)
@click.option("--describe", is_flag=True, help="Describe groups and show their lag.")
@click.option("--delete", is_flag=True, help="Delete groups and their committed offsets.")
@click.option(
    "--reset-offsets", is_flag=True, help="Reset the committed offsets of inactive groups."
)
@click.option(
    "--delete-offsets",
    is_flag=True,
    help="Delete a group's committed offsets for the given topics.",
)
@click.option(
    "--validate-regex", metavar="REGEX", help="Check the syntax of a subscription's RE2 pattern."
)
@click.option(
    "--group",
    "names",
    multiple=True,
    metavar="GROUP",
    help="Consumer group to act on. Can be repeated.",
)
@click.option("--all-groups", is_flag=True, help="Act on all consumer groups.")
@click.option(
    "--topic",
    "topics",
    multiple=True,
    metavar="TOPIC[:P,P,...]",
    help="Topic, optionally with partitions, whose offsets are reset or deleted. Can be repeated.",
)
@click.option(
    "--all-topics", is_flag=True, help="Reset offsets for all topics that the group has consumed."
)
@click.option(
    "--offsets",
    is_flag=True,
    help="With --describe, show offsets and lag. This is the default view.",
)
@click.option("--members", is_flag=True, help="With --describe, show the group's members.")
@click.option(
    "--state",
    is_flag=False,
    flag_value="",
    metavar="[STATE,...]",
    help="With --describe, show the group's state. With --list, add a state column and, if "
    "states are given, list only groups in those states.",
)
@click.option(
    "--type",
    "type_",
    is_flag=False,
    flag_value="",
    metavar="[TYPE,...]",
    help="With --list, add a type column and, if types are given (classic, consumer, share), "
    "list only groups of those types.",
)
@click.option("--verbose", is_flag=True, help="With --describe, also show epochs and assignments.")
@click.option(
    "--dry-run",
    is_flag=True,
    help="Show the result of --reset-offsets without applying it. This is the default.",
)
@click.option("--execute", is_flag=True, help="Apply the result of --reset-offsets.")
@click.option("--export", is_flag=True, help="Print the result of --reset-offsets as CSV.")
@click.option("--to-offset", type=int, metavar="OFFSET", help="Reset offsets to this offset.")
@click.option("--to-earliest", is_flag=True, help="Reset offsets to the earliest offset.")
@click.option("--to-latest", is_flag=True, help="Reset offsets to the latest offset.")
@click.option("--to-current", is_flag=True, help="Reset offsets to the current offset.")
@click.option(
    "--shift-by", type=int, metavar="N", help="Shift offsets by N, which can be negative."
)
@click.option(
    "--to-datetime",
    metavar="TIME",
    help="Reset offsets to the first record at or after this time, such as "
    "2020-09-13T12:26:40.000. The default time zone is UTC.",
)
@click.option(
    "--by-duration",
    metavar="PnDTnHnMnS",
    help="Reset offsets to this long before now, such as PT1H30M.",
)
@click.option("--from-file", metavar="FILE", help="Reset offsets to the values in this CSV file.")
@click.option("--from-group", metavar="GROUP", help="Reset offsets to those of this other group.")
@click.option(
    "--timeout",
    type=click.IntRange(min=1),
    default=30_000,
    show_default=True,
    metavar="MS",
    help="Timeout for requests to the brokers, in milliseconds.",
)
@JSON
@connection_options
def groups(
    connection: ConnectionOptions,
    list_: bool,
    share: bool,
    describe: bool,
    delete: bool,
    reset_offsets: bool,
    delete_offsets: bool,
    validate_regex: str | None,
    names: tuple[str, ...],
    all_groups: bool,
    topics: tuple[str, ...],
    all_topics: bool,
    offsets: bool,
    members: bool,
    state: str | None,
    type_: str | None,
    verbose: bool,
    dry_run: bool,
    execute: bool,
    export: bool,
    timeout: int,
    as_json: bool,
    **how: object,
) -> int:
    """Manage consumer groups and share groups, show their lag and reset offsets.

    Takes the same options as kafka-consumer-groups.sh or, with --share, as kafka-share-groups.sh.
    \fkafka-consumer-groups
    list  # List the groups; consumers
    describe GROUP  # Show a group's lag and offsets; status
    describe GROUP --members  # Show a group's members; clients
    reset-offsets GROUP -t TOPIC --to-earliest  # Preview a rewind; execute seek replay start oldest
    reset-offsets GROUP -t TOPIC --to-latest  # Preview a skip to the end; execute seek
    reset-offsets GROUP -t TOPIC:0 --to-offset 5  # Preview a new offset; execute set seek commit
    delete GROUP  # Delete a group
    delete-offsets GROUP -t TOPIC  # Delete a group's offsets
    """
    action = select_action(
        {
            "list": list_,
            "describe": describe,
            "delete": delete,
            "reset-offsets": reset_offsets,
            "delete-offsets": delete_offsets,
            "validate-regex": validate_regex is not None,
        },
        _ACTIONS,
    )
    if validate_regex is not None:
        return _validate_regex(validate_regex)
    if names and all_groups:
        raise click.UsageError('Option "--group" can\'t be used with option "--all-groups"')
    if action == "list":
        reject_options(action, {"group": names, "topic": topics})
    elif action == "delete-offsets" and not (len(names) == 1 and topics):
        raise click.UsageError(
            "Option --delete-offsets takes the following options: --group, --topic"
        )
    elif not names and not all_groups:
        raise click.UsageError(
            f"Option --{action} takes one of these options: --group, --all-groups"
        )
    if action != "reset-offsets":
        given = {name.replace("_", "-"): value for name, value in how.items()}
        reject_options(action, {**given, "execute": execute, "dry-run": dry_run, "export": export})
    if action != "describe":
        reject_options(action, {"members": members, "offsets": offsets, "verbose": verbose})
    if action not in ("describe", "list"):
        reject_options(action, {"state": state})
    if action != "list":
        reject_options(action, {"type": type_})
    if share:
        reject_options("share", {"type": type_})
    if action == "delete" and topics:
        raise click.UsageError(
            "The consumer does not support topic-specific offset deletion from a consumer group."
        )
    seconds = timeout / 1000

    if action == "list":
        return connection.run(
            lambda cluster: _list(cluster, state, type_, share, as_json), timeout=seconds
        )
    if action == "describe":
        if sum((members, offsets, state is not None)) > 1:
            raise click.UsageError(
                "Option --describe takes at most one of these options: "
                "--members, --offsets, --state"
            )
        if state:
            raise click.UsageError("Option --describe does not take a value for --state")
        view = "members" if members else "state" if state is not None else "offsets"
        return connection.run(
            lambda cluster: _describe(cluster, names, share, view, verbose, as_json),
            timeout=seconds,
        )
    if action == "delete":
        return connection.run(lambda cluster: _delete(cluster, names, share), timeout=seconds)
    if action == "delete-offsets":
        return connection.run(
            lambda cluster: group_offsets.delete_offsets(cluster, names[0], topics, share),
            timeout=seconds,
        )
    if dry_run and execute:
        raise click.UsageError("Option --reset-offsets only accepts one of --execute and --dry-run")
    request = group_offsets.parse(how, topics, all_topics, execute, export)
    if not dry_run and not execute:
        click.echo(
            "WARN: No action will be performed as the --execute option is missing.", err=True
        )

    async def reset(cluster: "ClusterClient") -> int:
        return await group_offsets.reset(
            cluster, await _names(cluster, names, share), request, share
        )

    return connection.run(reset, timeout=seconds)


def _validate_regex(expression: str) -> int:
    from kavka.runtime.re2_syntax import parse

    try:
        parse(expression, extended=False)
    except ValueError as error:
        click.echo(f"The regular expression `{expression}` is invalid: {error}.")
        return item_exit_code(failed=True)
    click.echo(f"The regular expression `{expression}` is valid.")
    return 0


async def _names(cluster: "ClusterClient", names: "Sequence[str]", share: bool) -> list[str]:
    """Return the names of the groups to act on: ``names``, without duplicates.

    If ``names`` is empty, return all consumer groups, or all share groups if ``share`` is set.
    """
    from kavka.client.admin.groups import SHARE, list_groups

    if names:
        return list(dict.fromkeys(names))
    return [
        each.name
        for each in await list_groups(cluster)
        if (each.type == SHARE if share else each.protocol_type in _CONSUMER_PROTOCOL_TYPES)
    ]


async def _list(
    cluster: "ClusterClient", state: str | None, type_: str | None, share: bool, as_json: bool
) -> int:
    from kavka.client.admin.groups import SHARE, SHARE_STATES, STATES, TYPES, list_groups

    states = _parse_choices(state, SHARE_STATES if share else STATES, "state")
    types = [SHARE] if share else _parse_choices(type_, TYPES, "types")
    listings = [
        each
        for each in await list_groups(cluster, states=states, types=types)
        if (
            SHARE in types if each.type == SHARE else each.protocol_type in _CONSUMER_PROTOCOL_TYPES
        )
    ]
    if as_json:
        print_json(listings)
    elif state is None and type_ is None:
        for each in listings:
            click.echo(sanitize(each.name))
    elif share:
        group_tables.print_share_list(listings)
    else:
        group_tables.print_list(listings, with_type=type_ is not None, with_state=state is not None)
    return 0


def _parse_choices(text: str | None, known: "Sequence[str]", kind: str) -> list[str]:
    """Parse a comma-separated list of group states or types, ignoring case."""
    by_lower = {each.lower(): each for each in known}
    choices = [each.strip().lower() for each in (text or "").split(",") if each.strip()]
    if any(each not in by_lower for each in choices):
        what = "states" if kind == "state" else kind
        raise click.UsageError(
            f"Invalid {kind} list '{text}'. Valid {what} are: {', '.join(known)}"
        )
    return [by_lower[each] for each in choices]


async def _describe(
    cluster: "ClusterClient",
    names: "Sequence[str]",
    share: bool,
    view: str,
    verbose: bool,
    as_json: bool,
) -> int:
    from kavka.client.admin.groups import DEAD, SHARE, describe_groups, lag
    from kavka.client.admin.offset_resets import require_share_group
    from kavka.client.errors import unwrap

    requested = sorted(await _names(cluster, names, share))
    if view == "offsets":
        lags = await lag(cluster, requested)
        by_name = {name: unwrap(lags, name).group for name in requested}
    else:
        lags = {}
        described = await describe_groups(cluster, requested)
        by_name = {name: unwrap(described, name) for name in requested}
    if share:
        for group in by_name.values():
            require_share_group(group)
    missing = [name for name in requested if by_name[name].state == DEAD]
    existing = [name for name in requested if name not in missing]
    if as_json:
        print_json([unwrap(lags, name) if lags else by_name[name] for name in existing])
    else:
        brokers = await cluster.brokers()
        for name in existing:
            group = by_name[name]
            is_share = group.type == SHARE
            if not is_share:
                group_tables.print_notice(group)
            if view == "offsets":
                offsets = (
                    group_tables.print_share_offsets if is_share else group_tables.print_offsets
                )
                offsets(unwrap(lags, name), verbose)
            elif view == "members":
                members = (
                    group_tables.print_share_members if is_share else group_tables.print_members
                )
                members(group, verbose)
            else:
                state = group_tables.print_share_state if is_share else group_tables.print_state
                state(group, brokers.get(group.coordinator), verbose)
    kind = "Share" if share else "Consumer"
    for name in missing:
        click.echo(f"\nError: {kind} group '{sanitize(name)}' does not exist.", err=True)
    if missing and is_script():
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {missing[0]} not found.")
    return 1 if missing else 0


async def _delete(cluster: "ClusterClient", names: "Sequence[str]", share: bool) -> int:
    from kavka.client.admin.groups import SHARE, Group, delete_groups, describe_groups

    requested = await _names(cluster, names, share)
    described = await describe_groups(cluster, requested)
    shared = {n for n, each in described.items() if isinstance(each, Group) and each.type == SHARE}
    failed: dict[str, object] = {
        name: f"Group '{sanitize(name)}' is not a share group." if isinstance(each, Group) else each
        for name, each in described.items()
        if share and name not in shared
    }
    kind = "share" if share or (shared and len(shared) == len(requested)) else "consumer"
    results = await delete_groups(cluster, [name for name in requested if name not in failed])
    failed |= {name: error for name, error in results.items() if error is not None}
    deleted = ", ".join(f"'{sanitize(name)}'" for name in results if name not in failed)
    if not failed:
        click.echo(f"Deletion of requested {kind} groups ({deleted}) was successful.")
        return 0
    click.echo(f"\nError: Deletion of some {kind} groups failed:", err=not is_script())
    for name, error in failed.items():
        reason = error_text(error) if isinstance(error, KafkaError) else error
        line = f"* Group '{sanitize(name)}' could not be deleted due to: {reason}"
        click.echo(line, err=not is_script())
    if deleted:
        click.echo(f"\nThese {kind} groups were deleted successfully: {deleted}")
    if any(isinstance(each, KafkaError) and is_cluster_unusable(each) for each in failed.values()):
        return 1
    return item_exit_code(failed=True)
