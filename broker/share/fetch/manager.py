"""The share partitions and share sessions of one broker (Kafka's ``SharePartitionManager``)."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.coordination.work_queue import WorkQueue
from kavka.broker.requests.request import Request
from kavka.broker.security.authorization import Operation, Resource, require
from kavka.broker.share.fetch.dead_letter_writer import DeadLetterWriter
from kavka.broker.share.fetch.in_flight import Acknowledgement, validate
from kavka.broker.share.fetch.partition import SharePartition
from kavka.broker.share.fetch.services import ShareFetchServices
from kavka.broker.share.fetch.sessions import (
    SessionPartition,
    ShareSession,
    ShareSessions,
    TopicIdPartition,
)
from kavka.broker.share.state.model import SharePartitionKey
from kavka.config.limits import GROUP_TEXT_CHARACTERS_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication.partitions.partition import Partition

if TYPE_CHECKING:
    from kavka.protocol.messages.k78_share_fetch import FetchTopic
    from kavka.protocol.messages.k79_share_acknowledge import AcknowledgeTopic

_MEMBER_ID_CHARACTERS_MAX: Final = 36

AcknowledgeResults = dict[TopicIdPartition, KafkaError | None]


def by_partition(
    topics: "Iterable[FetchTopic | AcknowledgeTopic]",
) -> dict[TopicIdPartition, list[Acknowledgement]]:
    """Return the partitions that a request lists, with their acknowledgements."""
    partitions: dict[TopicIdPartition, list[Acknowledgement]] = {}
    for topic in topics:
        for each in topic.partitions:
            ranges = partitions.setdefault((topic.topic_id, each.partition_index), [])
            ranges += each.acknowledgement_batches
    return partitions


class SharePartitionManager:
    """The entry point of the ShareFetch and ShareAcknowledge handlers."""

    def __init__(self, broker: ShareFetchServices, max_sessions: int) -> None:
        self._broker = broker
        self._groups: dict[str, dict[TopicIdPartition, SharePartition]] = {}
        self.sessions = ShareSessions(max_sessions, self._release)
        self.dead_letters = DeadLetterWriter(broker)
        self._lock_expiry = WorkQueue(broker.loop.call_later)

    def __len__(self) -> int:
        """Return the number of share partitions in memory."""
        return sum(map(len, self._groups.values()))

    def identify(
        self, request: Request, group_id: str | None, member_id: str | None
    ) -> tuple[str, str]:
        """Validate the group id and the member id of a request, and return both.

        Raises KafkaError if an id is invalid or the client lacks READ permission on the group.
        """
        if group_id is None:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "The group id is missing.")
        require(self._broker, request, Operation.READ, Resource.GROUP, group_id)
        if len(group_id) > GROUP_TEXT_CHARACTERS_MAX:  # no coordinator accepts such a group
            raise KafkaError(ErrorCode.INVALID_REQUEST, "The group id is too long.")
        if not member_id or len(member_id) > _MEMBER_ID_CHARACTERS_MAX:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, "The member id must have 1 to 36 characters."
            )
        return group_id, member_id

    def share_partition(
        self, request: Request, group_id: str, entry: SessionPartition
    ) -> SharePartition:
        """Return the group's share partition for a session entry, creating it if necessary.

        The state of the share partition may still be loading. Raises KafkaError if the client
        cannot fetch the partition from this broker.
        """
        partition = self._led_partition(request, entry.id)
        share = entry.share
        if share is None:
            share = entry.share = self._find(group_id, entry.id) or self._create(
                SharePartitionKey(group_id, *entry.id), partition
            )
            share.attach()
        elif (error := share.check()) is not None:
            entry.detach()
            raise KafkaError(error.code, error.message)
        return share

    def resume(self, key: SharePartitionKey) -> None:
        """Load a share partition that this broker leads, so that it writes its dead letters."""
        topic = self._broker.metadata.topic_name(key.topic_id)
        partition = None if topic is None else self._broker.replicas.find(topic, key.partition)
        if (
            partition is not None
            and partition.is_leader
            and partition.topic_id == key.topic_id
            and self._find(key.group_id, key[1:]) is None
        ):
            share = self._create(key, partition)
            share.attach()
            share.detach()

    def with_dead_letter_problems(self) -> list[SharePartition]:
        """Return the share partitions whose last attempt to write dead letters failed."""
        shares = (each for group in self._groups.values() for each in group.values())
        return [each for each in shares if each.dead_letter_problem is not None]

    def acknowledge(
        self,
        request: Request,
        session: ShareSession,
        acknowledgements: Mapping[TopicIdPartition, Sequence[Acknowledgement]],
        renewing: bool,
        done: Callable[[AcknowledgeResults], None],
    ) -> None:
        """Apply acknowledgements, and call ``done`` with the results once all of them are stored.

        ``done`` may be called before this method returns.
        """
        results: AcknowledgeResults = {}

        def finished(partition_id: TopicIdPartition, error: KafkaError | None) -> None:
            results[partition_id] = error
            if len(results) == len(acknowledgements):
                done(results)

        if not acknowledgements:
            done(results)
        for partition_id, ranges in acknowledgements.items():
            try:
                validate(ranges, renewing)
                self._led_partition(request, partition_id)
                if not ranges:
                    finished(partition_id, None)
                    continue
                share = self._find(session.group_id, partition_id)
                if share is None:
                    raise KafkaError(
                        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
                        "The group has no acquired records of this partition on this broker.",
                    )
                share.acknowledge(session.member_id, ranges, partial(finished, partition_id))
            except KafkaError as error:
                finished(partition_id, error.with_traceback(None))

    def _led_partition(self, request: Request, partition_id: TopicIdPartition) -> Partition:
        """Return a partition that this broker leads and the client may read, or raise."""
        broker, (topic_id, index) = self._broker, partition_id
        topic = broker.metadata.topic_name(topic_id)
        if topic is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
        if broker.authorizer is not None:
            require(broker, request, Operation.READ, Resource.TOPIC, topic)
        partition = broker.replicas.partition(topic, index)
        if partition.topic_id != topic_id:  # the topic is being recreated
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
        partition.require_leader()
        return partition

    def _find(self, group_id: str, partition_id: TopicIdPartition) -> SharePartition | None:
        shares = self._groups.get(group_id)
        share = None if shares is None else shares.get(partition_id)
        return share if share is not None and share.check() is None else None

    def _create(self, key: SharePartitionKey, partition: Partition) -> SharePartition:
        share = SharePartition(
            self._broker, key, partition, self.dead_letters, self._lock_expiry, self._forget
        )
        self._groups.setdefault(key.group_id, {})[key[1:]] = share
        return share

    def _forget(self, share: SharePartition) -> None:
        group_id, topic_id, index = share.key
        shares = self._groups[group_id]
        del shares[topic_id, index]
        if not shares:
            del self._groups[group_id]

    def _release(self, group_id: str, member_id: str) -> None:
        for share in list(self._groups.get(group_id, {}).values()):
            share.release(member_id)
