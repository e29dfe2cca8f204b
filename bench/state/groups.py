"""The state of consumer groups: their offsets, and the topics that they subscribe to."""

import random
from functools import partial
from typing import Final

from bench.state.kind import GROUP_KEY, PRELOADED_PART, Kind, Occasions, wait
from bench.state.site import PREFIX, Site
from bench.wire import Client
from kavka.protocol.messages import k03_metadata as k03
from kavka.protocol.messages import k08_offset_commit as k08
from kavka.protocol.messages import k68_consumer_group_heartbeat as k68
from kavka.protocol.records import internal_topics as stored

_OFFSET: Final = 1_000_000  # Python shares small numbers, which would hide their memory
_COMMITTED_TOPICS: Final = 10


class Groups(Kind):
    """Groups without members, each with one offset in one of ten topics."""

    label = "groups"
    tenfold = 100_000
    offsets_per_group = 1

    def __init__(self, site: Site, size: int) -> None:
        super().__init__(site, size)
        self._groups = max(size // self.offsets_per_group, 1)
        self._topics = self.create_topics(_COMMITTED_TOPICS, self.offsets_per_group)
        self.start_coordinator(GROUP_KEY)
        self.reload()  # the memory is compared with that after another restart

    def preload(self) -> int:
        count = int(self.size * PRELOADED_PART)
        self.load_records("__consumer_offsets", map(self._entry, range(count)))
        return count

    def _entry(self, number: int) -> tuple[str, bytes, bytes]:
        group, topic = self._group_and_topic(number)
        value = stored.OffsetCommitValue(offset=_OFFSET, commit_timestamp=self.created_ms)
        return group, stored.encode_offset_key(group, topic, 0), stored.encode_offset_value(value)

    def _group_and_topic(self, number: int) -> tuple[str, str]:
        return f"{PREFIX}group-{number}", self._topics[number % len(self._topics)]

    def build(self, numbers: range) -> None:
        requests = map(self._commit, range(numbers.start // self.offsets_per_group, self._groups))
        for response in self.call_all(requests, k08.OffsetCommitResponse, 7):
            assert not response.topics[0].partitions[0].error_code, response

    def _commit(self, number: int) -> k08.OffsetCommitRequest:
        offsets = [
            k08.OffsetCommitRequestPartition(partition_index=index, committed_offset=_OFFSET)
            for index in range(self.offsets_per_group)
        ]
        group, name = self._group_and_topic(number)
        topic = k08.OffsetCommitRequestTopic(name=name, partitions=offsets)
        return k08.OffsetCommitRequest(group_id=group, topics=[topic])

    def occasions(self) -> Occasions:
        return {
            "ListGroups": self._list_all,
            "a topic is deleted": partial(self.site.client.delete_topic, self._topics[0]),
        }

    def is_loaded(self) -> bool:
        return not self.list_groups("Stable").error_code

    def _list_all(self) -> None:
        assert len(self.list_groups().groups) == self._groups


class Offsets(Groups):
    """The committed offsets of groups that read many partitions."""

    label = "offsets"
    offsets_per_group = 100

    def preload(self) -> int:
        return 0


class Topics(Kind):
    """Topics, and a KIP-848 group whose members each subscribe to another half of them."""

    label = "topics"
    tenfold = 2_000
    partitions = 5

    def __init__(self, site: Site, size: int) -> None:
        super().__init__(site, size)
        self._topics: list[str] = []
        self._members: list[_Member] = []
        self.start_coordinator(GROUP_KEY)

    def build(self, numbers: range) -> None:
        self._topics = self.create_topics(len(numbers), self.partitions)

    def occasions(self) -> Occasions:
        return {
            "Metadata": self._describe,
            "20 members join": partial(self._join, 20),
            "80 more join": partial(self._join, 80),
            "all 100 sessions expire": partial(wait, partial(self._has_state, "Empty")),
            "a topic is deleted": partial(self.site.client.delete_topic, self._topics[0]),
        }

    def _describe(self) -> None:
        response = self.site.client.call(k03.MetadataRequest(topics=None), k03.MetadataResponse, 12)
        assert len(response.topics) == self.size

    def _join(self, count: int) -> None:
        for _ in range(count):
            number = len(self._members)
            topics = random.Random(number).sample(self._topics, (self.size + 1) // 2)
            self._members.append(_Member(self.site.connect(), number, topics))
        subscribed = {topic for member in self._members for topic in member.topics}

        def is_reconciled() -> bool:
            for member in self._members:
                member.send_heartbeat()
            for member in self._members:
                member.receive_heartbeat()
            owned = sum(len(each.partitions) for member in self._members for each in member.owned)
            return owned == len(subscribed) * self.partitions and self._has_state("Stable")

        wait(is_reconciled)

    def _has_state(self, state: str) -> bool:
        return [group.group_state for group in self.list_groups().groups] == [state]


class _Member:
    """A consumer that accepts each assignment in its next heartbeat."""

    def __init__(self, client: Client, number: int, topics: list[str]) -> None:
        self.topics = topics
        self.owned: list[k68.TopicPartitions] = []
        self._client = client
        self._id = f"member-{number}"
        self._epoch = 0

    def send_heartbeat(self) -> None:
        is_joining = self._epoch == 0
        request = k68.ConsumerGroupHeartbeatRequest(
            group_id=f"{PREFIX}group",
            member_id=self._id,
            member_epoch=self._epoch,
            rebalance_timeout_ms=300_000 if is_joining else -1,
            subscribed_topic_names=self.topics if is_joining else None,
            topic_partitions=self.owned,
        )
        self._client.send(request, 1)

    def receive_heartbeat(self) -> None:
        response = self._client.receive(k68.ConsumerGroupHeartbeatResponse, 1)
        assert not response.error_code, response
        self._epoch = response.member_epoch
        if response.assignment is not None:
            self.owned = response.assignment.topic_partitions
