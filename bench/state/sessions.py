"""The state of incremental fetches."""

from collections.abc import Callable
from functools import partial
from typing import Final

from bench.state.kind import Kind, Occasions
from bench.state.site import Site
from bench.wire import Client, batch_of, produce_frame
from kavka.protocol.messages import k01_fetch as k01

_PARTITIONS: Final = 100
_NEWCOMERS: Final = 100
_VERSION: Final = 12


class FetchSessions(Kind):
    """Consumers of the same 100 partitions. At the tenfold size, they fill the session cache."""

    label = "fetch sessions"
    tenfold = 1_000
    is_stored = False

    def __init__(self, site: Site, size: int) -> None:
        super().__init__(site, size)
        (self._topic,) = self.create_topics(1, _PARTITIONS)
        self._sessions: dict[Client, int] = {}
        self._epoch = 0

    def build(self, numbers: range) -> None:
        self._sessions = self._open(len(numbers))
        assert all(self._sessions.values()), "a consumer got no session"

    def occasions(self) -> Occasions:
        client = self.site.client
        write = partial(client.pump, [produce_frame(self._topic, 0, batch_of(200))], 1, self._topic)
        delete = partial(client.delete_topic, self._topic)
        return {
            "all wait, and a record arrives": partial(self._wake_all, 0, write),
            f"{_NEWCOMERS} more consumers start": partial(self._open, _NEWCOMERS),
            "all wait, and the topic is deleted": partial(self._wake_all, 1, delete),
        }

    def _open(self, count: int) -> dict[Client, int]:
        """Connect consumers that request a session, and return their session ids."""
        request = k01.FetchRequest(session_epoch=0, topics=self._positions(_PARTITIONS, 0))
        clients = [self.site.connect() for _ in range(count)]
        return {
            each: each.call(request, k01.FetchResponse, _VERSION).session_id for each in clients
        }

    def _wake_all(self, end_offset: int, event: Callable[[], object]) -> None:
        """Let all consumers wait, in partition 0 at ``end_offset``, until ``event`` wakes them."""
        self._epoch += 1
        for client, session_id in self._sessions.items():
            request = k01.FetchRequest(
                session_id=session_id,
                session_epoch=self._epoch,
                max_wait_ms=30_000,
                min_bytes=1,
                topics=self._positions(1, end_offset),
            )
            client.send(request, _VERSION)
        self.site.settle()
        event()
        for client in self._sessions:
            response = client.receive(k01.FetchResponse, _VERSION)
            assert response.responses, response

    def _positions(self, partitions: int, offset: int) -> list[k01.FetchTopic]:
        positions = [
            k01.FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=1 << 20)
            for index in range(partitions)
        ]
        return [k01.FetchTopic(topic=self._topic, partitions=positions)]
