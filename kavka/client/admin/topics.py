"""Topic administration: list, describe, create, delete and add partitions.

Functions that take several topics return a result for each; one failure does not affect the others.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec

from kavka.client.connection import ClusterClient
from kavka.client.errors import error_for_code, error_or_none, raise_on_error
from kavka.client.internal_topics import (
    Action,
    internal_config_error,
    internal_topic_errors,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k03_metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseTopic,
)
from kavka.protocol.messages.k19_create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kavka.protocol.messages.k20_delete_topics import (
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from kavka.protocol.messages.k37_create_partitions import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
from kavka.protocol.messages.k75_describe_topic_partitions import (
    Cursor,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    TopicRequest,
)
from kavka.protocol.messages.k30012_append_schemas import TOPIC as SCHEMAS_TOPIC
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import INTERNAL_TOPICS, TopicPartition
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable


class EligibleLeaders(NamedTuple):
    """The eligible leader replicas (ELR, KIP-966) of a partition.

    The fields are None if the cluster does not track ELR.
    """

    replicas: list[int] | None
    last_known: list[int] | None


async def eligible_leaders(
    cluster: ClusterClient, topics: Sequence[str]
) -> dict[TopicPartition, EligibleLeaders]:
    """Return the eligible leader replicas (ELR) of each partition of the topics.

    The result is empty if the broker does not support DescribeTopicPartitions.
    """
    found: dict[TopicPartition, EligibleLeaders] = {}
    cursor: Cursor | None = None
    while topics:
        request = DescribeTopicPartitionsRequest(
            topics=[TopicRequest(name=name) for name in sorted(topics)], cursor=cursor
        )
        try:
            response = await cluster.send(request, DescribeTopicPartitionsResponse)
        except KafkaError as error:
            if error.code is not ErrorCode.UNSUPPORTED_VERSION:
                raise
            break
        for topic in response.topics:
            for each in topic.partitions:
                tp = TopicPartition(topic.name or "", each.partition_index)
                found[tp] = EligibleLeaders(each.eligible_leader_replicas, each.last_known_elr)
        cursor = response.next_cursor
        if cursor is None:
            break
    return found


Results = dict[str, KafkaError | None]
"""Error by topic name; None means success."""

_WAIT_MS: Final = 25_000  # below the client timeout, so that the controller responds first
_DEFAULTS_SINCE: Final = 4  # first CreateTopics version that accepts -1 for the defaults
_PER_REQUEST: Final = 1_000
_CHANGES_PER_REQUEST: Final = 100  # few enough for the controller to finish within the timeout


class Partition(msgspec.Struct, frozen=True):
    """One partition of a topic."""

    index: int
    leader: int | None
    replicas: list[int]
    isr: list[int]
    offline: list[int]
    leader_epoch: int | None


class Topic(msgspec.Struct, frozen=True):
    """Topic and its partitions, in order."""

    name: str
    id: str | None  # in Kafka's base64 form; None if the broker has no topic ids
    internal: bool
    partitions: list[Partition]

    @property
    def replication_factor(self) -> int:
        """The replica count of the first partition.

        Other partitions may have a different count during a reassignment.
        """
        return len(self.partitions[0].replicas) if self.partitions else 0


class NewTopic(msgspec.Struct, frozen=True):
    """Topic to create. Counts that are None take the cluster's defaults."""

    name: str
    partitions: int | None = None
    replication_factor: int | None = None
    configs: dict[str, str] = {}
    assignment: list[list[int]] | None = None  # replicas by partition, preferred leader first


async def list_topics(cluster: ClusterClient) -> list[Topic]:
    """Return the topics visible to the caller, sorted by name."""
    return topics_of(await metadata(cluster))


def topics_of(response: MetadataResponse) -> list[Topic]:
    """Return the topics of a Metadata response, sorted by name."""
    found = (_topic(topic) for topic in response.topics if topic.name is not None)
    return sorted((each for each in found if isinstance(each, Topic)), key=lambda each: each.name)


async def describe_topics(
    cluster: ClusterClient, names: Iterable[str], *, from_controller: bool = False
) -> dict[str, Topic | KafkaError]:
    """Return each topic's description or error, from any broker or from the controller."""
    requested = list(dict.fromkeys(names))
    results: dict[str, Topic | KafkaError] = {}
    for at in range(0, len(requested), _PER_REQUEST):
        page = requested[at : at + _PER_REQUEST]
        response = await metadata(cluster, page, from_controller=from_controller)
        results |= {each.name: _topic(each) for each in response.topics if each.name is not None}
    return results


