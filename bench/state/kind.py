"""The interface of a kind of state, and the requests that several kinds need."""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

from bench.measure import until
from bench.state.site import PREFIX, TIMEOUT, Site
from kavka.broker.coordination.ownership import partition_for
from kavka.protocol import headers
from kavka.protocol.messages import k10_find_coordinator as k10
from kavka.protocol.messages import k16_list_groups as k16
from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from kavka.protocol.schema import Message

Occasions = Mapping[str, Callable[[], object]]

GROUP_KEY: Final = 0
TRANSACTION_KEY: Final = 1
PRELOADED_PART: Final = 0.95
_PER_BATCH: Final = 100
_IN_FLIGHT: Final = 500


class Kind(ABC):
    """One kind of state on one broker. The constructor creates what the items depend on."""

    label: str
    tenfold: int  # the number of items at ten times the usual size
    is_stored = True  # whether it survives a restart

    def __init__(self, site: Site, size: int) -> None:
        self.site = site
        self.size = size
        self.created_ms = int(time.time() * 1000)

    def preload(self) -> int:
        """Store most items in bulk, if requests would take minutes. Return their number."""
        return 0

    @abstractmethod
    def build(self, numbers: range) -> None:
        """Create the items with these numbers, as clients do."""

    @abstractmethod
    def occasions(self) -> Occasions:
        """Return the events that may walk the items, in the order in which they must happen."""

    def is_loaded(self) -> bool:
        """Return whether a restarted broker, which is ready, has also loaded the items."""
        return True

    def create_topics(self, count: int, partitions: int) -> list[str]:
        """Create topics, and return their names."""
        names = [f"{PREFIX}topic-{number}" for number in range(count)]
        topics = [
            k19.CreatableTopic(name=name, num_partitions=partitions, replication_factor=1)
            for name in names
        ]
        for first in range(0, count, _PER_BATCH):
            some = topics[first : first + _PER_BATCH]
            request = k19.CreateTopicsRequest(topics=some, timeout_ms=int(TIMEOUT * 1000))
            response = self.site.client.call(request, k19.CreateTopicsResponse, 2)
            assert not any(each.error_code for each in response.topics), response
        return names

    def start_coordinator(self, key_type: int) -> None:
        """Create a coordinator's internal topic."""
        request = k10.FindCoordinatorRequest(key=PREFIX, key_type=key_type)
        wait(lambda: not self.site.client.call(request, k10.FindCoordinatorResponse, 1).error_code)

    def load_records(self, topic: str, entries: Iterable[tuple[str, bytes, bytes]]) -> None:
        """Write (id, key, value) entries to a coordinator's topic, and restart to load them."""
        admin = self.site.admin
        admin.client_id = "__admin_client"  # the only one that may write to internal topics
        partitions: list[list[Record]] = [[] for _ in admin.metadata([topic]).topics[0].partitions]
        for owner, key, value in entries:
            records = partitions[partition_for(owner, len(partitions))]
            records.append(Record(len(records) % _PER_BATCH, self.created_ms, key, value))
        for index, records in enumerate(partitions):
            for first in range(0, len(records), _PER_BATCH):
                batch = build_batch(records[first : first + _PER_BATCH], base_offset=0)
                (response,) = admin.produce(topic, batch, partition=index).responses
                assert not response.partition_responses[0].error_code, response
        self.reload()

    def reload(self) -> None:
        """Restart the broker and its console."""
        self.site.restart({})
        self.await_loaded()
        self.site.start_console()

    def await_loaded(self) -> None:
        self.site.settle()  # so that few polls add to the CPU time
        wait(self.is_loaded)

    def list_groups(self, *states: str) -> k16.ListGroupsResponse:
        request = k16.ListGroupsRequest(states_filter=list(states))
        return self.site.client.call(request, k16.ListGroupsResponse, 5)

    def call_all[ResponseT: Message](
        self, requests: Iterable[Message], response_class: type[ResponseT], version: int
    ) -> Iterator[ResponseT]:
        """Send many small requests without waiting for each, and yield their responses."""
        client = self.site.client
        frames = (
            headers.encode_request(each.API_KEY, version, 1, "bench", each) for each in requests
        )
        while some := list(islice(frames, _IN_FLIGHT)):
            client.socket.sendall(b"".join(some))
            for _ in some:
                yield client.receive(response_class, version)


def wait(condition: Callable[[], object]) -> None:
    """Poll a condition so rarely that its requests cost the broker little."""
    until(condition, TIMEOUT, interval=0.5)
