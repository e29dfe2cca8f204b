"""Conversion of response error codes to :class:`KafkaError`.

Some responses carry an error code but no message. For common codes, this module supplies the same
message that Kafka's tools print, because users search for that text.
"""

from collections.abc import Mapping
from typing import Final

from kavka.protocol.errors import ErrorCode, KafkaError, error_name
from kavka.runtime.texts import Text, tr, with_summary

_MESSAGES: Final[Mapping[int, Text]] = {
    ErrorCode.UNKNOWN_SERVER_ERROR: tr(
        "The server experienced an unexpected error when processing the request."
    ),
    ErrorCode.OFFSET_OUT_OF_RANGE: tr(
        "The requested offset is not within the range of offsets maintained by the server."
    ),
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: tr("This server does not host this topic-partition."),
    ErrorCode.LEADER_NOT_AVAILABLE: tr(
        "There is no leader for this topic-partition as we are in the middle of a leadership "
        "election."
    ),
    ErrorCode.REQUEST_TIMED_OUT: tr("The request timed out."),
    ErrorCode.MESSAGE_TOO_LARGE: tr(
        "The request included a message larger than the max message size the server will accept."
    ),
    ErrorCode.COORDINATOR_NOT_AVAILABLE: tr("The coordinator is not available."),
    ErrorCode.INVALID_TOPIC_EXCEPTION: tr(
        "The request attempted to perform an operation on an invalid topic."
    ),
    ErrorCode.NOT_ENOUGH_REPLICAS: tr(
        "Messages are rejected since there are fewer in-sync replicas than required."
    ),
    ErrorCode.INVALID_GROUP_ID: tr("The configured groupId is invalid."),
    ErrorCode.UNKNOWN_MEMBER_ID: tr("The coordinator is not aware of this member."),
    ErrorCode.REBALANCE_IN_PROGRESS: tr("The group is rebalancing, so a rejoin is needed."),
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: tr("Topic authorization failed."),
    ErrorCode.GROUP_AUTHORIZATION_FAILED: tr("Group authorization failed."),
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: tr("Cluster authorization failed."),
    ErrorCode.TOPIC_ALREADY_EXISTS: tr("Topic with this name already exists."),
    ErrorCode.INVALID_PARTITIONS: tr("Number of partitions is below 1."),
    ErrorCode.INVALID_REPLICATION_FACTOR: tr(
        "Replication factor is below 1 or larger than the number of available brokers."
    ),
    ErrorCode.INVALID_REPLICA_ASSIGNMENT: tr("Replica assignment is invalid."),
    ErrorCode.INVALID_CONFIG: tr("Configuration is invalid."),
    ErrorCode.POLICY_VIOLATION: tr("Request parameters do not satisfy the configured policy."),
    ErrorCode.SECURITY_DISABLED: tr("Security features are disabled."),
    ErrorCode.KAFKA_STORAGE_ERROR: tr("Disk error when trying to access log file on the disk."),
    ErrorCode.NON_EMPTY_GROUP: tr("The group is not empty."),
    ErrorCode.GROUP_ID_NOT_FOUND: tr("The group id does not exist."),
    ErrorCode.TOPIC_DELETION_DISABLED: tr("Topic deletion is disabled."),
    ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE: tr("The preferred leader was not available."),
    ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE: tr(
        "Eligible topic partition leaders are not available."
    ),
    ErrorCode.ELECTION_NOT_NEEDED: tr("Leader election not needed for topic partition."),
    ErrorCode.NO_REASSIGNMENT_IN_PROGRESS: tr("No partition reassignment is in progress."),
    ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC: tr(
        "Deleting offsets of a topic is forbidden while the consumer group is actively "
        "subscribed to it."
    ),
    ErrorCode.TRANSACTIONAL_ID_NOT_FOUND: tr("The transactionalId could not be found"),
    ErrorCode.THROTTLING_QUOTA_EXCEEDED: tr("The throttling quota has been exceeded."),
    ErrorCode.RESOURCE_NOT_FOUND: tr(
        "A request illegally referred to a resource that does not exist."
    ),
}


class LossNotAllowed(Exception):
    """A change was not made, because it could delete records and the user has not accepted that."""

    CODE: Final = "LOSS_NOT_ALLOWED"  # in the REST API


def error_for_code(code: int, message: str | None = None) -> KafkaError:
    """Return the exception for a response's error code and optional message.

    Brokers write their messages in English. If the web console is shown in another language, a
    translated description of the error code is therefore put before the broker's message.
    """
    try:
        error_code = ErrorCode(code)
    except ValueError:  # a code from a newer Kafka version
        error_code = ErrorCode.UNKNOWN_SERVER_ERROR
    summary = _MESSAGES.get(code)
    if message and summary and message != summary:
        return KafkaError(error_code, with_summary(message, summary))
    return KafkaError(error_code, summary or message or error_name(code))


def raise_on_error(code: int, message: str | None = None) -> None:
    """Raise KafkaError unless ``code`` is NONE."""
    if code != ErrorCode.NONE:
        raise error_for_code(code, message)


def error_or_none(code: int, message: str | None = None) -> KafkaError | None:
    """Return the exception for an error code, or None if the code is NONE."""
    return None if code == ErrorCode.NONE else error_for_code(code, message)


def unwrap[K, V](results: Mapping[K, V | KafkaError], name: K) -> V:
    """Return ``results[name]``. If that entry is a KafkaError, raise it instead."""
    result = results[name]
    if isinstance(result, KafkaError):
        raise result
    return result
