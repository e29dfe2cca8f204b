"""The topics, replicas and leader epochs that follow from the brokers' disks. No I/O."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from kavka.broker.cluster.recovery.survey import Copy, Survey
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.stale_disks.conflicting_logs import Fingerprints
from kavka.replication.znodes import StateNode, TopicNode

EPOCH_GAP: Final = 1000
"""The distance from the latest known leader epoch of any partition to the new one of all.

Epochs without records may be on no disk, including those from an earlier recovery. Clients may have
seen them, and ignore metadata with a lower epoch. Leaders likewise reject the markers of a
transaction coordinator with a lower epoch.
"""

_NO_ID: Final = znodes.encode_uuid(ZERO_UUID)


class StoredTopic(NamedTuple):
    """A topic as the outdated ZooKeeper has it, with the state of each partition that has one."""

    node: TopicNode
    states: Mapping[int, StateNode]

    @property
    def latest_epoch(self) -> int:
        return max((each.leader_epoch for each in self.states.values()), default=-1)


class PartitionPlan(NamedTuple):
    """The new state of a partition. ``end`` is its log end offset, or None if it has no log."""

    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    leader_epoch: int
    end: int | None


class TopicPlan(NamedTuple):
    """The new state of a topic. ``is_stored`` is true if ZooKeeper has this very topic."""

    topic_id: bytes
    partitions: Sequence[PartitionPlan]
    is_stored: bool
    was_compacted: bool  # at some time, as one of its logs shows


class Plan(NamedTuple):
    """The metadata to write."""

    topics: Mapping[str, TopicPlan]
    dropped: Sequence[str]  # topics that are in ZooKeeper but on no disk
    diverged: Sequence[Copy]  # logs with records that the chosen log lacks


class _Cluster(NamedTuple):
    """The facts that hold for all topics."""

    surveyed: Collection[int]
    ahead: Collection[int]  # see plan_recovery()
    behind: Collection[int]
    rejected: Collection[Copy]
    counts_changes: bool  # Kafka's disks do not, so they are never known to be ahead
    new_epoch: int


def plan_recovery(
    surveys: Sequence[Survey],
    stored: Mapping[str, StoredTopic],
    ahead: Collection[int],
    behind: Collection[int] = (),
    rejected: Collection[Copy] = (),
) -> Plan:
    """Decide on the metadata with which no log loses a record.

    ``ahead`` are the brokers that have seen changes which ZooKeeper lacks. Any other broker may
    have run on the outdated ZooKeeper, so its log can be newer and still be the wrong one.

    A recovery leaves no broker ahead. A later one finds its choices in ``stored``, which only a
    broker that is ahead can overrule, and in the logs that a command has ``rejected``. ZooKeeper
    does not vouch for brokers that are ``behind``, whose disks are older copies.
    """
    surveyed = {survey.broker_id for survey in surveys}
    by_topic: dict[str, list[Copy]] = {name: [] for name in stored}
    for survey in surveys:
        for copy in survey.copies:
            by_topic.setdefault(copy.topic, []).append(copy)
    counts_changes = any(survey.change_count for survey in surveys)
    new_epoch = _latest_epoch(surveys, stored) + EPOCH_GAP
    cluster = _Cluster(surveyed, ahead, behind, rejected, counts_changes, new_epoch)
    topics: dict[str, TopicPlan] = {}
    dropped: list[str] = []
    diverged: list[Copy] = []
    for name, copies in sorted(by_topic.items()):
        old = stored.get(name)
        if old is not None and not copies and surveyed >= _brokers_of(old.node):
            dropped.append(name)
            continue
        topics[name], losers = _plan_topic(old, copies, cluster)
        diverged += losers
    return Plan(topics, dropped, diverged)


def _latest_epoch(surveys: Sequence[Survey], stored: Mapping[str, StoredTopic]) -> int:
    on_disks = [copy.latest_epoch for survey in surveys for copy in survey.copies]
    in_zookeeper = [topic.latest_epoch for topic in stored.values()]
    return max([0, *on_disks, *in_zookeeper])


def _plan_topic(
    old: StoredTopic | None, copies: Sequence[Copy], cluster: _Cluster
) -> tuple[TopicPlan, list[Copy]]:
    """Plan the latest topic of one name. Also return the logs that conflict with it."""
    stored_id = old.node.topic_id if old else ZERO_UUID
    topic_id = _current_id(copies, old, cluster) or stored_id
    is_recreated = stored_id not in (topic_id, ZERO_UUID)
    stored = None if is_recreated else old

    def is_current(copy: Copy) -> bool:
        if copy.topic_id == _NO_ID:  # a log stores its topic id with its first record
            return copy.broker_id in cluster.ahead or not is_recreated
        return copy.topic_id == znodes.encode_uuid(topic_id)

    current = [copy for copy in copies if is_current(copy)]
    of_earlier_topics = [copy for copy in copies if not is_current(copy)]
    partitions, losers = _plan_partitions(current, stored, cluster)
    was_compacted = any(copy.was_compacted for copy in current)
    plan = TopicPlan(
        topic_id, partitions, is_stored=stored is not None, was_compacted=was_compacted
    )
    return plan, of_earlier_topics + losers


def _plan_partitions(
    copies: Sequence[Copy], stored: StoredTopic | None, cluster: _Cluster
) -> tuple[list[PartitionPlan], list[Copy]]:
    """Plan all partitions of a topic. Also return the logs that conflict with the chosen ones."""
    assigned = stored.node.partitions if stored else {}
    states = stored.states if stored and cluster.counts_changes else {}
    by_index: dict[int, list[Copy]] = {}
    for copy in copies:
        by_index.setdefault(copy.partition, []).append(copy)
    sibling = next(iter(by_index.values()), [])
    default_replicas = tuple(copy.broker_id for copy in sibling)
    partitions = []
    diverged = []
    for index in range(max((*by_index, *assigned), default=-1) + 1):
        replicas = tuple(assigned.get(index, ()))
        if logs := by_index.get(index):
            state = states.get(index)
            in_sync = (*state.complete, *state.last_known) if state else ()
            best = _best(logs, in_sync, cluster)
            partition, losers = _with_logs(logs, best, replicas, cluster.new_epoch)
            diverged += losers
        else:
            partition = _without_logs(replicas or default_replicas, cluster)
        partitions.append(partition)
    return partitions, diverged


def _without_logs(replicas: tuple[int, ...], cluster: _Cluster) -> PartitionPlan:
    # A broker that was not surveyed may have the records, so only it may lead.
    unsurveyed = tuple(each for each in replicas if each not in cluster.surveyed)
    return PartitionPlan(replicas, unsurveyed or replicas, cluster.new_epoch, None)


def partition_of(copy: Copy) -> TopicPartition:
    return TopicPartition(copy.topic, copy.partition)


def fingerprints_of(copies: Iterable[Copy]) -> Fingerprints:
    return {partition_of(copy): copy.fingerprint for copy in copies}


def _brokers_of(topic: TopicNode) -> set[int]:
    return {broker for replicas in topic.partitions.values() for broker in replicas}


def _current_id(copies: Sequence[Copy], old: StoredTopic | None, cluster: _Cluster) -> bytes | None:
    """Return the id of the latest topic with this name, or None if no log has an id."""
    named = [copy for copy in copies if copy.topic_id != _NO_ID]
    if not named:
        return None
    usable = [each for each in named if each not in cluster.rejected] or named
    confirmed_id = _confirmed_id(usable, old) if old and cluster.counts_changes else None
    ahead_of_zookeeper = [each for each in usable if each.broker_id in cluster.ahead]
    confirmed = [each for each in usable if each.topic_id == confirmed_id]
    most_credible = ahead_of_zookeeper or confirmed or usable
    newest = max(most_credible, key=lambda each: each.created_ms)
    return znodes.decode_uuid(newest.topic_id)


def _confirmed_id(copies: Iterable[Copy], old: StoredTopic) -> str | None:
    """Return ZooKeeper's topic id, unless a log may belong to a successor of that topic."""
    stored_id = znodes.encode_uuid(old.node.topic_id)
    others = (copy for copy in copies if copy.topic_id != stored_id)
    # A recreated topic starts above the leader epochs of the deleted one.
    may_be_recreated = any(copy.latest_epoch > old.latest_epoch for copy in others)
    return None if may_be_recreated else stored_id


