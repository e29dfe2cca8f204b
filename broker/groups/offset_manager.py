"""Offset commits and offset fetches (Kafka's ``OffsetMetadataManager``)."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.broker.coordination.journal import Journal, KeyValueHeaders, TransactionalProducer
from kavka.broker.coordination.state_log import commit_error
from kavka.broker.groups import records
from kavka.broker.groups.consumer.group import ConsumerGroup
from kavka.broker.groups.consumer.member import TopicIdPartition
from kavka.broker.groups.consumer.topics import TopicSource
from kavka.broker.groups.loading import AnyGroup, GroupPartition
from kavka.broker.groups.lost_offsets import after_losses, lowered
from kavka.broker.groups.offsets.committed import LOG_END, CommittedOffset
from kavka.broker.groups.overdue_commits import OverdueCommits, PlacedCommit
from kavka.broker.synced_topics import AnySynced
from kavka.config import limits
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.groups.registry import GroupRegistry

log = get_logger("kavka.groups")

type PartitionErrors = dict[TopicPartition, ErrorCode]

ACKS_ALL: Final = -1


class CommitParams(NamedTuple):
    """The parameters of an OffsetCommit or, if ``producer`` is set, a TxnOffsetCommit request.

    ``knows_epochs`` (OffsetCommit v9+, TxnOffsetCommit v6+) means that the client understands the
    error codes of the consumer protocol.
    """

    group_id: str
    member_id: str
    instance_id: str | None
    generation: int
    offsets: Sequence[tuple[TopicPartition, CommittedOffset]]
    producer: TransactionalProducer | None = None
    knows_epochs: bool = True


class FetchedOffset(NamedTuple):
    """One partition of an OffsetFetch response. ``value`` is None if no offset is committed."""

    partition: TopicPartition
    value: CommittedOffset | None
    error: ErrorCode = ErrorCode.NONE


class OffsetManager:
    """Handler for the offset commits and offset fetches of the groups in ``registry``.

    ``purge_group`` deletes a group's offsets of deleted topics.
    """

    def __init__(
        self,
        registry: "GroupRegistry",
        journal: Journal,
        topics: TopicSource,
        purge_group: Callable[[GroupPartition, AnyGroup], None],
        any_synced: AnySynced,
    ) -> None:
        self._any_synced = any_synced
        self._purge_group = purge_group
        self._topics = topics
        self._registry = registry
        self._journal = journal
        self._settings = registry.settings
        self._overdue = OverdueCommits(journal)
        self._overdue_markers: set[tuple[int, int]] = set()  # log partition and producer id

    def on_loaded(self, owned: GroupPartition) -> None:
        """Find out when a loaded partition is replicated, if commits may skip that wait."""

        def settled(code: ErrorCode) -> None:
            owned.is_replicated = code is ErrorCode.NONE

        if self._settings.commit_required_acks != ACKS_ALL:
            self._journal.when_settled(owned.index, settled)

    # -- committing -------------------------------------------------------------------------

    def commit(self, commit: CommitParams, done: Callable[[PartitionErrors], None]) -> None:
        """Commit offsets; ``done`` gets an error per partition once the records are replicated.

        Transactional offsets become visible only through :meth:`end_transaction`.
        """
        error, group = self._may_commit(commit)
        if group is None:
            done({partition: error for partition, _ in commit.offsets})
            return
        of_predecessors = self._meant_for_predecessors(group, commit)
        if of_predecessors and commit.producer is not None:
            # The transaction must abort, or it would publish its output without these offsets.
            done({partition: ErrorCode.ILLEGAL_GENERATION for partition, _ in commit.offsets})
            return
        results: PartitionErrors = {}
        accepted: list[tuple[TopicPartition, CommittedOffset]] = []
        for partition, value in commit.offsets:
            if self._is_oversized(value):
                results[partition] = ErrorCode.OFFSET_METADATA_TOO_LARGE
            elif partition in of_predecessors:
                # As if it had come just before the deletion. Java would retry an error forever.
                results[partition] = ErrorCode.NONE
            else:
                accepted.append((partition, after_losses(value, self._topics.losses(*partition))))
        if accepted:
            self._append_commit(group, accepted, commit.producer, results, done)
        else:
            done(results)
        self._registry.discard_if_unused(group)

    def _meant_for_predecessors(self, group: AnyGroup, commit: CommitParams) -> set[TopicPartition]:
        """Return the partitions whose offsets are positions in a deleted topic of the same name.

        A member that still holds such a partition commits it by name. The new topic would inherit
        the offset, and the member would skip that many records.
        """
        if not isinstance(group, ConsumerGroup) or commit.member_id not in group.data.members:
            return set()
        member = group.data.members[commit.member_id]
        held = member.assignment_epochs
        doubtful = set()
        for partition, value in commit.offsets:
            if (self._topics.id_of(partition.topic), partition.partition) in held:
                continue
            # Epoch 0 proves nothing: a fixture starts even a recreated topic there.
            has_current_epoch = value.leader_epoch == self._topics.leader_epoch(*partition)
            has_read_new_topic = has_current_epoch and value.leader_epoch > 0
            if not has_read_new_topic:
                doubtful.add(partition)
        if not doubtful:
            return doubtful
        deleted = {
            (self._topics.former_name(each.topic_id), each.partition)
            for each in held
            if self._topics.is_deleted(each.topic_id)
        }
        # After a restart the name is unknown, and could be that of any subscribed topic.
        return {
            each
            for each in doubtful
            if each in deleted
            or (each.topic in member.topics and (None, each.partition) in deleted)
        }

    def _is_oversized(self, value: CommittedOffset) -> bool:
        longest = self._settings.max_offset_metadata_size
        return len(value.metadata) > longest or not _fits_record(value.metadata)

    def _may_commit(self, commit: CommitParams) -> tuple[ErrorCode, AnyGroup | None]:
        in_transaction = commit.producer is not None
        error = self._registry.status(commit.group_id, may_be_empty=not in_transaction)
        if error is not ErrorCode.NONE:
            return error, None
        group = self._registry.find(commit.group_id)
        if group is None:
            if self._registry.find_share(commit.group_id) is not None:
                return ErrorCode.GROUP_ID_NOT_FOUND, None
            if commit.generation >= 0:
                # The sender claims membership in a group that no longer exists.
                if commit.knows_epochs:
                    return ErrorCode.GROUP_ID_NOT_FOUND, None
                return ErrorCode.ILLEGAL_GENERATION, None
            try:
                group = self._registry.find_or_create(commit.group_id)
            except KafkaError as failure:
                return failure.code, None
        identity = commit.member_id, commit.instance_id, commit.generation
        if isinstance(group, ConsumerGroup):
            partitions = self._partitions_by_id(commit)
            if in_transaction:
                error = group.may_commit_in_transaction(
                    *identity, partitions, knows_epochs=commit.knows_epochs
                )
            else:
                error = group.may_commit(
                    commit.member_id,
                    commit.generation,
                    partitions,
                    knows_epochs=commit.knows_epochs,
                )
        elif in_transaction:
            error = group.may_commit_in_transaction(*identity)
        else:
            error = group.may_commit(*identity, self._registry.now())
        self._registry.watch(group)
        if error is ErrorCode.NONE:
            return error, group
        self._registry.discard_if_unused(group)
        return error, None

    def _partitions_by_id(self, commit: CommitParams) -> Iterator[TopicIdPartition]:
        """Yield the partitions of a commit with their topic ids; a deleted topic's id is empty."""
        known = self._topics.find(frozenset(partition.topic for partition, _ in commit.offsets))
        for (name, index), value in commit.offsets:
            if not self._is_oversized(value):
                yield TopicIdPartition(known[name].topic_id if name in known else b"", index)

    def _append_commit(
        self,
        group: AnyGroup,
        offsets: list[tuple[TopicPartition, CommittedOffset]],
        producer: TransactionalProducer | None,
        results: PartitionErrors,
        done: Callable[[PartitionErrors], None],
    ) -> None:
        owned = self._registry.owner_of(group.group_id)
        if owned.deletions and any(partition in owned.deletions for partition, _ in offsets):
            self._purge_group(owned, group)
        batch = [self._record(group, partition, value) for partition, value in offsets]
        if producer is None:
            # A lost forward commit repeats records. Losing any other could skip some.
            is_forward = group.offsets.is_forward
            sync = not all(is_forward(partition, value.offset) for partition, value in offsets)
        else:
            sync = self._any_synced(partition for partition, _ in offsets)
        # The loaded offset can be a rewind that is not replicated, and this commit its retry.
        may_skip_if_lost = sync or not owned.is_replicated
        acks_all = (
            producer is not None
            or self._settings.commit_required_acks == ACKS_ALL
            or (may_skip_if_lost and self._any_synced(partition for partition, _ in offsets))
        )
        placed: list[PlacedCommit] = []

        def apply(first: int) -> None:
            for position, (partition, value) in enumerate(offsets, first):
                placed.append((partition, value, position))
            if producer is None:
                for partition, value, position in placed:
                    group.offsets.begin(partition, position, value.offset)
                return
            # Register at append time: the marker's replication may be reported before ours.
            producer_id = producer.producer_id
            for partition, value, position in placed:
                group.offsets.put_transactional(producer_id, partition, value, position)
            owned.note_transaction(producer_id, group.group_id)
            if sync:
                owned.note_synced(producer_id, first)

        def respond(code: ErrorCode) -> None:
            error = commit_error(code)
            for partition, _ in offsets:
                results[partition] = error
            if producer is None:
                for partition, value, position in placed:
                    if code is ErrorCode.NONE:
                        group.offsets.finish(partition, position, value)
                    else:
                        group.offsets.discard(partition, position)
            done(results)

        def on_overdue(code: ErrorCode) -> None:
            if producer is None:  # otherwise the offsets are pending until their marker
                self._overdue.add(owned.index, group.offsets, placed)
            results.update((partition, commit_error(code)) for partition, _ in offsets)
            done(results)

        self._journal.write(
            owned.index,
            batch,
            respond,
            subject=group.group_id,
            apply=apply,
            on_overdue=on_overdue,
            producer=producer,
            acks_all=acks_all,
            sync=sync,
        )

    def _record(
        self, group: AnyGroup, partition: TopicPartition, value: CommittedOffset
    ) -> KeyValueHeaders:
        return (
            records.offset_key(group.group_id, partition),
            records.offset_value(value),
            records.offset_headers(self._topics.id_of(partition.topic), value),
        )

    def store_lowered(self, group_id: str) -> None:
        """Commit a group's lowered offsets, so that they no longer depend on the metadata.

        An offset that is not stored is still lowered when it is served.
        """
        group = self._registry.find(group_id)
        if group is None:
            return
        stale = self._registry.owner_of(group_id).stale_offsets(group)
        pending = group.offsets.unstable()  # a new commit would supersede these
        for partition, value in list(group.offsets):
            losses = self._topics.losses(*partition)
            lower = lowered(value, losses)
            if lower == value or partition in stale or partition in pending:
                continue
            log.warning(
                "Lowered a committed offset whose records were lost group=%.128s partition=%s "
                "from=%d to=%d",
                group_id,
                partition,
                value.offset,
                lower.offset,
            )
            offsets = [(partition, after_losses(lower, losses))]
            self._append_commit(group, offsets, None, {}, lambda _: None)

    # -- reading ----------------------------------------------------------------------------

    def fetch(
        self,
        group_id: str,
        partitions: Iterable[TopicPartition] | None,
        require_stable: bool = False,
    ) -> tuple[ErrorCode, list[FetchedOffset]]:
        """Handle OffsetFetch. If ``partitions`` is None, return all committed offsets.

        With ``require_stable`` (KIP-447), a partition with a pending commit gets
        UNSTABLE_OFFSET_COMMIT, and the client retries. It also retries while an election may be
        about to lower one of the offsets, because it would not ask again.
        """
        error = self._registry.status(group_id, may_be_empty=True)
        if error is not ErrorCode.NONE:
            return error, []
        owned = self._registry.owner_of(group_id)
        group = owned.groups.get(group_id)
        if group is None:
            return ErrorCode.NONE, [FetchedOffset(p, None) for p in partitions or ()]
        offsets = group.offsets
        stale = owned.stale_offsets(group)
        unstable = offsets.unstable() - stale if require_stable else ()
        if partitions is None:
            partitions = [partition for partition, _ in offsets if partition not in stale]
        fetched = []
        for partition in partitions:
            value = None if partition in stale else offsets.get(partition)
            if partition in unstable:
                fetched.append(FetchedOffset(partition, None, ErrorCode.UNSTABLE_OFFSET_COMMIT))
            elif value is None:
                fetched.append(FetchedOffset(partition, None))
            elif self._topics.expects_loss(*partition):
                return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, []
            else:
                losses = self._topics.losses(*partition)
                fetched.append(FetchedOffset(partition, lowered(value, losses)))
        return ErrorCode.NONE, fetched

    def may_fetch(self, group_id: str, member_id: str | None, epoch: int) -> ErrorCode:
        """Validate the member id and epoch of an OffsetFetch. Classic groups are not checked."""
        group = self._registry.find(group_id)
        if isinstance(group, ConsumerGroup):
            return group.may_fetch(member_id, epoch)
        return ErrorCode.NONE

    def is_synced(self, partition: int, producer_id: int) -> bool:
        """Return whether a producer's open transaction may have synced offsets.

        The pending offsets cannot tell, because their topic may have changed or gone since.
        """
        owned = self._registry.partition(partition)
        if owned is None or owned.loading or owned.failed:
            return True
        return producer_id in owned.synced_transactions

    def end_transaction(
        self, partition: int, producer_id: int, committed: bool, marker_offset: int = LOG_END
    ) -> None:
        """Commit or abort pending offsets for a transaction marker in ``__consumer_offsets``."""
        owned = self._registry.partition(partition)
        if owned is not None:
            owned.end_transaction(producer_id, committed, marker_offset)

    def end_transaction_when_replicated(
        self, partition: int, producer_id: int, committed: bool, marker_offset: int
    ) -> None:
        """Work like :meth:`end_transaction` once an overdue marker is replicated.

        The marker's retries add no wait, because it is the first marker that ends the transaction.
        """
        key = partition, producer_id

        def settled(code: ErrorCode) -> None:
            self._overdue_markers.remove(key)
            if code is ErrorCode.NONE:
                self.end_transaction(partition, producer_id, committed, marker_offset)

        if key not in self._overdue_markers:
            self._overdue_markers.add(key)
            self._journal.when_settled(partition, settled)


def _fits_record(metadata: str) -> bool:
    if len(metadata) <= limits.GROUP_TEXT_CHARACTERS_MAX:
        return True
    return len(metadata.encode()) <= limits.STRING_BYTES_MAX
