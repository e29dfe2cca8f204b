"""The transactions that are open at the end of a segment, whose markers may be in the next one.

Unlike the replay of producer state, this changes no file and marks no damage.
"""

from collections.abc import Callable

from kavka.storage.integrity.survey import Damage
from kavka.storage.log.segment import Segment
from kavka.storage.log.segments import Segments
from kavka.storage.producers.entry import ProducerEntry

Snapshots = Callable[[int], list[ProducerEntry] | None]


def _open_in(snapshot: list[ProducerEntry]) -> dict[int, int]:
    """Return the first offset of each open transaction in a snapshot, by producer id."""
    ongoing = (each for each in snapshot if each.txn_first_offset >= 0)
    return {each.producer_id: each.txn_first_offset for each in ongoing}


class OpenTransactions:
    """A scan of one log. It reads no segment twice if it is asked in the order of the log."""

    def __init__(self) -> None:
        self._scanned = -1  # the base offset of the last segment that was read
        self._open: dict[int, int] = {}

    def after(
        self, segments: Segments, last: Segment, snapshots: Snapshots | None = None
    ) -> dict[int, int]:
        """Return the first offset of each transaction without an intact marker, by producer id.

        The scan ends with ``last``. It starts at the newest of the ``snapshots`` before that, or
        else reads the whole log. *Blocks.* Raises OSError.
        """
        if last.base_offset < self._scanned:
            self._scanned = -1
            self._open = {}
        unread = [each for each in segments if self._scanned < each.base_offset <= last.base_offset]
        for index in reversed(range(len(unread))):
            if snapshots and (snapshot := snapshots(unread[index].base_offset)) is not None:
                self._open = _open_in(snapshot)
                del unread[:index]
                break
        for segment in unread:
            self._scan(segment)
        self._scanned = last.base_offset
        return dict(self._open)

    def _scan(self, segment: Segment) -> None:
        was_open = segment.is_open
        for each in segment.survey(0, segment.base_offset):
            header = None if isinstance(each, Damage) else each.header
            if header is None or not header.is_transactional:
                continue
            if header.is_control:
                self._open.pop(header.producer_id, None)
            elif header.records_count:
                self._open.setdefault(header.producer_id, each.base_offset)
        if not was_open:
            segment.release()
