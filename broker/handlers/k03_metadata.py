"""Metadata (3): the cluster's brokers, topics and partition leaders.

Versions:

* v0: An empty topic list requests all topics.
* v1: A null list requests all topics, and an empty one none. Adds the controller and racks, and
  marks internal topics.
* v2: Returns the cluster id.
* v3: The response has ``throttle_time_ms``.
* v4: The client decides whether missing topics may be auto-created.
* v5: Returns offline replicas.
* v6: The broker sends the response before it throttles the client (KIP-219).
* v7: Returns leader epochs (KIP-320).
* v8: Can return authorized operations (KIP-430).
* v9: Uses the flexible encoding (KIP-482).
* v10: Returns topic ids (KIP-516).
* v11: No longer returns the cluster's authorized operations.
* v12: Topics can be requested by id.
* v13: Adds a top-level error code (KIP-1102).

A missing topic is auto-created if the broker's settings allow it. As in Kafka 3, the response then
has LEADER_NOT_AVAILABLE and the client retries.

A topic that the client may not describe is omitted from a request for all topics. If it is
requested by name, it gets TOPIC_AUTHORIZATION_FAILED whether or not it exists. If it is requested
by id, it gets the same error, and its name is withheld. That error reveals that the id exists, but
topic ids are not secret.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from kavka.broker.handlers.metadata_cache import MetadataResponseCache
from kavka.broker.requests.deferred import respond_in_task
from kavka.broker.requests.request import Pending
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import (
    AUTHORIZED_OPERATIONS_OMITTED,
    CLUSTER_NAME,
    Operation,
    Resource,
    authorized_operations,
    cluster_operations,
    is_allowed,
    would_allow,
)
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k03_metadata import (
    MetadataRequest,
    MetadataResponse,
    MetadataResponseTopic,
)
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import INTERNAL_TOPICS, topic_name_problem
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.replication.metadata import MetadataCache, TopicMetadata

KEY: Final = 3
_NULL_MEANS_ALL_SINCE: Final = 1
_TOPIC_IDS_SINCE: Final = 12
_TOPICS_PER_STEP: Final = 50

log = get_logger("kavka.metadata")

_response_caches: "WeakKeyDictionary[MetadataCache, MetadataResponseCache]" = WeakKeyDictionary()


class _Requested:
    """The topics that a request lists, without repetitions and sorted by their outcome."""

    __slots__ = ("_broker", "_request", "denied", "failed_ids", "known", "missing")

    def __init__(self, broker: "Broker", request: "Request") -> None:
        self._broker = broker
        self._request = request
        self.known: dict[str, TopicMetadata] = {}
        self.missing: dict[str, None] = {}
        self.denied: dict[str, None] = {}
        self.failed_ids: dict[bytes, ErrorCode] = {}

    def add_name(self, name: str) -> None:
        if name in self.known or name in self.missing or name in self.denied:
            return
        if not _may_describe(self._broker, self._request, name):
            self.denied[name] = None
        elif (topic := self._broker.metadata.topics.get(name)) is None:
            self.missing[name] = None
        else:
            self.known[name] = topic

    def add_id(self, topic_id: bytes) -> None:
        if topic_id in self.failed_ids:
            return
        name = self._broker.metadata.topic_name(topic_id)
        if name is None:
            self.failed_ids[topic_id] = ErrorCode.UNKNOWN_TOPIC_ID
        elif not _may_describe(self._broker, self._request, name):
            self.failed_ids[topic_id] = ErrorCode.TOPIC_AUTHORIZATION_FAILED
        else:
            self.add_name(name)

    def take_creatable(self, body: MetadataRequest) -> list[str]:
        """Remove and return the missing topics that are to be auto-created."""
        names = [name for name in self.missing if _may_create(self._broker, body, name)]
        for name in names:
            del self.missing[name]
        for name in _denied_creation(self._broker, self._request, names):
            self.denied[name] = None
        return [name for name in names if name not in self.denied]

    def failures(self) -> list[MetadataResponseTopic]:
        """Return the response's entries for the topics that cannot be described."""
        by_id = [_failed_id(code, topic_id) for topic_id, code in self.failed_ids.items()]
        return [*by_id, *map(_unknown, self.missing), *map(_denied, self.denied)]


