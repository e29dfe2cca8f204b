"""The consumers that have started at the end of a partition, and have not committed there.

Such a consumer would skip the records that a sweep holds back for a rebalance. It may start before
chaos does, so its requests are always observed.
"""

import threading
from collections.abc import Iterable
from typing import Final

from kavka.protocol.messages.k02_list_offsets import EARLIEST
from kavka.testing.messages.targets import ClientRequest, Target

_ENTRIES_MAX: Final = 10_000
_STREAMS_CLIENT: Final = "-StreamThread-"  # in each client id of Kafka Streams

_Reader = tuple[str, str | None, int | None]  # a client id, a topic and a partition


class StartingPoints:
    """An observer of where clients would resume after a rebalance. Thread-safe."""

    APIS: Final = (2, 8, 9)  # ListOffsets, OffsetCommit, OffsetFetch

    def __init__(self) -> None:
        self._starts_at_end: dict[_Reader, bool] = {}
        self._lock = threading.Lock()

    def on_request(self, request: ClientRequest) -> None:
        """Observe a request of one of the ``APIS``. Raises MalformedFrame."""
        with self._lock:
            if request.api == "OffsetCommit":
                for each in request.targets:
                    self._note((request.client_id, each.topic, each.partition), False)
            elif request.api == "OffsetFetch":
                self._on_offset_fetch(request)
            elif request.is_supported:
                self._on_list_offsets(request)

    def _on_offset_fetch(self, request: ClientRequest) -> None:
        """Forget a client's starting points, since another consumer may now have its id.

        A thread of Kafka Streams has an id of its own. It fetches its offsets again once it has
        started, and then looks up the ends for its lag.
        """
        if _STREAMS_CLIENT not in request.client_id:
            for each in request.targets:
                self._starts_at_end.pop((request.client_id, each.topic, each.partition), None)

    def _on_list_offsets(self, request: ClientRequest) -> None:
        for topic in request.body.topics:
            for each in topic.partitions:
                key = request.client_id, topic.name, each.partition_index
                wanted_only_end = self._starts_at_end.get(key, True)
                self._note(key, wanted_only_end and each.timestamp != EARLIEST)

    def _note(self, key: _Reader, starts_at_end: bool) -> None:
        if key in self._starts_at_end or len(self._starts_at_end) < _ENTRIES_MAX:
            self._starts_at_end[key] = starts_at_end

    def would_skip(self, client_id: str, targets: Iterable[Target]) -> bool:
        """Return whether a client would resume at the end of any partition of these topics."""
        readers = {(client_id, each.topic) for each in targets}
        with self._lock:
            return any(
                starts_at_end and (client, topic) in readers
                for (client, topic, _), starts_at_end in self._starts_at_end.items()
            )
