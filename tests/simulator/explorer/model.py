"""The acknowledged writes, and which of them the guarantees still protect.

The model avoids no failure. ``Model.expose`` is the table in ``docs/reference/guarantees.md``.
"""

import itertools
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from math import inf

from kavka.protocol.topics import GROUP_METADATA_TOPIC as OFFSETS
from kavka.protocol.topics import SHARE_GROUP_STATE_TOPIC as SHARE_STATE
from kavka.protocol.topics import TRANSACTION_STATE_TOPIC as TRANSACTIONS
from kavka.protocol.topics import TopicPartition
from tests.simulator.explorer.exposure import NEVER, Exposure, Loss, Replicas
from tests.simulator.explorer.features import BRIEF_TOMBSTONE_RETENTION, DAY, HOUR, topic_configs
from tests.simulator.explorer.schedule import Topic
from tests.simulator.explorer.site import Site
from tests.simulator.node import Node
from tests.simulator.world import InvariantViolation

NO_OFFSET = -1
DEFAULT_RETENTION = 3 * DAY
OFFSET_RETENTION = 7 * DAY
TOMBSTONE_RETENTION = PRODUCER_RETENTION = DAY


class BrokenPromise(InvariantViolation):
    """A violation of the guarantees. The text before its colon names the promise."""


@dataclass(eq=False)
class Transaction:
    topics: set[str] = field(default_factory=lambda: {TRANSACTIONS})
    is_synced: bool = True
    committed: bool | None = False  # None while a commit has no known result
    finished_at: float = inf  # by then, all its markers were written
    loss: Loss = Loss.NONE  # the worst exposure of its topics
    has_lost_writes: bool = False  # a new leader lacked a batch that may have been part of it

    @property
    def is_exposed(self) -> bool:
        return self.loss > (Loss.UNSYNCED if self.is_synced else Loss.NONE)

    @property
    def is_whole(self) -> bool:
        return not (self.is_exposed and self.has_lost_writes)


@dataclass(eq=False)
class Write:
    """A record that a producer has sent."""

    serial: int
    key: bytes
    value: bytes | None = field(repr=False)
    sent_at: float
    transaction: Transaction | None
    may_be_lost: bool = False
    offset: int | None = None  # once it was acknowledged or read
    is_implied: bool = False  # a later batch of its producer was acknowledged, but it was not
    stored_at: float = inf
    retried_until: float = inf  # its acknowledgement, or the first inspection that found it
    missed_at: float = inf  # when an inspection first found it absent

    def may_be_duplicated(self, now: float) -> bool:
        """Return whether its retries have outlasted ``producer.id.expiration.ms``."""
        return min(self.retried_until, now) - self.sent_at >= PRODUCER_RETENTION

    @property
    def may_be_visible(self) -> bool:
        owner = self.transaction
        return owner is None or owner.committed is not False or not owner.is_whole

    @property
    def is_promised(self) -> bool:
        """Whether consumers must get it, unless a policy or a request has deleted it."""
        owner = self.transaction
        is_committed = owner is None or (owner.committed is True and owner.is_whole)
        return self.offset is not None and is_committed and not self.may_be_lost


class Position:
    """The offsets that a group outside transactions may have for one partition."""

    def __init__(self) -> None:
        self.current = {NO_OFFSET}
        self.unconfirmed: set[int] = set()  # commits without a response
        self.committed_at = inf
        self._since_sync = {NO_OFFSET}
        self._all = {NO_OFFSET}
        self._synced_at = inf
        self._loss = Loss.NONE  # since the latest commit began
        self._may_be_lowered = False  # likewise

    @property
    def highest(self) -> int:
        """The highest offset that was ever sent."""
        return max(self._all | self.unconfirmed)

    def begin(self, offset: int, now: float) -> None:
        self.expire(now)
        self.unconfirmed.add(offset)
        self._all.add(offset)
        self._loss = Loss.NONE
        self._may_be_lowered = False
        self.committed_at = min(self.committed_at, now)

    def confirm(self, offset: int, began_at: float) -> None:
        self.unconfirmed.discard(offset)
        earlier = (self.current | self.unconfirmed) - {NO_OFFSET}
        is_first_or_rewind = all(offset < each for each in earlier)
        if is_first_or_rewind:
            self._since_sync = set()
            self._synced_at = began_at
        self._since_sync.add(offset)
        self.current = {offset}
        self.committed_at = began_at
        self.fall_back(self._loss)
        if self._may_be_lowered:
            self.lower()

    def lower(self) -> None:
        """Allow for a broker that lowers the offset to the end of a shortened log."""
        self._may_be_lowered = True
        lower_offsets = range(max(self.current | self.unconfirmed))
        for offsets in (self.current, self._since_sync, self._all):
            offsets.update(lower_offsets)

    def fall_back(self, loss: Loss) -> None:
        self._loss = max(self._loss, loss)
        if loss is Loss.ANYTHING:
            self._since_sync |= self._all
        if loss:
            self.current |= self._since_sync
            self.committed_at = min(self.committed_at, self._synced_at)

    def expire(self, now: float) -> None:
        if now - self.committed_at >= OFFSET_RETENTION:
            self.current.add(NO_OFFSET)


