"""The transfer of leader epochs whose first batches compaction has removed (*hidden* epochs).

A copy that took its epochs from the remaining batches would let them start too late, or lack them.
As the leader, it would then have its followers truncate too little or too much. So a broker sends
its epochs with the records, behind the compaction bounds and encoded like them (``deletions.py``).
"""

from typing import Final

from kavka.protocol.messages.k01_fetch import PartitionData
from kavka.protocol.records.replicated import iter_headers
from kavka.storage.checkpoints import EpochEntry
from kavka.storage.log.log import Log
from kavka.storage.log.txn_index import AbortedTxn

# For each partition of a response. An epoch matters to the replicas that have been away since it
# began, so the newest epochs are sent.
EPOCHS_MAX: Final = 1000
EPOCH_BYTES: Final = 16  # in a response

_EPOCH_0: Final = -16  # the producer id that carries epoch 0; later epochs count down


def encode_epochs(log: Log, offset: int) -> list[AbortedTxn]:
    """Return the leader epochs that start at or past ``offset``, as aborted transactions."""
    entries = log.leader_epochs.newest_in(range(offset, log.log_end_offset), EPOCHS_MAX)
    return [AbortedTxn(_EPOCH_0 - epoch, start, 0, 0) for epoch, start in entries]


def has_epochs(data: PartitionData) -> bool:
    """Return whether any leader epochs were sent with ``data``."""
    return any(each.producer_id <= _EPOCH_0 for each in data.aborted_transactions or ())


def source_epochs(data: PartitionData) -> list[EpochEntry]:
    """Return the leader epochs that were sent with ``data``."""
    return [
        EpochEntry(_EPOCH_0 - each.producer_id, each.first_offset)
        for each in data.aborted_transactions or ()
        if each.producer_id <= _EPOCH_0
    ]


def find_hidden_start(log: Log, records: memoryview) -> int | None:
    """Return the position of the first batch that follows an offset gap in another leader epoch.

    ``records`` must continue the log. Raises KafkaError.
    """
    offset = log.log_end_offset
    epoch = log.leader_epochs.latest_epoch
    for position, header in iter_headers(records, offset):
        if header.leader_epoch != epoch and header.base_offset > offset:
            return position
        offset = header.next_offset
        epoch = header.leader_epoch
    return None
