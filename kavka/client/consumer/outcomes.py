"""Fetching of records together with the outcome of their transactions: committed, aborted or open.

A broker lists aborted transactions only in the response to a ``read_committed`` fetch, and such a
fetch stops at the last stable offset (LSO). Records below the LSO are therefore fetched with
``read_committed``. For records beyond the LSO, the outcome is found by reading ahead to the
transaction's commit or abort marker.
"""

from collections.abc import Mapping
from functools import partial
from typing import Final

from kavka.client.connection import ClusterClient
from kavka.client.consumer.batches import Fetched
from kavka.client.consumer.fetcher import FETCH_BYTES, PARTITION_FETCH_BYTES, FetchResults, fetch
from kavka.client.consumer.found import Outcome
from kavka.client.pipelining import LARGE_RESPONSES_MAX, pipelined
from kavka.client.routing import DEFAULT_RETRIES, RetryPolicy
from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import NO_PRODUCER_ID
from kavka.protocol.topics import TopicPartition

_LOOKAHEAD_FETCHES: Final = 4  # how far ahead a marker is looked for


async def fetch_with_outcomes(
    cluster: ClusterClient,
    positions: Mapping[TopicPartition, int],
    *,
    wait_ms: int = 0,
    committed: bool = False,
    stops: Mapping[TopicPartition, int] | None = None,
    partition_bytes: int | Mapping[TopicPartition, int] = PARTITION_FETCH_BYTES,
    broker_bytes: int = FETCH_BYTES,
    retry_policy: RetryPolicy = DEFAULT_RETRIES,
) -> FetchResults:
    """Fetch batches as :func:`fetch` does, and set the outcome of every transactional one."""
    read = partial(
        fetch,
        cluster,
        stops=stops,
        partition_bytes=partition_bytes,
        broker_bytes=broker_bytes,
        retry_policy=retry_policy,
    )
    results = await read(positions, wait_ms=wait_ms, committed=True, keep_aborted=not committed)
    unstable = {
        tp: positions[tp]
        for tp, each in results.items()
        if isinstance(each, Fetched) and each.stable_end <= positions[tp] < each.end
    }
    if unstable and not committed:
        found = await read(unstable)
        decided = pipelined(
            lambda tp: _with_outcomes(cluster, tp, found[tp]), found, LARGE_RESPONSES_MAX
        )
        results |= {tp: each async for tp, each in decided}
    return results


async def _with_outcomes(
    cluster: ClusterClient, tp: TopicPartition, result: Fetched | KafkaError
) -> Fetched | KafkaError:
    """Set the missing outcomes in the result of a fetch beyond the LSO, and return that result."""
    if isinstance(result, KafkaError):
        return result
    undecided = [
        batch
        for batch in result.batches
        if batch.producer != NO_PRODUCER_ID and batch.outcome is None
    ]
    outcomes = await _look_ahead(cluster, tp, result, {batch.producer for batch in undecided})
    for batch in undecided:
        batch.outcome = outcomes[batch.producer]
    return result


async def _look_ahead(
    cluster: ClusterClient, tp: TopicPartition, fetched: Fetched, waiting: set[int]
) -> dict[int, Outcome]:
    """Read on after ``fetched`` to find the outcome of the ``waiting`` producers' transactions."""
    found: dict[int, Outcome] = {}
    position = fetched.next_offset
    for _ in range(_LOOKAHEAD_FETCHES):
        if not waiting or position >= fetched.end:
            break
        ahead = (await fetch(cluster, {tp: position}))[tp]
        if isinstance(ahead, KafkaError):
            break
        found = ahead.markers | found
        waiting = waiting - found.keys()
        position = ahead.next_offset
    if not waiting or position >= fetched.end:
        return found | dict.fromkeys(waiting, "open")
    oldest = await _oldest_open_producer(cluster, tp, fetched.stable_end)
    return found | {each: "open" if each == oldest else "unknown" for each in waiting}


async def _oldest_open_producer(
    cluster: ClusterClient, tp: TopicPartition, stable_end: int
) -> int | None:
    """Return the producer id of the oldest open transaction, which starts at the LSO."""
    first = (await fetch(cluster, {tp: stable_end}, partition_bytes=1))[tp]
    if isinstance(first, KafkaError) or first.stable_end != stable_end:
        return None
    return next((each.producer for each in first.batches if each.start == stable_end), None)