def handle(
    broker: "Broker", request: "Request", body: MetadataRequest
) -> "SlicedWork[bytes | Pending]":
    if body.topics is None or (not body.topics and request.version < _NULL_MEANS_ALL_SINCE):
        visible = yield from _describable(broker, request)
        return (yield from _encode(broker, request, body, visible, ()))
    requested = _Requested(broker, request)
    for number, topic in enumerate(body.topics, 1):
        if topic.topic_id == ZERO_UUID and topic.name is not None:
            requested.add_name(topic.name)
        elif request.version >= _TOPIC_IDS_SINCE:
            requested.add_id(topic.topic_id)
        else:  # the fields exist from v10 on, but may be used only from v12 on
            return _invalid_request(body, request.version)
        if number % _TOPICS_PER_STEP == 0:
            yield
    to_create = requested.take_creatable(body) if requested.missing else []
    failed = requested.failures()
    if to_create:
        known = list(requested.known)
        return _auto_create_and_respond(broker, request, body, known, to_create, failed)
    return (yield from _encode(broker, request, body, requested.known.values(), failed))


def _encode(
    broker: "Broker",
    request: "Request",
    body: MetadataRequest,
    topics: "Iterable[TopicMetadata] | None",
    failed: Sequence[MetadataResponseTopic],
) -> SlicedWork[bytes]:
    if failed:
        broker.apis[KEY].errors += 1
    cache = _response_caches.get(broker.metadata)
    if cache is None:
        cache = _response_caches[broker.metadata] = MetadataResponseCache()
    topic_operations = cluster_mask = AUTHORIZED_OPERATIONS_OMITTED
    operations_of = None
    if body.include_topic_authorized_operations:
        if broker.authorizer is None:
            topic_operations = authorized_operations(broker, request, Resource.TOPIC, "")
        else:
            operations_of = partial(authorized_operations, broker, request, Resource.TOPIC)
        for topic in failed:
            if topic.name is not None and topic.error_code != ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                topic.topic_authorized_operations = authorized_operations(
                    broker, request, Resource.TOPIC, topic.name
                )
                yield
    if body.include_cluster_authorized_operations:
        cluster_mask = cluster_operations(broker, request)
    return (
        yield from cache.encode(
            broker.metadata,
            request.version,
            request.listener,
            topics,
            failed,
            topic_operations=topic_operations,
            cluster_operations=cluster_mask,
            operations_of=operations_of,
        )
    )


def _may_describe(broker: "Broker", request: "Request", name: str) -> bool:
    return is_allowed(broker, request, Operation.DESCRIBE, Resource.TOPIC, name)


def _describable(broker: "Broker", request: "Request") -> "SlicedWork[list[TopicMetadata] | None]":
    """Return the topics that the client may describe, or None if there is no authorizer."""
    if broker.authorizer is None:
        return None
    visible = []
    for number, topic in enumerate(broker.metadata.topics.values(), 1):
        if would_allow(broker, request, Operation.DESCRIBE, Resource.TOPIC, topic.name):
            visible.append(topic)
        if number % _TOPICS_PER_STEP == 0:
            yield
    return visible


def _denied_creation(broker: "Broker", request: "Request", names: Iterable[str]) -> list[str]:
    """Return the topics in ``names`` that the client is not authorized to auto-create."""
    if broker.authorizer is None or would_allow(
        broker, request, Operation.CREATE, Resource.CLUSTER, CLUSTER_NAME
    ):
        return []
    create, topic = Operation.CREATE, Resource.TOPIC
    return [name for name in names if not is_allowed(broker, request, create, topic, name)]


def _denied(name: str) -> MetadataResponseTopic:
    return MetadataResponseTopic(error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED, name=name)


