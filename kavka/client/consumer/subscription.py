"""The topics that a consumer reads, as they are created, extended and deleted."""

import re
from collections.abc import Collection
from typing import Final, NamedTuple

from kavka.client.admin.topics import Topic, describe_topic, list_topics
from kavka.client.connection import ClusterClient
from kavka.protocol.errors import ErrorCode, KafkaError

REFRESH_SECONDS: Final = 5.0
_PATTERN_REFRESH_SECONDS: Final = 30.0  # a pattern needs the metadata of the whole cluster


class Subscription(NamedTuple):
    """A selection of topics and partitions, which need not exist."""

    topics: str | re.Pattern[str]
    partitions: Collection[int] | None = None  # None selects all
    create: bool = False  # allow.auto.create.topics
    internal: bool = False  # whether a pattern can match internal topics
    max_age: float = _PATTERN_REFRESH_SECONDS

    @property
    def refresh_seconds(self) -> float:
        """The time between two lookups, unless an error asks for an earlier one."""
        is_named = isinstance(self.topics, str)
        return min(self.max_age, REFRESH_SECONDS if is_named else _PATTERN_REFRESH_SECONDS)

    async def look_up(self, cluster: ClusterClient) -> list[Topic]:
        """Return the selected topics that exist. Raises KafkaError and BrokerUnavailable."""
        if not isinstance(self.topics, str):
            return [
                topic
                for topic in await list_topics(cluster)
                if self.topics.fullmatch(topic.name) and (self.internal or not topic.internal)
            ]
        try:
            return [await describe_topic(cluster, self.topics, create=self.create)]
        except KafkaError as error:
            if error.code in (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.LEADER_NOT_AVAILABLE):
                return []
            raise
