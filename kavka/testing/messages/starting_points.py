"""The consumers that have started at the end of a partition, and have not committed there.

Such a consumer would skip the records that a sweep holds back for a rebalance. It may start before
chaos does, so its requests are always observed.
"""

import threading
from collections.abc import Iterable
from typing import Final

from kavka.testing.messages.targets import ClientRequest, Target

_ENTRIES_MAX: Final = 10_000
_EARLIEST: Final = -2  # the timestamp with which ListOffsets asks for the start offset


class StartingPoints:
    """An observer of where clients would resume after a rebalance. Thread-safe."""

    APIS: Final = (2, 8, 9)  # ListOffsets, OffsetCommit, OffsetFetch

    def __init__(self) -> None:
        # By client id, topic and partition.
        self._starts_at_end: dict[tuple[str, str | None, int | None], bool] = {}
        self._lock = threading.Lock()

    def on_request(self, request: ClientRequest) -> None:
        """Observe a request of one of the ``APIS``. Raises MalformedFrame."""
        with self._lock:
            if request.api != "ListOffsets":  # a commit, or the lookup for a new assignment
                for each in request.targets:
                    self._starts_at_end.pop((request.client_id, each.topic, each.partition), None)
            elif request.is_supported:
                self._on_list_offsets(request)

    def _on_list_offsets(self, request: ClientRequest) -> None:
        for topic in request.body.topics:
            for each in topic.partitions:
                key = request.client_id, topic.name, each.partition_index
                if len(self._starts_at_end) < _ENTRIES_MAX:
                    wanted_only_end = self._starts_at_end.get(key, True)
                    self._starts_at_end[key] = wanted_only_end and each.timestamp != _EARLIEST

    def would_skip(self, client_id: str, targets: Iterable[Target]) -> bool:
        """Return whether a client would resume at the end of any partition of these topics."""
        readers = {(client_id, each.topic) for each in targets}
        with self._lock:
            return any(
                starts_at_end and (client, topic) in readers
                for (client, topic, _), starts_at_end in self._starts_at_end.items()
            )