def _failed_id(code: ErrorCode, topic_id: bytes) -> MetadataResponseTopic:
    return MetadataResponseTopic(error_code=code, name=None, topic_id=topic_id)


def _unknown(name: str) -> MetadataResponseTopic:
    code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if topic_name_problem(name) is not None:
        code = ErrorCode.INVALID_TOPIC_EXCEPTION
    return MetadataResponseTopic(error_code=code, name=name, is_internal=name in INTERNAL_TOPICS)


def _may_create(broker: "Broker", body: MetadataRequest, name: str) -> bool:
    if not body.allow_auto_topic_creation or topic_name_problem(name) is not None:
        return False
    return broker.config.get_bool("auto.create.topics.enable")


def _auto_create_and_respond(
    broker: "Broker",
    request: "Request",
    body: MetadataRequest,
    known: Sequence[str],
    to_create: Sequence[str],
    failed: list[MetadataResponseTopic],
) -> Pending:
    """Auto-create topics and respond once they are stored, without waiting for their leaders."""

    async def create() -> bytes:
        failed.extend(await _create(broker, request, to_create))
        # The metadata may have changed while the topics were being created.
        topics = broker.metadata.topics
        existing = [topics[name] for name in known if name in topics]
        failed.extend(_unknown(name) for name in known if name not in topics)
        encoding = _encode(broker, request, body, existing, failed)
        return await broker.scheduler.complete(encoding)

    return respond_in_task(broker, create())


async def _create(
    broker: "Broker", request: "Request", names: Sequence[str]
) -> list[MetadataResponseTopic]:
    from kavka.broker.coordination.internal_topics import layout
    from kavka.replication.controller.operations import NewTopic

    topics: list[NewTopic] = []
    for name in names:
        if name in INTERNAL_TOPICS:
            topic_layout = layout(name, broker.config)
            topics.append(
                NewTopic(
                    name,
                    topic_layout.partitions,
                    topic_layout.replication_factor,
                    configs=dict(topic_layout.configs),
                )
            )
        else:
            topics.append(NewTopic(name))
    results: list[MetadataResponseTopic] = []
    permit = None
    if broker.quotas is not None:
        permit = broker.quotas.mutations(request, strict=False)
    for created in await broker.controller.create_topics(topics, timeout_ms=0, permit=permit):
        code = created.error.code if created.error is not None else ErrorCode.NONE
        if code in (
            ErrorCode.NONE,
            ErrorCode.REQUEST_TIMED_OUT,  # expected, because the timeout is 0
            ErrorCode.TOPIC_ALREADY_EXISTS,  # created concurrently
        ):
            if code is ErrorCode.REQUEST_TIMED_OUT and created.partitions > 0:
                log.info(
                    "Auto-created topic topic=%s partitions=%d",
                    created.name,
                    created.partitions,
                )
            code = ErrorCode.LEADER_NOT_AVAILABLE
        else:
            log.warning(
                "Topic auto-creation failed topic=%s error=%s",
                created.name,
                created.error,
            )
        results.append(
            MetadataResponseTopic(
                error_code=code, name=created.name, is_internal=created.name in INTERNAL_TOPICS
            )
        )
    return results


def _invalid_request(body: MetadataRequest, version: int) -> bytes:
    from kavka.protocol import codec

    return codec.encode(error_response(ErrorCode.INVALID_REQUEST, body), version)


def error_response(code: ErrorCode, body: MetadataRequest) -> MetadataResponse:
    """Build a response that reports the error ``code`` for every requested topic.

    The top-level error code is set only if ``code`` is REBOOTSTRAP_REQUIRED.
    """
    return MetadataResponse(
        error_code=code if code is ErrorCode.REBOOTSTRAP_REQUIRED else ErrorCode.NONE,
        topics=[
            MetadataResponseTopic(error_code=code, name=topic.name or "", topic_id=topic.topic_id)
            for topic in body.topics or ()
        ],
    )
