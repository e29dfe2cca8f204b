"""Topic metadata lookups for consumer groups."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Protocol

from kavka.broker.groups.consumer.assignors import AssignableTopic
from kavka.broker.groups.consumer.regex_cache import RegexCache
from kavka.protocol.schema import ZERO_UUID
from kavka.replication.losses import Losses

if TYPE_CHECKING:
    from kavka.replication.metadata import MetadataCache


class TopicSource(Protocol):
    """The topic metadata that consumer groups need."""

    @property
    def version(self) -> int:
        """A counter that increases with every metadata change."""

    def find(self, names: frozenset[str]) -> Mapping[str, AssignableTopic]:
        """Look up topics by name, omitting those that do not exist."""

    def name_of(self, topic_id: bytes) -> str | None:
        """Return the name of the topic with this id, or None if there is none."""

    def id_of(self, name: str) -> bytes:
        """Return the id of the topic with this name, which is zero if it is not known."""

    def is_deleted(self, topic_id: bytes) -> bool:
        """Return whether the topic with this id is known to have been deleted."""

    def former_name(self, topic_id: bytes) -> str | None:
        """Return the name of the deleted topic with this id, if it is known."""

    def leader_epoch(self, name: str, index: int) -> int | None:
        """Return a partition's leader epoch, or None if there is no such partition."""

    def losses(self, name: str, index: int) -> Losses:
        """Return a partition's latest losses of acknowledged records."""

    def expects_loss(self, name: str, index: int) -> bool:
        """Return whether a partition still waits for its election after a recent power loss."""

    def matching(self, regex: str) -> frozenset[str]:
        """Return the topics whose whole name matches. Raises INVALID_REGULAR_EXPRESSION."""


class NoTopics:
    """Empty ``TopicSource`` for a coordinator that has no metadata cache."""

    version = 0

    def find(self, names: frozenset[str]) -> Mapping[str, AssignableTopic]:
        return {}

    def name_of(self, topic_id: bytes) -> str | None:
        return None

    def id_of(self, name: str) -> bytes:
        return ZERO_UUID

    def is_deleted(self, topic_id: bytes) -> bool:
        return False

    def former_name(self, topic_id: bytes) -> str | None:
        return None

    def leader_epoch(self, name: str, index: int) -> int | None:
        return None

    def losses(self, name: str, index: int) -> Losses:
        return ()

    def expects_loss(self, name: str, index: int) -> bool:
        return False

    def matching(self, regex: str) -> frozenset[str]:
        return frozenset()


class MetadataTopics:
    """``TopicSource`` backed by the broker's metadata cache.

    If the controller's requests have no topic ids, the cached ids may be those of deleted topics.
    ``has_current_ids`` is then false.
    """

    def __init__(self, metadata: "MetadataCache", *, has_current_ids: bool = True) -> None:
        self._has_current_ids = has_current_ids
        self._metadata = metadata
        self._regexes = RegexCache(metadata)

    @property
    def version(self) -> int:
        return self._metadata.version

    def find(self, names: frozenset[str]) -> Mapping[str, AssignableTopic]:
        topics = self._metadata.topics
        return {
            name: AssignableTopic(topics[name].topic_id, len(topics[name].partitions))
            for name in names
            if name in topics
        }

    def name_of(self, topic_id: bytes) -> str | None:
        return self._metadata.topic_name(topic_id)

    def id_of(self, name: str) -> bytes:
        if not self._has_current_ids:
            return ZERO_UUID
        return self._metadata.topic_id(name) or ZERO_UUID

    def is_deleted(self, topic_id: bytes) -> bool:
        return self._metadata.is_deleted(topic_id)

    def former_name(self, topic_id: bytes) -> str | None:
        return self._metadata.former_name(topic_id)

    def leader_epoch(self, name: str, index: int) -> int | None:
        state = self._metadata.partition(name, index)
        return None if state is None else state.leader_epoch

    def losses(self, name: str, index: int) -> Losses:
        state = self._metadata.partition(name, index)
        return () if state is None else state.losses

    def expects_loss(self, name: str, index: int) -> bool:
        metadata = self._metadata
        if not metadata.expects_losses or not metadata.has_partition(name, index):
            return False
        return not metadata.has_leaders(name, [index])

    def matching(self, regex: str) -> frozenset[str]:
        """Return the topics whose whole name matches ``regex``, which has RE2 syntax as in Kafka.

        Raises INVALID_REGULAR_EXPRESSION, also if matching reaches its time limit.
        """
        return self._regexes.matching(regex)


def hash_of(topics: Mapping[str, AssignableTopic]) -> int:
    """Return a 64-bit hash of the topics' names, ids and partition counts."""
    from hashlib import blake2b  # imported lazily to keep startup fast

    text = repr(sorted((name, *topic) for name, topic in topics.items()))
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), signed=True)
