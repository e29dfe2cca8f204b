"""The stored state of one share partition, and its reconstruction from the state topic."""

from collections.abc import Iterable

from kavka.broker.coordination.journal import KeyValue
from kavka.broker.coordination.ownership import OwnedPartition
from kavka.broker.coordination.replay import StateReplay
from kavka.broker.share.state.batches import from_encoded, merge
from kavka.broker.share.state.model import UNKNOWN, SharePartitionKey, ShareState, StateBatch
from kavka.protocol.records import share_state as formats
from kavka.protocol.records.batch import BatchHeader, parse_records
from kavka.protocol.records.share_state import (
    SNAPSHOT,
    UPDATE,
    ShareSnapshotValue,
    ShareUpdateValue,
    StoredBatch,
)


class StoredState:
    """The latest snapshot of a share partition with its updates applied (``ShareGroupOffset``)."""

    __slots__ = (
        "batches",
        "completed",
        "created_ms",
        "key_fields",
        "leader_epoch",
        "snapshot_epoch",
        "start_offset",
        "state_epoch",
        "updates",
    )

    def __init__(
        self, key_fields: bytes, state: ShareState, snapshot_epoch: int, created_ms: int
    ) -> None:
        self.key_fields = key_fields
        self.state_epoch = state.state_epoch
        self.leader_epoch = state.leader_epoch
        self.start_offset = state.start_offset
        self.completed = state.delivery_complete_count
        self.batches: list[StateBatch] = []
        merge(self.batches, state.batches, state.start_offset)
        self.snapshot_epoch = snapshot_epoch
        self.created_ms = created_ms
        self.updates = 0  # since the latest snapshot

    def state(self, batches: Iterable[StateBatch] = ()) -> ShareState:
        """Return this state as a ``ShareState``, with ``batches`` replacing the stored batches."""
        return ShareState(
            self.state_epoch, self.leader_epoch, self.start_offset, self.completed, tuple(batches)
        )

    def apply(self, update: ShareState) -> None:
        """Apply an update but ignore its state epoch, because only snapshots store that epoch."""
        if update.leader_epoch != UNKNOWN:
            self.leader_epoch = update.leader_epoch
        if update.start_offset != UNKNOWN:
            self.start_offset = update.start_offset
        self.completed = update.delivery_complete_count
        merge(self.batches, update.batches, self.start_offset)
        self.updates += 1

    def successor(self, now_ms: int) -> "StoredState":
        """Return a copy that can be changed and then written as the next snapshot."""
        copy = StoredState(self.key_fields, self.state(), self.snapshot_epoch + 1, now_ms)
        copy.batches = self.batches.copy()
        return copy

    def snapshot_record(self, now_ms: int) -> KeyValue:
        value = ShareSnapshotValue(
            snapshot_epoch=self.snapshot_epoch,
            state_epoch=self.state_epoch,
            leader_epoch=self.leader_epoch,
            start_offset=self.start_offset,
            delivery_complete_count=self.completed,
            create_timestamp=self.created_ms,
            write_timestamp=now_ms,
            state_batches=_encoded(self.batches),
        )
        return SNAPSHOT + self.key_fields, formats.encode_value(value)

    def update_record(self, update: ShareState) -> KeyValue:
        value = ShareUpdateValue(
            snapshot_epoch=self.snapshot_epoch,
            leader_epoch=update.leader_epoch,
            start_offset=update.start_offset,
            delivery_complete_count=update.delivery_complete_count,
            state_batches=_encoded(update.batches),
        )
        return UPDATE + self.key_fields, formats.encode_value(value)

    def tombstone(self) -> KeyValue:
        return SNAPSHOT + self.key_fields, None


def _encoded(batches: Iterable[StateBatch]) -> list[StoredBatch]:
    return [
        StoredBatch(
            first_offset=first, last_offset=last, delivery_state=state, delivery_count=count
        )
        for first, last, state, count in batches
    ]


class StatePartition(OwnedPartition):
    """A ``__share_group_state`` partition that this broker leads, with its share partitions."""

    __slots__ = ("is_pruning", "missing_topics", "states", "unpruned")

    def __init__(self, index: int, leader_epoch: int) -> None:
        super().__init__(index, leader_epoch)
        self.states: dict[SharePartitionKey, StoredState] = {}
        self.unpruned = 0  # records written since pruning last began
        self.is_pruning = False
        self.missing_topics: set[bytes] = set()  # ids that the last periodic check did not find


class ShareStateReplay(StateReplay):
    """A reader that rebuilds share partition states from a ``__share_group_state`` partition.

    It decodes only the latest snapshot of each share partition and the updates after that snapshot.
    """

    def __init__(self) -> None:
        super().__init__()
        self.states: dict[SharePartitionKey, StoredState] = {}
        self.records = 0
        self._updates: dict[bytes, list[bytes]] = {}  # since the latest snapshot, by key fields

    def _feed_records(self, data: bytes, header: BatchHeader) -> None:
        for record in parse_records(data, header):
            self.records += 1
            key = record.key or b""
            if key.startswith(SNAPSHOT):
                for superseded in self._updates.pop(key[2:], ()):
                    self._latest.pop(superseded, None)
            elif key.startswith(UPDATE) and record.value is not None:
                # Updates do not supersede each other, so each gets a key of its own.
                updates = self._updates.setdefault(key[2:], [])
                key += record.offset.to_bytes(8, "big")
                updates.append(key)
            else:
                self.unknown_records += 1
                continue
            self._set(key, record.offset, record.value)

    def _apply(
        self, key: bytes, value: bytes | None, headers: bytes, offset: int, producer_id: int | None
    ) -> None:
        is_update = key.startswith(UPDATE)
        fields = formats.decode_key(key[:-8] if is_update else key)
        name = SharePartitionKey(fields.group_id, fields.topic_id, fields.partition)
        if value is None:
            self.states.pop(name, None)
        elif not is_update:
            snapshot = formats.decode_value(ShareSnapshotValue, value)
            state = _decoded(snapshot, snapshot.state_epoch)
            self.states[name] = StoredState(
                key[2:], state, snapshot.snapshot_epoch, snapshot.create_timestamp
            )
        elif name in self.states:
            self.states[name].apply(_decoded(formats.decode_value(ShareUpdateValue, value), 0))


def _decoded(value: ShareSnapshotValue | ShareUpdateValue, state_epoch: int) -> ShareState:
    return ShareState(
        state_epoch=state_epoch,
        leader_epoch=value.leader_epoch,
        start_offset=value.start_offset,
        delivery_complete_count=value.delivery_complete_count,
        batches=from_encoded(value.state_batches),
    )
