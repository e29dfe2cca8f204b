"""Topic name validation, the names of the internal topics, and ``TopicPartition``."""

import re
from typing import Final, NamedTuple

from kavka.protocol.errors import ErrorCode, KafkaError

GROUP_METADATA_TOPIC: Final = "__consumer_offsets"
TRANSACTION_STATE_TOPIC: Final = "__transaction_state"
SHARE_GROUP_STATE_TOPIC: Final = "__share_group_state"
COMPACTED_INTERNAL_TOPICS: Final = frozenset({GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC})
INTERNAL_TOPICS: Final = COMPACTED_INTERNAL_TOPICS | {SHARE_GROUP_STATE_TOPIC}
SCHEMAS_TOPIC: Final = "_schemas"  # an ordinary topic to Kafka clients

FACTOR_SETTINGS: Final = {
    GROUP_METADATA_TOPIC: "offsets.topic.replication.factor",
    TRANSACTION_STATE_TOPIC: "transaction.state.log.replication.factor",
    SHARE_GROUP_STATE_TOPIC: "share.coordinator.state.topic.replication.factor",
    SCHEMAS_TOPIC: "offsets.topic.replication.factor",
}
"""The broker setting that gives each internal topic its replication factor at creation."""

NO_LEADER: Final = -1  # the leader id of an offline partition

MAX_TOPIC_NAME_LENGTH: Final = 249  # leaves room for "-<partition>.<uuid>-delete" in 255 bytes
_LEGAL_NAME: Final = re.compile(r"[a-zA-Z0-9._-]+")


class TopicPartition(NamedTuple):
    """A topic name and a partition index."""

    topic: str
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"


def topic_name_problem(name: str) -> str | None:
    """Return the reason why a topic name is invalid, or None (Kafka's ``Topic.validate``)."""
    if not name:
        return "the empty string is not allowed"
    if name in (".", ".."):
        return f"'{name}' is not allowed"
    if len(name) > MAX_TOPIC_NAME_LENGTH:
        return (
            f"the length of '{name}' is longer than the max allowed length {MAX_TOPIC_NAME_LENGTH}"
        )
    if not _LEGAL_NAME.fullmatch(name):
        return (
            f"'{name}' contains one or more characters other than ASCII alphanumerics, "
            "'.', '_' and '-'"
        )
    return None


def require_topic_name(name: str) -> None:
    """Raise KafkaError INVALID_TOPIC_EXCEPTION if ``name`` is not a valid topic name."""
    problem = topic_name_problem(name)
    if problem is not None:
        raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Topic name is invalid: {problem}")


def collision_name(topic: str) -> str:
    """Return the name with '.' replaced by '_' (Kafka's ``Topic.unifyCollisionChars``).

    Two topic names collide if this function returns the same result for both, because metric names
    do not distinguish '.' from '_'.
    """
    return topic.replace(".", "_")