async def describe_topic(cluster: ClusterClient, name: str, *, create: bool) -> Topic:
    """Return a topic, which the brokers may auto-create if ``create`` is set. Raises KafkaError."""
    topic = _topic((await metadata(cluster, [name], create=create)).topics[0])
    if isinstance(topic, KafkaError):
        raise topic
    if not topic.partitions:  # it is being created
        raise error_for_code(ErrorCode.LEADER_NOT_AVAILABLE)
    return topic


async def metadata(
    cluster: ClusterClient,
    names: list[str] | None = None,
    *,
    create: bool = False,
    from_controller: bool = False,
) -> MetadataResponse:
    """Fetch metadata for the named topics, by default for all visible ones."""

    async def attempt() -> MetadataResponse:
        topics = None if names is None else [MetadataRequestTopic(name=name) for name in names]
        request = MetadataRequest(topics=topics, allow_auto_topic_creation=create)
        node = await cluster.controller() if from_controller else None
        response = await cluster.send(request, MetadataResponse, node, min_version=1)
        raise_on_error(response.error_code)
        cluster.update_metadata(response)
        if cluster.has_registry:
            for topic in response.topics:
                topic.is_internal |= topic.name == SCHEMAS_TOPIC
        return response

    return await cluster.with_retries(attempt)


def _topic(response: MetadataResponseTopic) -> Topic | KafkaError:
    assert response.name is not None
    if response.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
        return error_for_code(
            response.error_code, tr("Topic '%(name)s' does not exist", name=response.name)
        )
    if response.error_code == ErrorCode.INVALID_TOPIC_EXCEPTION:
        return error_for_code(response.error_code, f"Topic name {response.name!r} is invalid")
    if response.error_code not in (ErrorCode.NONE, ErrorCode.LEADER_NOT_AVAILABLE):
        return error_for_code(response.error_code)
    return Topic(
        name=response.name,
        id=None if response.topic_id == ZERO_UUID else id_text(response.topic_id),
        internal=response.is_internal or response.name in INTERNAL_TOPICS,
        partitions=[
            Partition(
                index=each.partition_index,
                leader=None if each.leader_id < 0 else each.leader_id,
                replicas=each.replica_nodes,
                isr=each.isr_nodes,
                offline=each.offline_replicas,
                leader_epoch=None if each.leader_epoch < 0 else each.leader_epoch,
            )
            for each in sorted(response.partitions, key=lambda each: each.partition_index)
        ],
    )


def id_text(topic_id: bytes) -> str:
    """Format a topic id as Kafka does: URL-safe base64 without padding."""
    from base64 import urlsafe_b64encode

    return urlsafe_b64encode(topic_id).decode().rstrip("=")


async def create_topics(
    cluster: ClusterClient, new_topics: Sequence[NewTopic], *, dry_run: bool = False
) -> Results:
    """Create topics, or only validate them if ``dry_run`` is set."""
    topics = {topic.name: topic for topic in new_topics}
    rejected = {}
    for name, topic in topics.items():
        settings = {"cleanup.policy": None, **topic.configs}
        if error := await internal_config_error(cluster, name, settings):
            rejected[name] = error

    async def attempt(page: list[str]) -> Results:
        node = await cluster.controller()
        version = await cluster.version(CreateTopicsRequest, node) or 0
        lacks_counts = any(_lacks_counts(topics[name]) for name in page)
        needs_defaults = lacks_counts and version < _DEFAULTS_SINCE
        defaults = await _defaults(cluster) if needs_defaults else (-1, -1)
        request = CreateTopicsRequest(
            topics=[_creatable(topics[name], defaults) for name in page],
            timeout_ms=_WAIT_MS,
            validate_only=dry_run,
        )
        response = await cluster.send(request, CreateTopicsResponse, node, min_version=int(dry_run))
        return _results((e.name, e.error_code, e.error_message) for e in response.topics)

    return await _in_pages(cluster, topics, attempt, rejected)


def _lacks_counts(topic: NewTopic) -> bool:
    return topic.assignment is None and None in (topic.partitions, topic.replication_factor)


