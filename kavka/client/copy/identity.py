"""The check that a topic's name still means the topic that was described.

Requests name their topics, so a recreated topic would answer in place of the old one. Ids are never
reused: if a broker still reports the id after a response, that response was about the same topic.
"""

from collections.abc import Mapping

from kavka.client.admin.topics import id_text
from kavka.client.connection import ClusterClient
from kavka.client.errors import error_for_code
from kavka.client.routing import send_to_leaders
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k03_metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition

TopicIds = Mapping[TopicPartition, str | None]
"""The id that each partition's topic was described with. Kafka before 2.8 has none."""

Confirmations = dict[TopicPartition, KafkaError | None]


def recreated() -> KafkaError:
    """Return the error for a topic whose id has changed."""
    return KafkaError(ErrorCode.INCONSISTENT_TOPIC_ID, "the topic was recreated during the copy")


async def confirm_at_leaders(client: ClusterClient, ids: TopicIds) -> Confirmations:
    """Do what :func:`confirm` does at each partition's leader, since brokers can disagree."""

    async def send(node: int, tps: list[TopicPartition]) -> Confirmations:
        return await confirm(client, node, {tp: ids[tp] for tp in tps})

    return await send_to_leaders(client, ids, send)


async def confirm(client: ClusterClient, node: int, ids: TopicIds) -> Confirmations:
    """Return an error for each partition whose topic a broker lacks, or has with another id."""
    expected = {tp.topic: topic_id for tp, topic_id in ids.items() if topic_id}
    if not expected:
        return dict.fromkeys(ids)
    request = MetadataRequest(
        topics=[MetadataRequestTopic(name=name) for name in expected],
        allow_auto_topic_creation=False,
    )
    errors = {}
    for topic in (await client.send(request, MetadataResponse, node)).topics:
        name = topic.name or ""
        if topic.error_code:
            errors[name] = error_for_code(topic.error_code)
        elif topic.topic_id != ZERO_UUID and id_text(topic.topic_id) != expected[name]:
            errors[name] = recreated()
    return {tp: errors.get(tp.topic) for tp in ids}
