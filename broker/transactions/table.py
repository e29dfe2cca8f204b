"""The transactional ids of one ``__transaction_state`` partition."""

from kavka.broker.coordination.work_queue import Job
from kavka.broker.transactions.model import TransactionState
from kavka.broker.transactions.transaction import Transaction


class TransactionTable:
    """All transactional ids, with an index of the few whose transaction is ongoing or prepared.

    Both dicts are read-only for callers.
    """

    __slots__ = ("by_id", "unfinished")

    def __init__(self) -> None:
        self.by_id: dict[str, Transaction] = {}
        self.unfinished: dict[str, Transaction] = {}

    def put(self, transaction: Transaction) -> None:
        """Add a transactional id, or take note that its state has changed."""
        name = transaction.transactional_id
        state = transaction.current.state
        self.by_id[name] = transaction
        if state is TransactionState.ONGOING or state.is_prepared:
            self.unfinished[name] = transaction
        else:
            self.unfinished.pop(name, None)

    def discard(self, transactional_id: str) -> None:
        """Remove a transactional id if it exists."""
        self.by_id.pop(transactional_id, None)
        self.unfinished.pop(transactional_id, None)

    def release(self) -> Job:
        """Empty the table, because freeing all of its ids at once would stall the event loop."""
        self.unfinished.clear()
        while self.by_id:
            self.by_id.popitem()
            yield 1
