"""The event ``add-partitions``."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from kavka.testing.chaos.logs import end_offsets, leader_log
from kavka.testing.chaos.occasions import Occasions
from kavka.testing.chaos.plan import Event
from kavka.testing.chaos.reach import Miss
from kavka.testing.messages.targets import ClientRequest, Target

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_EMPTY_PARTITION: Final = (
    "The partition that was added to {} got no record. After the first result, write records with "
    "many different keys, from a new producer or with seed(), and wait for their results"
)


class AddedPartitions:
    """The partitions that chaos has added, and the clients that lack them. Not thread-safe."""

    def __init__(self, occasions: Occasions, brokers: Callable[[], Sequence["Broker"]]) -> None:
        self._occasions = occasions
        self._brokers = brokers
        self._outdated: dict[str | None, set[str]] = {}  # client ids by topic
        self._empty: set[Target] = set()

    def is_due(self, topic: str) -> bool:
        """Count an occasion to add a partition. No operator moves the keys of a compacted topic."""
        logs = (leader_log(each, Target(None, topic, 0)) for each in self._brokers())
        if any(log is not None and log.config.compact for log in logs):
            return False
        return self._occasions.is_due(Event.ADD_PARTITIONS, topic)

    def on_added(self, topic: str, clients: set[str]) -> None:
        """Note that a topic has grown while these clients were running."""
        self._outdated[topic] = set(clients)
        if partitions := end_offsets(self._brokers(), {topic}):
            self._empty.add(max(partitions))

    def must_refresh(self, fetch: ClientRequest) -> bool:
        """Return whether a client lacks a partition of a topic that it reads, once for each."""
        for _, topic, _ in fetch.targets:
            if fetch.client_id in self._outdated.get(topic, ()):
                self._outdated[topic].remove(fetch.client_id)
                return True
        return False

    def forget_written(self) -> None:
        """Forget the partitions that have a record by now."""
        ends = end_offsets(self._brokers(), {each.topic for each in self._empty})
        self._empty = {each for each in self._empty if not ends.get(each)}

    def misses(self) -> list[Miss]:
        """Return the topics whose new partition has no record."""
        self.forget_written()
        topics = sorted(f"topic {each.topic!r}" for each in self._empty)
        advice = _EMPTY_PARTITION.format(" and ".join(topics))
        return [Miss(Event.ADD_PARTITIONS, each, advice) for each in topics]

    def tried(self) -> list[str]:
        """Name the topics whose new partition has a record."""
        self.forget_written()
        empty = {each.topic for each in self._empty}
        return [f"topic {each!r}" for each in self._outdated if each not in empty]
