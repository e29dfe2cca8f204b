"""The effect of a reassignment on synchronous replication.

That is no setting of its own: it holds while a topic has no more replicas than its
``min.insync.replicas``. Changing the number of replicas can therefore turn it on or off.
"""

from collections.abc import Iterable
from typing import Final

from kavka.client.admin.min_isr import configured_min_isrs
from kavka.client.admin.topic_lists import replicates_synchronously
from kavka.client.connection import ClusterClient
from kavka.placement.disk_layout import ReplicaMove
from kavka.runtime.texts import tr

_NAMES_MAX: Final = 10


async def describe_switches(cluster: ClusterClient, moves: Iterable[ReplicaMove]) -> list[str]:
    """Return warnings about the topics whose synchronous replication the moves turn on or off."""
    resized = [move for move in moves if len(move.before) != len(move.after)]
    if not resized:
        return []
    minimums = await configured_min_isrs(cluster, {move.tp.topic for move in resized})
    turned_on: set[str] = set()
    turned_off: set[str] = set()
    for move in resized:
        minimum = minimums.get(move.tp.topic, 1)
        before = replicates_synchronously(len(move.before), minimum)
        after = replicates_synchronously(len(move.after), minimum)
        if after and not before:
            turned_on.add(move.tp.topic)
        elif before and not after:
            turned_off.add(move.tp.topic)
    warnings: list[str] = []
    if turned_on:
        warnings.append(
            tr(
                "This turns on synchronous replication for %(topics)s: min.insync.replicas will "
                "require every replica, so writes with acks=all fail while one is down",
                topics=_names(turned_on),
            )
        )
    if turned_off:
        warnings.append(
            tr(
                "This turns off synchronous replication for %(topics)s: it needs several "
                "replicas, and a min.insync.replicas as high as their number",
                topics=_names(turned_off),
            )
        )
    return warnings


def _names(topics: set[str]) -> str:
    shown = ", ".join(sorted(topics)[:_NAMES_MAX])
    return f"{shown}, …" if len(topics) > _NAMES_MAX else shown
