"""The state of share groups."""

import time
from collections.abc import Sequence
from functools import partial
from typing import Final

from bench.state.kind import GROUP_KEY, Kind, Occasions, wait
from bench.state.site import PREFIX, Site
from bench.wire import Client, batch_of, produce_many_frame
from kavka.protocol.messages import k76_share_group_heartbeat as k76
from kavka.protocol.messages import k78_share_fetch as k78
from tests.support.wire_share_consumer import acquired

_TOPICS: Final = 10
_PARTITIONS: Final = 20  # per topic
_JOINING: Final = 50  # groups at a time
_LOCK_SECONDS: Final = 30  # the default of group.share.record.lock.duration.ms


class SharePartitions(Kind):
    """The partitions of share groups, which each have one consumer of one of ten topics."""

    label = "share partitions"
    tenfold = 20_000

    def __init__(self, site: Site, size: int) -> None:
        super().__init__(site, size)
        self._topics = self.create_topics(_TOPICS, _PARTITIONS)
        self._topic_ids = {name: site.client.topic_id(name) for name in self._topics}
        self._consumers: list[_Consumer] = []
        self.start_coordinator(GROUP_KEY)
        wait(self.is_loaded)
        self._join([-1])  # the first group creates the share coordinator's topic

    def build(self, numbers: range) -> None:
        groups = range(max(len(numbers) // _PARTITIONS, 1))
        for first in groups[::_JOINING]:
            self._consumers += self._join(groups[first : first + _JOINING])

    def _join(self, groups: Sequence[int]) -> list["_Consumer"]:
        consumers = []
        for number in groups:
            topic = self._topics[number % _TOPICS]
            group = f"{PREFIX}share-{number}"
            consumers.append(_Consumer(self.site.connect(), group, topic, self._topic_ids[topic]))

        def are_assigned() -> bool:
            for consumer in consumers:
                consumer.send_heartbeat()
            return {consumer.receive_heartbeat() for consumer in consumers} == {_PARTITIONS}

        wait(are_assigned)
        for consumer in consumers:
            consumer.send_fetch(max_wait_ms=20)
        for consumer in consumers:
            consumer.receive_fetch()
        return consumers

    def occasions(self) -> Occasions:
        return {
            "each delivers a record": self._deliver,
            "all locks expire": partial(time.sleep, _LOCK_SECONDS + 1),
            "all consumers fetch and disconnect": self._disconnect,
            "a topic is deleted": partial(self.site.client.delete_topic, self._topics[0]),
        }

    def is_loaded(self) -> bool:
        return not self.list_groups().error_code

    def _deliver(self) -> None:
        for topic in self._topics:
            frame = produce_many_frame(topic, range(_PARTITIONS), batch_of(200))
            self.site.client.pump([frame], 1, topic)
        self._acquire_all()

    def _acquire_all(self) -> None:
        for consumer in self._consumers:
            consumer.send_fetch(max_wait_ms=20_000)
        for consumer in self._consumers:
            assert consumer.receive_fetch() == _PARTITIONS

    def _disconnect(self) -> None:
        self._acquire_all()
        for consumer in self._consumers:
            consumer.client.socket.close()


class _Consumer:
    """The only member of a share group. It acknowledges nothing."""

    def __init__(self, client: Client, group: str, topic: str, topic_id: bytes) -> None:
        self.client = client
        self._ids = {"group_id": group, "member_id": "member"}
        self._topic = topic
        self._topic_id = topic_id
        self._assigned = 0
        self._member_epoch = 0
        self._session_epoch = 0

    def send_heartbeat(self) -> None:
        request = k76.ShareGroupHeartbeatRequest(
            **self._ids, member_epoch=self._member_epoch, subscribed_topic_names=[self._topic]
        )
        self.client.send(request, 1)

    def receive_heartbeat(self) -> int:
        """Return the number of assigned partitions."""
        response = self.client.receive(k76.ShareGroupHeartbeatResponse, 1)
        assert not response.error_code, response
        self._member_epoch = response.member_epoch
        if response.assignment is not None:
            topics = response.assignment.topic_partitions
            self._assigned = sum(len(each.partitions) for each in topics)
        return self._assigned

    def send_fetch(self, max_wait_ms: int) -> None:
        partitions = [k78.FetchPartition(partition_index=at) for at in range(_PARTITIONS)]
        request = k78.ShareFetchRequest(
            **self._ids,
            share_session_epoch=self._session_epoch,
            topics=[k78.FetchTopic(topic_id=self._topic_id, partitions=partitions)],
            max_wait_ms=max_wait_ms,
            min_bytes=1,
            max_records=500,
            batch_size=500,
        )
        self._session_epoch += 1
        self.client.send(request, 1)

    def receive_fetch(self) -> int:
        """Return the number of acquired batches."""
        return len(acquired(self.client.receive(k78.ShareFetchResponse, 1)))