def _with_logs(
    copies: Sequence[Copy], best: Copy, assigned: tuple[int, ...], epoch: int
) -> tuple[PartitionPlan, list[Copy]]:
    """Plan a partition that has logs. Also return the logs that conflict with the chosen one."""
    holders = sorted(copy.broker_id for copy in copies)
    replicas = assigned
    if not set(holders) <= set(assigned):
        first = best.partition % len(holders)  # spreads the preferred leaders
        replicas = (*holders[first:], *holders[:first])
    complete = {copy.broker_id for copy in copies if copy.end == best.end and continues(best, copy)}
    isr = tuple(each for each in replicas if each in complete)
    losers = [copy for copy in copies if not continues(best, copy)]
    return PartitionPlan(replicas, isr, epoch, best.end), losers


def _best(copies: Sequence[Copy], in_sync: Collection[int], cluster: _Cluster) -> Copy:
    """Return the log that has every acknowledged record.

    That is the log with the latest leader epoch, or a longer one that continues it. But two leaders
    may have acknowledged different records. The original history then wins: that of the brokers
    that are ahead, or else of those last ``in_sync`` according to ZooKeeper.
    """
    usable = [each for each in copies if each not in cluster.rejected] or copies
    best = max(usable, key=_rank)
    vouched_for = set(in_sync).difference(cluster.behind)
    for trusted in vouched_for.union(cluster.ahead), cluster.ahead:
        if best.broker_id not in trusted:
            rivals = [each for each in usable if each.broker_id in trusted and _rivals(each, best)]
            best = max(rivals, key=_rank, default=best)
    while longer := [copy for copy in copies if copy.end > best.end and continues(copy, best)]:
        best = max(longer, key=_rank)
    return best


