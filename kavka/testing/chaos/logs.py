"""The logs of a fixture's brokers, as chaos looks them up."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from kavka.testing.messages.targets import Target

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.storage.log.log import Log


def leader_log(broker: "Broker", target: Target) -> "Log | None":
    """Return a partition's log if the broker is its leader."""
    replica = broker.replicas.find(target.topic or "", target.partition or 0)
    return replica.log if replica is not None and replica.is_leader else None


def end_offsets(brokers: Iterable["Broker"], topics: set[str | None]) -> dict[Target, int]:
    """Return the end offset of each partition of these topics."""
    ends = {}
    for broker in brokers:
        for topic in filter(None, topics):
            if (state := broker.metadata.topics.get(topic)) is None:
                continue
            for index in range(len(state.partitions)):
                target = Target(None, topic, index)
                if (log := leader_log(broker, target)) is not None:
                    ends[target] = log.log_end_offset
    return ends
