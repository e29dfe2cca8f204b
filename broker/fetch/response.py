"""Fetch responses: from a read result to bytes, with quotas, metrics and session updates."""

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from kavka.broker.fetch.conversion import convert_reads, decrypt_reads, is_slow_to_decrypt, warm_up
from kavka.broker.fetch.encoding import (
    encode_repeated,
    encode_response,
    group_by_topic,
    set_throttle_time,
)
from kavka.broker.fetch.followers import repair_pause
from kavka.broker.fetch.model import FetchOptions, FetchResult, FetchServices, PartitionRead
from kavka.broker.fetch.reader import read_partitions
from kavka.broker.fetch.sessions import FetchContext, FetchSession
from kavka.broker.network.writer import memory_to_send
from kavka.broker.requests.deferred import run_in_background
from kavka.broker.requests.request import Pending, Raw
from kavka.broker.statistics.missed_offsets import note_missed
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k01_fetch import NodeEndpoint
from kavka.storage.log.fetch_slice import FetchSlice

if TYPE_CHECKING:
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.partitions.partition import Partition

FETCH: Final = 1  # the API key

_SMALL_RESPONSE_BYTES: Final = 1 << 16  # record bytes; larger responses are not copied again
_FIRST_WITH_LEADER_HINTS: Final = 16  # KIP-951
HINTED_ERRORS: Final = (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH)


def must_defer(result: FetchResult, options: FetchOptions) -> bool:
    """Return whether the response needs :func:`respond_later`.

    It does if it must wait for memory, or if verification, conversion, decryption or a disk read
    would stall the event loop.
    """
    if not result.size:
        return False
    if options.request.connection.response_budget.is_exhausted and _lacks_memory(result, options):
        return True
    if (
        result.unverified
        or options.magic < 2
        or (result.encrypted_size and is_slow_to_decrypt(result.reads))
    ):
        return True
    return not all(map(FetchSlice.is_cached, result.slices)) if result.slices else False


def _memory_needed(result: FetchResult, options: FetchOptions) -> int:
    """Return about how many bytes of memory the response occupies until it is sent."""
    if options.magic < 2:
        return result.size
    in_files = sum(records.size for records in result.slices)
    tls = options.request.connection.encrypted
    return result.size - in_files + memory_to_send(result.slices, tls)


def _lacks_memory(result: FetchResult, options: FetchOptions) -> bool:
    """Return whether a consumer must wait for the response budget.

    Followers never wait, because acknowledgements depend on them. They get small responses instead.
    """
    return options.replica_id < 0 and not options.budget.admits(_memory_needed(result, options))


def respond_later(
    broker: FetchServices,
    context: FetchContext,
    options: FetchOptions,
    result: FetchResult,
    pending: Pending,
) -> None:
    """Convert, decrypt or load the records in a thread, then send the response via ``pending``.

    If the response budget is exhausted, wait for memory first and then read the partitions again.
    """
    if pending.cancelled:
        pending.complete(None)
        return
    budget = options.budget
    if _lacks_memory(result, options):
        retry = partial(_read_again, broker, context, options, pending)
        budget.wait(options.request.connection, retry)
        return
    memory = _memory_needed(result, options)

    async def run() -> None:
        try:
            if options.magic < 2:
                result.reads = await convert_reads(broker, result.reads, options)
            else:
                await warm_up(broker, result.reads, options, result.unverified)
                if result.encrypted_size:
                    await broker.loop.run_in_executor(None, decrypt_reads, result.reads)
        except Exception as error:
            pending.fail(error)
        else:
            pending.complete(respond(broker, context, options, result))
            # A follower that has sent another fetch meanwhile discards this response.
            if options.replica_id >= 0:
                for read in result.reads:
                    read.entry.sent_high_watermark = -1
        finally:
            budget.release(memory)

    budget.reserve(memory)
    run_in_background(broker, run())


def _read_again(
    broker: FetchServices, context: FetchContext, options: FetchOptions, pending: Pending
) -> None:
    try:
        result = read_partitions(broker, context.partitions, options)
    except Exception as error:  # reported like a handler's exception, or the client would hang
        pending.fail(error)
    else:
        respond_later(broker, context, options, result, pending)


