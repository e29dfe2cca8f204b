"""The ``kavka elect`` command, a replacement for kafka-leader-election.sh."""

from typing import TYPE_CHECKING

import click

from kavka.cli.connection import ConnectionOptions, connection_options
from kavka.cli.options import JSON
from kavka.cli.output import print_json
from kavka.cli.script_mode import error_text, is_script

if TYPE_CHECKING:
    from kavka.protocol.topics import TopicPartition


@click.command()
@click.option(
    "--election-type",
    required=True,
    type=click.Choice(("preferred", "unclean"), case_sensitive=False),
    help="'preferred' moves leadership back to the preferred replica. 'unclean' elects an "
    "out-of-sync replica for a partition without a leader, which can lose records.",
)
@click.option(
    "--topic", metavar="TOPIC", help="Topic to run the election for. Requires --partition."
)
@click.option(
    "--partition",
    type=int,
    metavar="P",
    help="Partition to run the election for. Requires --topic.",
)
@click.option(
    "--all-topic-partitions", is_flag=True, help="Run the election for all eligible partitions."
)
@click.option(
    "--path-to-json-file",
    "path",
    metavar="FILE",
    help='JSON file that lists the partitions: {"partitions": [{"topic": "t", "partition": 1}]}',
)
@click.option("--admin.config", "old_config", hidden=True)
@JSON
@connection_options
def elect(
    connection: ConnectionOptions,
    election_type: str,
    topic: str | None,
    partition: int | None,
    all_topic_partitions: bool,
    path: str | None,
    old_config: str | None,
    as_json: bool,
) -> int:
    """Trigger a preferred or unclean leader election.

    Takes the same options as kafka-leader-election.sh.
    \fkafka-leader-election
    preferred --all-topic-partitions  # Elect the preferred leaders; rebalance
    """
    from kavka.cli.json_files import PartitionEntry, read_partitions
    from kavka.client.admin.elections import Election, elect_leaders
    from kavka.protocol.errors import ErrorCode
    from kavka.protocol.topics import TopicPartition

    if sum((topic is not None, all_topic_partitions, path is not None)) != 1:
        raise click.UsageError(
            "One and only one of the following options is required: topic, all-topic-partitions, "
            "path-to-json-file"
        )
    if topic is not None and partition is None:
        raise click.UsageError("Missing required option(s): partition")
    if topic is None and partition is not None:
        raise click.UsageError("Option partition is only allowed if topic is used")
    tps: list[TopicPartition] | None = None
    if path is not None:
        tps = [each.topic_partition for each in read_partitions(path, PartitionEntry)]
    elif topic is not None and partition is not None:
        tps = [TopicPartition(topic, partition)]
    kind = Election[election_type.upper()]
    if old_config is not None:
        connection = connection._replace(file=connection.file or old_config)
    results = connection.run(lambda cluster: elect_leaders(cluster, kind, tps))
    unneeded = [
        tp
        for tp, error in results.items()
        if error is not None and error.code is ErrorCode.ELECTION_NOT_NEEDED
    ]
    failed = {p: e for p, e in results.items() if e is not None and p not in unneeded}
    elected = [tp for tp, error in results.items() if error is None]
    if as_json:
        print_json(
            {
                "elected": [tp._asdict() for tp in elected],
                "not_needed": [tp._asdict() for tp in unneeded],
                "failed": [
                    {**tp._asdict(), "code": error.code.name, "message": str(error)}
                    for tp, error in failed.items()
                ],
            }
        )
    if elected and not as_json:
        click.echo(
            f"Successfully completed leader election ({kind.name}) for partitions "
            f"{_listed(elected)}"
        )
    if unneeded and not as_json:
        click.echo(f"Valid replica already elected for partitions {_listed(unneeded)}")
    for tp, error in failed.items():
        click.echo(
            f"Error completing leader election ({kind.name}) for partition: {tp}: "
            f"{error_text(error)}",
            err=as_json or not is_script(),
        )
    if failed:
        message = f"{len(failed)} replica(s) could not be elected"
        raise click.ClickException(message) from next(iter(failed.values()))
    return 0


def _listed(tps: "list[TopicPartition]") -> str:
    return ", ".join(map(str, tps))