def _creatable(topic: NewTopic, defaults: tuple[int, int]) -> CreatableTopic:
    partitions, factor = topic.partitions, topic.replication_factor
    if topic.assignment is not None:
        partitions = factor = -1
    return CreatableTopic(
        name=topic.name,
        num_partitions=defaults[0] if partitions is None else partitions,
        replication_factor=defaults[1] if factor is None else factor,
        assignments=[
            CreatableReplicaAssignment(partition_index=index, broker_ids=brokers)
            for index, brokers in enumerate(topic.assignment or ())
        ],
        configs=[CreatableTopicConfig(name=n, value=v) for n, v in topic.configs.items()],
    )


async def _defaults(cluster: ClusterClient) -> tuple[int, int]:
    """Return the cluster's default partition count and replication factor.

    The client needs them for Kafka before 2.4, where a CreateTopics request must state both values.
    """
    from kavka.client.admin.configs import ConfigResource, describe_configs
    from kavka.client.errors import unwrap

    broker = str(await cluster.controller())
    names = ["num.partitions", "default.replication.factor"]
    found = unwrap(
        await describe_configs(cluster, ConfigResource.BROKER, [broker], only=names), broker
    )
    values = {each.name: int(each.value or 1) for each in found}
    return values.get(names[0], 1), values.get(names[1], 1)


async def delete_topics(cluster: ClusterClient, names: Sequence[str]) -> Results:
    """Delete topics with all their records."""

    async def attempt(page: list[str]) -> Results:
        request = DeleteTopicsRequest(
            topics=[DeleteTopicState(name=name) for name in page],
            topic_names=page,
            timeout_ms=_WAIT_MS,
        )
        response = await cluster.send_to_controller(request, DeleteTopicsResponse)
        return _results((e.name or "", e.error_code, e.error_message) for e in response.responses)

    rejected = await internal_topic_errors(cluster, names, Action.DELETE)
    return await _in_pages(cluster, names, attempt, rejected)


async def add_partitions(
    cluster: ClusterClient,
    counts: Mapping[str, int],
    *,
    assignments: Mapping[str, list[list[int]]] | None = None,
    dry_run: bool = False,
) -> Results:
    """Increase the partition counts of topics.

    ``counts`` holds each topic's new total number of partitions. ``assignments`` optionally lists
    the replicas of each new partition.
    """

    async def attempt(page: list[str]) -> Results:
        request = CreatePartitionsRequest(
            topics=[
                CreatePartitionsTopic(
                    name=name,
                    count=counts[name],
                    assignments=_brokers((assignments or {}).get(name)),
                )
                for name in page
            ],
            timeout_ms=_WAIT_MS,
            validate_only=dry_run,
        )
        response = await cluster.send_to_controller(request, CreatePartitionsResponse)
        return _results((e.name, e.error_code, e.error_message) for e in response.results)

    rejected = await internal_topic_errors(cluster, counts, Action.ADD_PARTITIONS)
    return await _in_pages(cluster, counts, attempt, rejected)


def _brokers(assignment: list[list[int]] | None) -> list[CreatePartitionsAssignment] | None:
    if assignment is None:
        return None
    return [CreatePartitionsAssignment(broker_ids=brokers) for brokers in assignment]


async def _in_pages(
    cluster: ClusterClient,
    names: Iterable[str],
    attempt: Callable[[list[str]], Awaitable[Results]],
    rejected: Mapping[str, KafkaError],
) -> Results:
    """Call ``attempt`` on batches of topic names, and return the merged results by topic.

    Topics in ``rejected`` are not sent, and keep the error given there. An error in the first batch
    is raised. An error in a later batch becomes the result of all remaining topics, so that the
    earlier results are not lost.
    """
    left = [name for name in dict.fromkeys(names) if name not in rejected]
    results: Results = {}
    while left:
        page = left[:_CHANGES_PER_REQUEST]
        try:
            results |= await cluster.with_retries(partial(attempt, page), idempotent=False)
        except (BrokerUnavailable, KafkaError) as error:
            if not results:
                raise
            remaining = error if isinstance(error, KafkaError) else _lost(error)
            results |= dict.fromkeys(left, remaining)
            break
        left = left[_CHANGES_PER_REQUEST:]
    return {**rejected, **results}


def _lost(error: BrokerUnavailable) -> KafkaError:
    return KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, str(error))


def _results(entries: Iterable[tuple[str, int, str | None]]) -> Results:
    results: Results = {}
    for name, code, message in entries:
        if code == ErrorCode.NOT_CONTROLLER:
            raise error_for_code(code, message)  # retry the whole page on the new controller
        if code == ErrorCode.REQUEST_TIMED_OUT:
            message = tr("The controller is still working on the request. Check again later")
        results[name] = error_or_none(code, message)
    return results
