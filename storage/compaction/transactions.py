"""Transaction tracking for the log cleaner. Kafka's ``CleanedTransactionMetadata``.

An aborted transaction's records are removed by the pass that reaches its marker. A marker is
removed ``delete.retention.ms`` after the first pass that finds no records of its transaction, so
that lagging consumers still read it.

This is a pure state machine that is fed batches and markers in log order.
"""

from collections.abc import Iterable

from kavka.protocol.records.batch import BatchHeader
from kavka.protocol.records.control import ControlType, EndTxnMarker
from kavka.storage.log.txn_index import AbortedTxn


class CleanedTransactions:
    """The current transaction of each producer during one scan of a log."""

    __slots__ = ("_aborted", "_committed", "_seen", "_upcoming")

    def __init__(self, aborted: Iterable[AbortedTxn]) -> None:
        """Create the tracker for one scan of a log.

        ``aborted`` must include all aborted transactions that the scan can encounter.
        """
        # A transaction may be listed twice, in the indexes of a segment and of its replacement.
        self._upcoming = sorted(set(aborted), key=lambda txn: txn.first_offset, reverse=True)
        self._aborted: dict[int, AbortedTxn] = {}  # by producer id; marker not reached yet
        self._seen: set[int] = set()  # producers in _aborted that still have a batch in the log
        self._committed: set[int] = set()  # producers with a batch in a committed transaction

    def _begin_up_to(self, offset: int) -> None:
        while self._upcoming and self._upcoming[-1].first_offset <= offset:
            txn = self._upcoming.pop()
            self._aborted.setdefault(txn.producer_id, txn)

    def on_data(self, header: BatchHeader) -> bool:
        """Process a data batch; return whether it belongs to an aborted transaction."""
        self._begin_up_to(header.last_offset)
        if not header.is_transactional:
            return False
        producer_id = header.producer_id
        if producer_id in self._aborted:
            self._seen.add(producer_id)
            return True
        self._committed.add(producer_id)
        return False

    def abort_offset(self, header: BatchHeader) -> int:
        """Return the offset of the marker for a batch that :meth:`on_data` has found aborted."""
        return self._aborted[header.producer_id].last_offset

    def on_marker(
        self, header: BatchHeader, marker: EndTxnMarker | None
    ) -> tuple[bool, AbortedTxn | None]:
        """Process a control batch; return ``(removable, aborted_transaction)``.

        The marker is removable if the scan saw no data batch of the marker's transaction.

        The second value is set only if the transaction was aborted and the scan saw some of its
        batches. The caller must then add the transaction to the new segment's transaction index.
        The current cleaning pass removes the aborted batches (except an active producer's last
        batch), and a later pass removes the marker.
        """
        self._begin_up_to(header.last_offset)
        if header.records_count == 0:  # emptied by an earlier pass
            return True, None
        if marker is None:  # another type of control record
            return False, None
        producer_id = header.producer_id
        if marker.type is ControlType.COMMIT:
            found = producer_id in self._committed
            self._committed.discard(producer_id)
            return not found, None
        txn = self._aborted.pop(producer_id, None)
        found = producer_id in self._seen
        self._seen.discard(producer_id)
        return not found, txn if found else None
