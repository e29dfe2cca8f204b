"""Expiry of committed offsets (KIP-211). Pure.

An offset expires when the retention time has passed since its commit, or at the time that an old
client set for it. These offsets are live, and stay:

* those with a commit under way, plain or in a transaction;
* those of subscribed topics, and all of them while the subscriptions are unknown or changing;
* those of a group whose last member left less than the retention time ago.

Kafka looks at only one of the two times: the commit for groups of the consumer protocol, the last
member's departure for classic groups. Either rule alone deletes offsets that are in use.
"""

from kavka.broker.groups.group import Group
from kavka.broker.groups.offsets import NO_EXPIRY, CommittedOffset
from kavka.broker.groups.partition import AnyGroup
from kavka.broker.groups.state import GroupState
from kavka.protocol.topics import TopicPartition


def expired_offsets(group: AnyGroup, now_ms: int, retention_ms: int) -> list[TopicPartition]:
    """Return the partitions whose offsets are to be deleted."""
    subscribed: frozenset[str] | None = None
    recently_active = False
    if group.state is GroupState.STABLE:
        subscribed = group.subscribed_topics()
    elif group.state is GroupState.EMPTY and not (
        isinstance(group, Group) and group.members.pending
    ):
        subscribed = frozenset()
        since_ms = group.empty_since_ms
        recently_active = since_ms is not None and now_ms - since_ms < retention_ms
    if subscribed is None:
        return []

    def is_expired(value: CommittedOffset) -> bool:
        if value.expire_timestamp != NO_EXPIRY:
            return now_ms >= value.expire_timestamp
        return not recently_active and now_ms - value.commit_timestamp >= retention_ms

    offsets = group.offsets
    return [
        partition
        for partition, value in offsets
        if partition.topic not in subscribed
        and is_expired(value)
        and not offsets.is_unstable(partition)
    ]