def _rivals(copy: Copy, best: Copy) -> bool:
    """Return whether ``copy`` has committed records that ``best`` lacks."""
    return not continues(best, copy) and copy.high_watermark > _shared_end(best, copy)


def _rank(copy: Copy) -> tuple[int, int]:
    return copy.latest_epoch, copy.end


def continues(longer: Copy, shorter: Copy) -> bool:
    """Return whether ``shorter`` can follow ``longer`` without truncating records."""
    return shorter.end <= longer.start or shorter.end <= _shared_end(longer, shorter)


def _shared_end(one: Copy, other: Copy) -> int:
    """Return the offset up to which two logs are known to have the same history (KIP-101)."""
    if not one.epochs or not other.epochs:  # a log is empty, or has an old message format
        return min(one.end, other.end)
    ends = [epoch.start for epoch in other.epochs[1:]] + [other.end]
    theirs = {epoch.epoch: (epoch, end) for epoch, end in zip(other.epochs, ends, strict=True)}
    end = one.end
    for ours in reversed(one.epochs):
        if ours.epoch in theirs:
            twin, twin_end = theirs[ours.epoch]
            if ours.start == twin.start:
                same = None in (ours.timestamp, twin.timestamp) or ours.timestamp == twin.timestamp
            else:  # deleting old records moves the start of a log's first epoch
                same = max(ours.start, twin.start) <= max(one.start, other.start)
            if same:
                return min(end, twin_end)
        end = ours.start
    return 0
