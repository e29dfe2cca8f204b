"""FindCoordinator (10): find the coordinator of a group, transactional id or share partition.

Versions:

* v0: Finds group coordinators only.
* v1: Adds the key type, an error message and ``throttle_time_ms``.
* v2: The broker sends the response before it throttles the client (KIP-219).
* v3: Uses the flexible encoding (KIP-482).
* v4: Accepts several keys (KIP-699).
* v5: Can return TRANSACTION_ABORTABLE (KIP-890).
* v6: Finds share coordinators (KIP-932).

The first request creates the coordinator's internal topic. Every request ends the fetch that waits
on its connection (``broker/fetch/waiting.py``).
"""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from kavka.broker.coordination import internal_topics
from kavka.broker.coordination.ownership import partition_for
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import (
    DENIED_BY_RESOURCE,
    DENIED_MESSAGES,
    Operation,
    Resource,
    denied_among,
    require_cluster,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k10_find_coordinator import (
    Coordinator,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.topics import (
    GROUP_METADATA_TOPIC,
    SHARE_GROUP_STATE_TOPIC,
    TRANSACTION_STATE_TOPIC,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.replication.metadata import BrokerEndpoint

_TOPICS = {0: GROUP_METADATA_TOPIC, 1: TRANSACTION_STATE_TOPIC}  # by key type
_RESOURCES = {0: Resource.GROUP, 1: Resource.TRANSACTIONAL_ID}
_SHARE = 2  # key type
_FIRST_WITH_KEYS = 4
_FIRST_WITH_SHARE = 6
_NO_NODE = -1


async def handle(
    broker: "Broker", request: "Request", body: FindCoordinatorRequest
) -> FindCoordinatorResponse:
    broker.waiting_fetches.complete_previous(request.connection)
    topic = _TOPICS.get(body.key_type)
    keys = body.coordinator_keys if request.version >= _FIRST_WITH_KEYS else [body.key]
    if body.key_type == _SHARE and request.version >= _FIRST_WITH_SHARE:
        coordinators = await _find_share_coordinators(broker, request, keys)
    elif topic is None:
        coordinators = [
            _error(key, ErrorCode.INVALID_REQUEST, f"unknown coordinator type {body.key_type}")
            for key in keys
        ]
    else:
        resource = _RESOURCES[body.key_type]
        denied = denied_among(broker, request, Operation.DESCRIBE, resource, keys)
        denied_code = DENIED_BY_RESOURCE[resource]
        count = None
        if len(denied) < len(set(keys)):
            count = await _partition_count(broker, topic)
        denied_results = {
            key: _error(key, denied_code, DENIED_MESSAGES[denied_code]) for key in denied
        }
        lookup = _find_all(broker, request.listener, topic, count, keys, denied_results)
        coordinators = await broker.scheduler.complete(lookup)
    if request.version >= _FIRST_WITH_KEYS:
        return FindCoordinatorResponse(coordinators=coordinators)
    (only,) = coordinators
    return FindCoordinatorResponse(
        error_code=only.error_code,
        error_message=only.error_message,
        node_id=only.node_id,
        host=only.host,
        port=only.port,
    )


async def _partition_count(broker: "Broker", topic: str) -> int | None:
    """Return an internal topic's partition count, creating the topic if necessary.

    If the topic does not exist and ZooKeeper is not responding, return None at once.
    """
    monitor = broker.store_monitor
    if monitor is not None and not monitor.is_responding and topic not in broker.metadata.topics:
        return None
    return await internal_topics.partition_count(
        topic, broker.config, broker.metadata, broker.controller
    )


async def _find_share_coordinators(
    broker: "Broker", request: "Request", keys: Iterable[str]
) -> list[Coordinator]:
    from kavka.broker.share.state.model import coordinator_key, parse_coordinator_key

    try:
        require_cluster(broker, request, Operation.CLUSTER_ACTION)
    except KafkaError as error:
        return [_error(key, error.code, str(error)) for key in keys]
    topic = SHARE_GROUP_STATE_TOPIC
    count = None
    if any(map(parse_coordinator_key, keys)):
        count = await _partition_count(broker, topic)

    def find_all() -> SlicedWork[list[Coordinator]]:
        coordinators = []
        for key in keys:
            parsed = parse_coordinator_key(key)
            if parsed is None:
                message = "A share coordinator key has the form groupId:topicId:partition."
                found = _error(key, ErrorCode.INVALID_REQUEST, message)
            else:
                found = _find(broker, request.listener, topic, count, coordinator_key(parsed))
                found.key = key
            coordinators.append(found)
            yield
        return coordinators

    return await broker.scheduler.complete(find_all())


def _find_all(
    broker: "Broker",
    listener: str,
    topic: str,
    count: int | None,
    keys: Iterable[str],
    denied_results: Mapping[str, Coordinator],
) -> SlicedWork[list[Coordinator]]:
    coordinators = []
    for key in keys:
        coordinators.append(denied_results.get(key) or _find(broker, listener, topic, count, key))
        yield
    return coordinators


def _find(broker: "Broker", listener: str, topic: str, count: int | None, key: str) -> Coordinator:
    if count is not None:
        node = _leader(broker, listener, topic, partition_for(key, count))
        if node is not None:
            node_id, endpoint = node
            return Coordinator(key=key, node_id=node_id, host=endpoint.host, port=endpoint.port)
    return _error(key, ErrorCode.COORDINATOR_NOT_AVAILABLE, "The coordinator is not available.")


def _leader(
    broker: "Broker", listener: str, topic: str, partition: int
) -> "tuple[int, BrokerEndpoint] | None":
    state = broker.metadata.partition(topic, partition)
    info = None if state is None else broker.metadata.brokers.get(state.leader)
    endpoint = None if info is None else info.endpoint(listener)
    return None if info is None or endpoint is None else (info.id, endpoint)


def _error(key: str, code: ErrorCode, message: str) -> Coordinator:
    return Coordinator(
        key=key, node_id=_NO_NODE, host="", port=_NO_NODE, error_code=code, error_message=message
    )