class Ledger:
    """The history of one topic, from its creation to its deletion."""

    def __init__(self, topic: Topic, since: float) -> None:
        self.since = since
        self.topic = topic
        self.name = topic.name
        self.is_synced = "synced" in topic.features
        self.is_compacted = "compacted" in topic.features
        self.retention = inf if self.is_compacted else DEFAULT_RETENTION
        if "short-retention" in topic.features:
            self.retention = HOUR
        self.tombstone_retention = TOMBSTONE_RETENTION
        if "brief-tombstones" in topic.features:
            self.tombstone_retention = BRIEF_TOMBSTONE_RETENTION
        self.configs = topic_configs(topic.features, topic.replicas)
        self.unconfirmed_configs: set[tuple[str, str]] = set()
        self.is_open = False  # it exists, and no deletion was requested
        self.writes: dict[int, Write] = {}  # by serial
        self.deleted_before = 0
        self.exposures = 0  # those that may have taken records
        self.exposed_at = NEVER
        self.may_have_lost_flushed_records = False
        self.has_namesake = False  # a deleted one, whose leader may not know of that
        self.highest_end = 0  # of any leader's log
        self.known_by_marker: set[int] = set()  # producers unknown to a replica until their marker
        # the consumer group
        self.position = Position()
        self.last_commit_at = 0.0
        self.consumed: set[int] = set()
        self.highest_stale_offset = NO_OFFSET  # commits up to it may stand for lost records
        self.may_have_lowered_offsets = False
        self.group_may_skip_below = 0  # the highest stale offset from which it has resumed
        # the offsets of transactions, each with the time of its request
        self.transactional_offsets: list[tuple[Transaction, int, float]] = []
        self.unconfirmed_transactional_offsets: set[int] = set()
        self.late_transactional_offsets: set[int] = set()  # sent for a deleted namesake
        # the share group
        self.has_share_group = False
        self.deliveries: Counter[bytes] = Counter()
        self.processed: set[bytes] = set()  # a member has tried to accept or reject them
        self.completed: set[bytes] = set()  # and the broker has confirmed that
        self.share_exposures = 0
        self.share_group_may_skip_below = 0

    def may_be_stale(self, committed: int) -> bool:
        """Return whether a group's offset may have been committed for records that are gone."""
        return committed <= self.highest_stale_offset

    def may_have_forgotten_producer(self, last: Write, now: float) -> bool:
        """Return whether a producer has expired, or its last record may have been deleted."""
        is_old = now - last.sent_at >= min(self.retention, PRODUCER_RETENTION)
        return is_old or (last.offset or 0) < self.deleted_before

    def may_have_been_hidden(self, write: Write, now: float) -> bool:
        """Return whether a consumer may have read a log that had a lost record in its place."""
        if not (self.is_compacted and self.may_have_lost_flushed_records):
            return False
        same_key = (each for each in self.writes.values() if each.key == write.key)
        lost_later = (each for each in same_key if each.may_be_lost and each.serial > write.serial)
        return any(
            each.serial in self.consumed or self.may_be_expired_tombstone(each, now)
            for each in lost_later
        )

    def may_be_expired_tombstone(self, write: Write, now: float) -> bool:
        """Return whether a write may have deleted its key, and been removed since."""
        is_old = now - write.sent_at >= self.tombstone_retention
        return write.value is None and write.may_be_visible and is_old

    def may_be_committed_beyond_end(self) -> bool:
        """Return whether a stale commit, as for a deleted namesake, may exceed the log's end."""
        end = max((each.offset + 1 for each in self.writes.values() if each.is_promised), default=0)
        highest = max(self.position.current | self.position.unconfirmed)
        return min(highest, self.highest_stale_offset) > end


