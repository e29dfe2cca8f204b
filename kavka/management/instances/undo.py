"""The ways out of a failed scaling, and the removal of its new brokers from the cluster."""

import asyncio
import json
import shlex
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from kavka.client.admin.brokers import unregister_broker
from kavka.client.admin.topics import Topic
from kavka.client.connection import ClusterClient
from kavka.management.instances import security
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.home import Folder
from kavka.management.instances.instance import Instance, Node
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.atomic_file import write_file
from kavka.runtime.texts import tr

PLAN: Final = "undo-reassignment.json"

_POLL_SECONDS: Final = 0.5
_SESSION_SECONDS: Final = 60  # for the ZooKeeper session of a killed broker to expire


def extend_command(folder: Folder, option: str) -> str:
    """Return the command that retries or undoes the instance's failed scaling."""
    home = str(folder.home.path)
    return shlex.join(["kavka", "instance", "extend", folder.path.name, option, "--home", home])


def refusal(
    folder: Folder,
    instance: Instance,
    topics: Sequence[Topic],
    staying: Sequence[Node],
    partition: str,
) -> InstanceError:
    """Return the error for an undo whose new brokers host partitions, such as ``partition``.

    It has the commands that lead out. The reassignment that they need is written to a file.
    """
    ids = {each for node in staying for each in node.of_all_brokers(node.id)}
    first = staying[0]
    connection = ["--bootstrap-server", f"{instance.inter_broker_host(first)}:{first.brokers}"]
    if instance.user is not None:
        connection += ["--command-config", str(security.internal_client_file(folder.path))]
    stranded = [topic.name for topic in topics if _is_stranded(topic, ids)]
    # Once its topic is gone, a name counts as a pattern, which must not match another topic.
    patterns = [name.replace(".", "[.]") for name in stranded]
    steps = [["kavka", "topics", "delete", f"--topic={each}"] for each in patterns]
    if moves := _moves((topic for topic in topics if topic.name not in stranded), staying):
        plan = folder.path / PLAN
        write_file(plan, json.dumps({"version": 1, "partitions": moves}).encode())
        steps.append(["kavka", "reassign", "execute", f"--reassignment-json-file={plan}", "--wait"])
    lines = [shlex.join(step + connection) for step in steps]
    commands = " && ".join([*lines, extend_command(folder, "--undo")])
    retry = extend_command(folder, "--retry")
    if stranded:
        return InstanceError(
            tr(
                "Cannot undo the scaling, because only stopped new brokers have some partitions of "
                "%(topics)s. To keep their records, correct the fault and run: %(retry)s ; to "
                "delete these topics instead, run: %(commands)s",
                topics=", ".join(stranded),
                retry=retry,
                commands=commands,
            )
        )
    return InstanceError(
        tr(
            "Cannot undo the scaling, because a new broker hosts partitions, such as "
            "%(partition)s. To resume the scaling, correct the fault and run: %(retry)s ; to move "
            "them to the other brokers instead, run: %(commands)s",
            partition=partition,
            retry=retry,
            commands=commands,
        )
    )


def _is_stranded(topic: Topic, staying: set[int]) -> bool:
    """Return whether only a new broker could lead one of a topic's partitions, and none does."""
    for each in topic.partitions:
        has_new_broker = not staying.issuperset(each.replicas)
        may_recover = not staying.isdisjoint((*each.offline, *each.isr))
        if each.leader is None and has_new_broker and not may_recover:
            return True
    return False


def _moves(topics: Iterable[Topic], staying: Sequence[Node]) -> list[dict[str, object]]:
    """Return the entries of a reassignment that leaves replicas only on the ``staying`` nodes.

    A partition has at most one replica on each node, so it may end with fewer replicas.
    """
    node_of = {each: node for node in staying for each in node.of_all_brokers(node.id)}
    moves: list[dict[str, object]] = []
    for topic in topics:
        for partition in topic.partitions:
            kept = [each for each in partition.replicas if each in node_of]
            if kept == partition.replicas:
                continue
            turn = len(moves) % len(staying)  # spreads the moved replicas
            used = {node_of[each] for each in kept}
            free = [node.id for node in (*staying[turn:], *staying[:turn]) if node not in used]
            replicas = [*kept, *free][: len(partition.replicas)]
            moves.append({"topic": topic.name, "partition": partition.index, "replicas": replicas})
    return moves


async def unregister(cluster: ClusterClient, brokers: Collection[int]) -> None:
    """Unregister stopped brokers, so that new topics get no replicas there. Raises KafkaError."""
    deadline = asyncio.get_running_loop().time() + _SESSION_SECONDS
    for broker in brokers:
        while True:
            try:
                await unregister_broker(cluster, broker)
                break
            except KafkaError as error:
                if error.code == ErrorCode.BROKER_ID_NOT_REGISTERED:  # it has never started
                    break
                has_session = error.code == ErrorCode.INVALID_REQUEST
                if not has_session or asyncio.get_running_loop().time() > deadline:
                    raise
            await asyncio.sleep(_POLL_SECONDS)
