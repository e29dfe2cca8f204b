"""Transaction coordinator loading: rebuilds the ids of one ``__transaction_state`` partition.

The last record of a transactional id holds its whole state. A tombstone means that it has expired.
"""

from kavka.broker.coordination.ownership import OwnedPartition
from kavka.broker.coordination.replay import StateReplay
from kavka.broker.transactions import records
from kavka.broker.transactions.table import TransactionTable
from kavka.broker.transactions.transaction import Transaction


class TransactionReplay(StateReplay):
    """A reader that rebuilds the transactional ids from a ``__transaction_state`` partition."""

    def __init__(self) -> None:
        super().__init__()
        self.transactions = TransactionTable()  # complete once loading has finished

    def _apply(
        self, key: bytes, value: bytes | None, headers: bytes, offset: int, producer_id: int | None
    ) -> None:
        transactional_id = records.read_key(key)
        if transactional_id is None:
            self.unknown_records += 1
        elif value is None:
            self.transactions.discard(transactional_id)
        else:
            self.transactions.put(Transaction(transactional_id, records.read_image(value, headers)))


class TransactionPartition(OwnedPartition):
    """A ``__transaction_state`` partition that this broker leads, with its transactional ids.

    The partition's leader epoch serves as the coordinator epoch in the transaction markers that are
    sent for these ids.
    """

    __slots__ = ("is_replicated", "transactions")

    def __init__(self, index: int, leader_epoch: int) -> None:
        super().__init__(index, leader_epoch)
        self.transactions = TransactionTable()  # empty unless the partition is being served
        self.is_replicated = False  # all loaded records are replicated

    @property
    def is_pending(self) -> bool:
        """True until the partition is loaded and replicated, or has failed to load."""
        return not self.is_replicated and not self.failed