class Model:
    """The ledgers of all topics, and the effect of each failure on them."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.ledgers: dict[str, Ledger] = {}
        self.transactions: list[Transaction] = []
        self.producer_ids: set[int] = set()
        self.producer_epochs: set[tuple[int, int]] = set()  # all that were issued, with the id
        self.may_have_strays = False  # after a fault of a disk, or a loss of records
        self.has_abandoned_request = False  # since the last inspection
        # By topic, when its leader may last have lost the state of producers.
        self.forgot_producers_at: dict[str, float] = defaultdict(lambda: NEVER)
        self.serials = itertools.count()
        self.replicas = {
            name: Replicas(site, name) for name in (OFFSETS, TRANSACTIONS, SHARE_STATE)
        }
        site.watch_states(self.update)

    def add_topic(self, topic: Topic) -> Ledger:
        """Begin a topic's ledger. Requests for its deleted namesake may still reach it."""
        ledger = Ledger(topic, self.site.world.now)
        if old := self.ledgers.get(topic.name):
            ledger.writes = {n: each for n, each in old.writes.items() if each.retried_until == inf}
            for each in ledger.writes.values():
                each.may_be_lost = True
                each.offset, each.stored_at = None, inf  # a consumer may have read it
            ledger.position.unconfirmed = set(old.position.unconfirmed)
            ledger.highest_stale_offset = ledger.position.highest
            ledger.has_namesake = True
            ledger.unconfirmed_configs = old.unconfirmed_configs
            ledger.unconfirmed_transactional_offsets = old.unconfirmed_transactional_offsets
            ledger.late_transactional_offsets = set(old.unconfirmed_transactional_offsets)
        self.ledgers[topic.name] = ledger
        self.forgot_producers_at[topic.name] = ledger.since
        replicas = self.replicas.setdefault(topic.name, Replicas(self.site, topic.name))
        replicas.may_elect_unclean = "unclean-elections" in topic.features
        replicas.survives_one_failure &= topic.replicas == 3
        return ledger

    def fail(self, node: Node, loss: Loss) -> None:
        self.may_have_strays = True
        for each in self.replicas.values():
            each.fail(node, loss)
        self.update()

    def write_back(self) -> None:
        for each in self.replicas.values():
            each.write_back()

    def note_recovery(self) -> None:
        """Note that an inspection has found all requests and transactions finished."""
        self.has_abandoned_request = False
        for transaction in self.transactions:
            transaction.finished_at = min(transaction.finished_at, self.site.world.now)
        for replicas in self.replicas.values():
            replicas.has_unclean_request = False

    def note_lost_batch(self, topic: str, written_at: float) -> None:
        """Note that a leader lacks a batch of some transaction, acknowledged or not."""
        for each in self.transactions:
            each.has_lost_writes |= topic in each.topics and each.finished_at >= written_at

    def update(self) -> None:
        for topic, replicas in self.replicas.items():
            for exposure in replicas.exposures():
                self.expose(topic, exposure)
            while replicas.rejoined:
                self._check_rejoined(topic, self.site.nodes[replicas.rejoined.pop()])

    def _check_rejoined(self, topic: str, node: Node) -> None:
        """Check that a follower has its records back, without waiting for its election."""
        ledger = self.ledgers.get(topic)
        log = node.log(TopicPartition(topic, 0))
        if ledger is None or not ledger.is_open or log is None:
            return
        for write in ledger.writes.values():
            if write.is_promised and write.offset >= log.log_end_offset:
                self.site.world.violation(f"incomplete ISR member: {node.broker_id} lacks {write}")
                return

    def expose(self, topic: str, exposure: Exposure) -> None:
        """Give up the promises that the guarantees do not make for this failure."""
        loss, safe_until = exposure
        self.may_have_strays = True
        if topic not in self.ledgers:
            self.forgot_producers_at[topic] = self.site.world.now
        if topic == TRANSACTIONS and loss is Loss.ANYTHING:
            self.producer_epochs = set()
        for each in self.transactions:
            if topic in each.topics and each.finished_at > safe_until:
                each.loss = max(each.loss, loss)
        for ledger in self.ledgers.values():
            if topic == OFFSETS:
                ledger.position.fall_back(loss)
            loses_records = topic == ledger.name and (loss is Loss.ANYTHING or not ledger.is_synced)
            if loses_records:
                self._expose_records(ledger, exposure)
            if ledger.may_be_committed_beyond_end():
                ledger.position.lower()
            late = (
                ledger.late_transactional_offsets
            )  # for a deleted namesake, so beyond the end too
            late.update(range(max(late, default=0)))
            if ledger.may_have_lowered_offsets and topic in (OFFSETS, ledger.name):
                ledger.position.lower()
            if loses_records or topic in (OFFSETS, SHARE_STATE):
                ledger.completed.clear()
                ledger.share_exposures += 1
            if loses_records and loss is Loss.ANYTHING:  # its state may cover the lost offsets
                ledger.share_group_may_skip_below = ledger.highest_end

    def _expose_records(self, ledger: Ledger, exposure: Exposure) -> None:
        ledger.exposures += 1
        ledger.exposed_at = self.forgot_producers_at[ledger.name] = self.site.world.now
        ledger.may_have_lost_flushed_records |= exposure.loss is Loss.ANYTHING
        for each in ledger.writes.values():
            each.may_be_lost |= each.stored_at > exposure.safe_until
        ledger.may_have_lowered_offsets = True
        lowers_offsets = self.site.is_standalone and exposure.loss is Loss.UNSYNCED
        if not lowers_offsets or ledger.position.unconfirmed:
            ledger.highest_stale_offset = ledger.position.highest
