"""The batches that leaders have appended, which show whether a failure has really lost any."""

from collections import defaultdict
from typing import NamedTuple

from kavka.protocol.records.batch import HeaderFields, named_header
from kavka.replication.partitions.partition import Partition
from tests.simulator.explorer.model import TRANSACTIONS, Model


class _Batch(NamedTuple):
    last_offset: int
    leader_epoch: int
    written_at: float


class Appends:
    """The batches of transactions in each topic, which every new leader is searched for."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._site = model.site
        self._batches: dict[bytes, list[_Batch]] = defaultdict(list)  # by topic id

    def note(self, partition: Partition, headers: list[HeaderFields]) -> None:
        """Note that a leader has just appended batches."""
        topic, end, now = partition.topic, partition.log.log_end_offset, self._site.world.now
        if ledger := self._model.ledgers.get(topic):
            ledger.highest_end = max(ledger.highest_end, end)
        is_transactional = any(named_header(each).is_transactional for each in headers)
        if not is_transactional and topic != TRANSACTIONS:
            return
        state = self._site.state(topic)
        if state is None or state.leader != partition.node_id:  # its successor will never have them
            self._model.note_lost_batch(topic, now)
        self._batches[partition.topic_id].append(_Batch(end - 1, partition.leader_epoch, now))

    def compare(self, partition: Partition) -> None:
        """Tell the model of the batches that a broker lacks as it becomes the leader."""
        log, batches = partition.log, self._batches[partition.topic_id]
        while batches:
            last_offset, leader_epoch, written_at = batches[-1]
            is_in_log = last_offset < log.log_end_offset
            if is_in_log and log.leader_epochs.epoch_for_offset(last_offset) == leader_epoch:
                return
            self._model.note_lost_batch(partition.topic, written_at)
            batches.pop()