def respond(
    broker: FetchServices, context: FetchContext, options: FetchOptions, result: FetchResult
) -> Raw | bytes:
    """Return the response, and record it in the quotas, the metrics and the session."""
    reads, session, version = result.reads, context.session, options.version
    if result.encrypted_size:
        decrypt_reads(reads)
    if context.incremental:
        reads = [read for read in reads if read.size or read.has_changes]
    endpoints: list[NodeEndpoint] = []
    if version >= _FIRST_WITH_LEADER_HINTS:
        endpoints = _add_leader_hints(broker.metadata, reads, options.request.listener)
    if context.listing is not None and len(reads) < len(context.entries):
        parts = encode_repeated(version, context.listing, reads, endpoints)
    else:
        topics = group_by_topic(reads)
        parts = encode_response(version, ErrorCode.NONE, context.session_id, topics, endpoints)
    context.is_answered = True
    if options.charge is not None and not options.charge(parts):
        return _throttled(broker, context, version)
    _record_metrics(broker, options, reads)
    if options.is_repair:
        partitions = [read.partition for read in reads if read.partition is not None]
        pause = repair_pause(broker.replicas.leader_throttle, partitions)
        set_throttle_time(version, parts, round(pause * 1000))
    if session is not None:
        _record_sent(session, reads, context.incremental)
    if len(parts) == 1 and result.size <= _SMALL_RESPONSE_BYTES:
        return bytes(cast("bytearray", parts[0]))  # bytes can be sent together with other responses
    return Raw(parts)


def _record_sent(session: FetchSession, reads: list[PartitionRead], incremental: bool) -> None:
    """Store in the fetch session the offsets that the response reports to the client.

    For a failed read, the high watermark is stored as unknown, so that the next incremental
    response includes the partition again.
    """
    for read in reads:
        entry = read.entry
        entry.sent_high_watermark = -1 if read.error else read.high_watermark
        entry.sent_log_start_offset = read.log_start_offset
        if read.size and incremental:
            session.move_to_end(entry)


def _throttled(broker: FetchServices, context: FetchContext, version: int) -> Raw:
    """Return the empty response for a client that is over its quota.

    If the request has just created a fetch session, that session is closed again. The client
    therefore lists all its partitions again in its next fetch.
    """
    if not context.incremental:
        broker.fetch_sessions.discard(context)
    return Raw(encode_response(version, ErrorCode.NONE, context.session_id, ()))


def _record_metrics(
    broker: FetchServices, options: FetchOptions, reads: list[PartitionRead]
) -> None:
    """Count bytes and errors per partition, and add follower traffic to the replication quota."""
    is_follower = options.replica_id >= 0 or options.is_repair
    failed = False
    for read in reads:
        size, partition = read.size, read.partition
        if size:
            assert partition is not None
            traffic = partition.traffic
            if is_follower:
                traffic.replicated_out += size
                throttle = broker.replicas.leader_throttle
                if throttle is not None and throttle.is_on and throttle.covers(partition):
                    throttle.record(size)
            else:
                traffic.fetches += 1
                traffic.bytes_out += size
        elif read.error:
            failed = True
            if partition is not None and not is_follower:
                partition.traffic.failed_fetches += 1
                _note_missed_offset(broker, partition, read.entry.fetch_offset)
    if failed:
        broker.apis[FETCH].errors += 1


def _note_missed_offset(broker: FetchServices, partition: "Partition", offset: int) -> None:
    """Remember that a consumer asked for deleted records, so that an alarm can name its group."""
    if offset < partition.log.log_start_offset:
        note_missed(broker.missed_offsets, partition.topic_partition, offset)


def _add_leader_hints(
    metadata: "MetadataCache", reads: Iterable[PartitionRead], listener: str
) -> list[NodeEndpoint]:
    """Set ``current_leader`` on reads that failed because of a stale leader or epoch.

    Return the current leaders' addresses on ``listener``. Sending these addresses saves the client
    a Metadata request.
    """
    endpoints: dict[int, NodeEndpoint] = {}
    for read in reads:
        if not read.error or read.error not in HINTED_ERRORS:
            continue
        entry = read.entry
        leader = current_leader(metadata, read.partition, entry.topic_id, entry.index)
        read.current_leader = leader
        if leader and (endpoint := leader_endpoint(metadata, leader[0], listener)):
            endpoints[endpoint.node_id] = endpoint
    return list(endpoints.values())


def current_leader(
    metadata: "MetadataCache", partition: "Partition | None", topic_id: bytes, index: int
) -> tuple[int, int] | None:
    """Return the id and epoch of a partition's current leader, or None if they are unknown.

    The local replica ``partition`` is preferred to the metadata cache, because the replica learns
    of a new leader first.
    """
    if partition is not None and not partition.deleted:
        return partition.leader_id, partition.leader_epoch
    topic = metadata.topic_name(topic_id)
    state = None if topic is None else metadata.partition(topic, index)
    return None if state is None else (state.leader, state.leader_epoch)


def leader_endpoint(metadata: "MetadataCache", node_id: int, listener: str) -> NodeEndpoint | None:
    """Return a broker's address on ``listener``, if the broker is alive and has that listener."""
    leader = metadata.brokers.get(node_id)
    if leader is None or (address := leader.endpoint(listener)) is None:
        return None
    return NodeEndpoint(node_id=node_id, host=address.host, port=address.port, rack=leader.rack)
