"""Routes batched requests to partition leaders and coordinators, with retries.

A request concerns many keys, where a key is a partition, a group id or a transactional id. The keys
are grouped by their leader or coordinator, and each broker gets one request: 1,000 partitions on
three brokers take three requests. If a key fails with a retriable error, its broker is looked up
again and the key is resent. Kafka's counterpart is ``AdminApiDriver``.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from kavka.client.connection import (
    RETRIABLE_ERRORS,
    BrokerUnresponsive,
    ClusterClient,
    NoBrokersAvailable,
)
from kavka.client.errors import error_for_code
from kavka.client.pipelining import pipelined, read_in_pages
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k03_metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.topics import TopicPartition
from kavka.runtime.backoff import backoff
from kavka.runtime.texts import tr
from kavka.runtime.tracebacks import without_frames
from kavka.wire_client import BrokerUnavailable

GROUP: Final = 0
TRANSACTION: Final = 1

_BACKOFF: Final = 0.1
_BACKOFF_MAX: Final = 1.0
# How long a client that accepts partial results waits for a coordinator. The wait is short, because
# the coordinator's partition may stay offline for a long time.
_PARTIAL_COORDINATOR_SECONDS: Final = 0.5
_BATCHED_KEYS_SINCE: Final = 4  # first FindCoordinator version with batched keys
_KEYS_PER_REQUEST: Final = 1_000

type Locate[K] = Callable[[Sequence[K]], Awaitable[Mapping[K, int | KafkaError]]]
"""A function that returns the responsible broker, or an error, for each key.

A key is a partition, a group id or a transactional id.
"""
type Send[K, V] = Callable[[int, list[K]], Awaitable[Mapping[K, V | KafkaError]]]
"""A function that sends one broker a request about some keys, and returns each key's result.

A key is a partition, a group id or a transactional id. A result may be an error.
"""


class RetryPolicy(NamedTuple):
    """Time limits, in seconds, for retrying retriable errors.

    The ``without_leader`` field is the limit for a partition that has no leader. The ``seconds``
    field is the limit for all other errors. None selects the client's ``retry_timeout``.
    """

    seconds: float | None = None
    without_leader: float | None = 1.0  # an election is quick, but a dead broker may not return


DEFAULT_RETRIES: Final = RetryPolicy()
PRODUCE_RETRIES: Final = RetryPolicy(without_leader=None)
"""The retry policy for producing records.

If a partition has no leader, this policy waits for the client's whole retry timeout, because giving
up early would drop records.
"""
NO_RETRIES: Final = RetryPolicy(0, 0)
"""The retry policy for callers that do their own retrying."""


async def scatter_gather[K, V](
    cluster: ClusterClient,
    keys: Iterable[K],
    locate: Locate[K],
    send: Send[K, V],
    retry_policy: RetryPolicy = DEFAULT_RETRIES,
) -> dict[K, V | KafkaError]:
    """Send each key to the broker responsible for it, with retries, and return each key's result.

    A key is a partition, a group id or a transactional id. ``locate`` finds the brokers, and
    ``send`` sends one broker's keys. If a key still fails when the retries end, the key's result is
    the last error.
    """
    loop = asyncio.get_running_loop()
    started = loop.time()
    results: dict[K, V | KafkaError] = {key: _no_response() for key in keys}
    pending = list(results)
    attempts = 0
    while pending:
        attempts += 1
        delay = backoff(attempts, _BACKOFF, _BACKOFF_MAX)
        by_broker: defaultdict[int, list[K]] = defaultdict(list)
        for key, node in (await cluster.with_retries(partial(locate, pending))).items():
            if isinstance(node, KafkaError):
                results[key] = node
            else:
                by_broker[node].append(key)
        responses = await asyncio.gather(
            *(_send_catching(send, node, of_node) for node, of_node in by_broker.items())
        )
        for response in responses:
            results.update(response)
        retriable = [key for key in pending if _is_retriable(results[key])]
        if retriable:
            cluster.invalidate_metadata()
        waited = loop.time() + delay - started
        pending = [t for t in retriable if waited < _limit(results[t], retry_policy, cluster)]
        if pending:
            await asyncio.sleep(delay)
    return results


def _no_response() -> KafkaError:
    return KafkaError(ErrorCode.REQUEST_TIMED_OUT, tr("No broker responded"))


def _is_retriable(result: object) -> bool:
    return isinstance(result, KafkaError) and result.code in RETRIABLE_ERRORS


def _limit(result: object, retry_policy: RetryPolicy, cluster: ClusterClient) -> float:
    assert isinstance(result, KafkaError)
    leaderless = result.code is ErrorCode.LEADER_NOT_AVAILABLE
    if cluster.accepts_partial and leaderless:
        return 0
    if cluster.accepts_partial and result.code is ErrorCode.COORDINATOR_NOT_AVAILABLE:
        return _PARTIAL_COORDINATOR_SECONDS
    seconds = retry_policy.without_leader if leaderless else retry_policy.seconds
    return cluster.retry_timeout if seconds is None else seconds


async def _send_catching[K, V](
    send: Send[K, V], node: int, keys: list[K]
) -> Mapping[K, V | KafkaError]:
    try:
        return await send(node, keys)
    except NoBrokersAvailable:
        raise
    except BrokerUnresponsive as error:
        result = KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, str(error))
    except BrokerUnavailable as error:
        result = KafkaError(ErrorCode.NETWORK_EXCEPTION, str(error))
    except KafkaError as error:
        result = without_frames(error)
        if error.code is ErrorCode.BROKER_NOT_AVAILABLE:  # retriable: another broker will take over
            result = KafkaError(ErrorCode.NETWORK_EXCEPTION, str(error))
    return dict.fromkeys(keys, result)


async def send_to_leaders[V](
    cluster: ClusterClient,
    partitions: Iterable[TopicPartition],
    send: Send[TopicPartition, V],
    retry_policy: RetryPolicy = DEFAULT_RETRIES,
) -> dict[TopicPartition, V | KafkaError]:
    """Group the partitions by leader, call ``send`` for each leader, and merge the results."""

    async def locate(pending: Sequence[TopicPartition]) -> dict[TopicPartition, int | KafkaError]:
        # Copy from the cache before awaiting, since another task may invalidate it.
        leaders: dict[TopicPartition, int | KafkaError]
        leaders = {tp: cluster.leaders[tp] for tp in pending if tp in cluster.leaders}
        unknown = [tp for tp in pending if tp not in leaders]
        return leaders | await _find_leaders(cluster, unknown) if unknown else leaders

    return await scatter_gather(cluster, partitions, locate, send, retry_policy)


async def _find_leaders(
    cluster: ClusterClient, tps: Sequence[TopicPartition]
) -> dict[TopicPartition, int | KafkaError]:
    """Look up and cache the leader of each partition.

    Return the leader's broker id by partition, or an error for a partition that has no leader.
    """
    names = dict.fromkeys(tp.topic for tp in tps)
    request = MetadataRequest(
        topics=[MetadataRequestTopic(name=name) for name in names],
        allow_auto_topic_creation=False,
    )
    response = await cluster.send(request, MetadataResponse)
    leaders = cache_leaders(cluster, response)
    errors = {topic.name: topic.error_code for topic in response.topics}
    return {
        tp: _leader(tp, leaders[tp]) if tp in leaders else _missing(tp, errors.get(tp.topic, 0))
        for tp in tps
    }


def cache_leaders(cluster: ClusterClient, response: MetadataResponse) -> dict[TopicPartition, int]:
    """Cache the brokers and leaders of a response. Return each partition's leader, or -1."""
    cluster.update_metadata(response)
    leaders = {
        TopicPartition(topic.name or "", each.partition_index): each.leader_id
        for topic in response.topics
        for each in topic.partitions
    }
    cluster.leaders |= {tp: leader for tp, leader in leaders.items() if leader >= 0}
    return leaders


