"""The transactional ids of one partition of ``__transaction_state``, rebuilt from its records.

The last record of an id holds its whole state; a tombstone means that it has expired.
"""

from kavka.broker.coordination.replay import StateReplay
from kavka.broker.transactions import records
from kavka.broker.transactions.messages import TransactionImage


class Replay(StateReplay):
    """The transactional ids of a partition, as far as its batches have been fed in."""

    def __init__(self) -> None:
        super().__init__()
        self._images: dict[str, TransactionImage] = {}

    @property
    def images(self) -> dict[str, TransactionImage]:
        """The result, by transactional id. Reading it finishes the replay."""
        self.finish()
        return self._images

    def _apply(self, key: bytes, value: bytes | None, offset: int, producer_id: int | None) -> None:
        transactional_id = records.read_key(key)
        if transactional_id is None:
            self.unknown_records += 1
        elif value is None:
            self._images.pop(transactional_id, None)
        else:
            self._images[transactional_id] = records.read_value(value)