def _leader(tp: TopicPartition, leader: int) -> int | KafkaError:
    if leader >= 0:
        return leader
    return KafkaError(
        ErrorCode.LEADER_NOT_AVAILABLE, tr("Partition %(partition)s has no leader", partition=tp)
    )


def _missing(tp: TopicPartition, error: int) -> KafkaError:
    if error not in (ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION):
        return error_for_code(error)
    return KafkaError(
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        tr("Partition %(partition)s does not exist", partition=tp),
    )


async def send_to_coordinators[V](
    cluster: ClusterClient, names: Iterable[str], send: Send[str, V], kind: int = GROUP
) -> dict[str, V | KafkaError]:
    """Call ``send`` for each coordinator of the named groups or transactional ids.

    Each call receives the names that the coordinator is responsible for. Return the merged results.
    """

    async def locate(pending: Sequence[str]) -> dict[str, int | KafkaError]:
        prefetched = cluster.prefetched_coordinators
        known: dict[str, int | KafkaError]
        known = {
            name: prefetched.pop((kind, name)) for name in pending if (kind, name) in prefetched
        }
        unknown = [name for name in pending if name not in known]
        return known | await _look_up_coordinators(cluster, unknown, kind)

    return await scatter_gather(cluster, names, locate, send)


async def _look_up_coordinators(
    cluster: ClusterClient, names: Sequence[str], kind: int
) -> dict[str, int | KafkaError]:
    if (await cluster.version(FindCoordinatorRequest) or 0) >= _BATCHED_KEYS_SINCE:
        find = partial(_find_coordinators, cluster, kind=kind)
        return await read_in_pages(find, names, _KEYS_PER_REQUEST)
    found = pipelined(partial(_find_coordinator, cluster, kind=kind), names)
    return {name: node async for name, node in found}


async def _find_coordinators(
    cluster: ClusterClient, names: Sequence[str], kind: int
) -> dict[str, int | KafkaError]:
    request = FindCoordinatorRequest(key_type=kind, coordinator_keys=list(names))
    response = await cluster.send(request, FindCoordinatorResponse)
    return {
        each.key: error_for_code(each.error_code, each.error_message)
        if each.error_code
        else each.node_id
        for each in response.coordinators
    }


async def _find_coordinator(cluster: ClusterClient, name: str, kind: int) -> int | KafkaError:
    request = FindCoordinatorRequest(key=name, key_type=kind)
    response = await cluster.send(request, FindCoordinatorResponse)
    if response.error_code:
        return error_for_code(response.error_code, response.error_message)
    return response.node_id
