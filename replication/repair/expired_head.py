"""The way back for a log whose oldest offsets count as damage, although they had been deleted.

Release 0.7.0 marked such logs if their leader epochs were stale. Their own files look the same
after a real loss, so the evidence is another replica whose log starts later too.
"""

from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Final

from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k02_list_offsets import (
    EARLIEST,
    LATEST,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.replication.fetching.leader_queries import OFFSETS_VERSION
from kavka.replication.partitions.partition import DEBUGGING_REPLICA_ID, Partition
from kavka.replication.repair.peer_reader import ConnectToBroker, NoIntactCopy, PeerReader
from kavka.runtime.loggers import get_logger
from kavka.storage.loading.lost_head import give_up_head, stand_in_offsets
from kavka.storage.manager import LogManager
from kavka.wire_client import BrokerClient, BrokerUnavailable

log = get_logger("kavka.replication.repair")

_TIMEOUT_SECONDS: Final = 5.0


async def skip_expired_head(
    partition: Partition, peers: Sequence[PeerReader], connect: ConnectToBroker, logs: LogManager
) -> None:
    """Give up the part of a damaged head that lies before the other replicas' logs.

    Every replica must answer, because any may have the records. Raises KafkaError.
    """
    damaged = partition.log
    head = stand_in_offsets(damaged)
    if not head or len(peers) < len(partition.replicas) - 1:
        return
    later_starts = []
    overlapping = {}  # the log end offsets of the other peers
    for peer in peers:
        try:
            with closing(await connect(peer.broker_id)) as client:
                start = await _offset(client, partition, EARLIEST)
                end = await _offset(client, partition, LATEST)
        except BrokerUnavailable, KafkaError, OSError:
            return
        if start > head.start:
            later_starts.append(start)
        elif end > head.start:
            overlapping[peer] = end
    if not later_starts:
        return
    expired_to = min(head.stop, *later_starts)
    for peer, end in overlapping.items():
        # Its own damage may end sooner.
        for offset in (head.start, min(end, expired_to) - 1):
            if not await _lacks(peer, offset):
                return
    if damaged.offline is None and stand_in_offsets(damaged) == head:
        logs.remove_segments(give_up_head(damaged, expired_to))
        log.warning(
            "Gave up missing offsets, because the other replicas start later too partition=%s "
            "first_offset=%d last_offset=%d",
            partition.topic_partition,
            head.start,
            damaged.log_start_offset - 1,
        )


async def _lacks(peer: PeerReader, offset: int) -> bool:
    peer.lacks_batches = False  # forget its answer for another offset
    with suppress(NoIntactCopy):
        await peer.read(offset, offset + 1)
    return peer.lacks_batches


async def _offset(client: BrokerClient, partition: Partition, timestamp: int) -> int:
    """Return a replica's log start or end offset. Raises BrokerUnavailable."""
    wanted = ListOffsetsPartition(
        partition_index=partition.index,
        current_leader_epoch=partition.leader_epoch,
        timestamp=timestamp,
    )
    topics = [ListOffsetsTopic(name=partition.topic, partitions=[wanted])]
    request = ListOffsetsRequest(replica_id=DEBUGGING_REPLICA_ID, topics=topics)
    response = await client.send(request, ListOffsetsResponse, OFFSETS_VERSION, _TIMEOUT_SECONDS)
    for result in (each for topic in response.topics for each in topic.partitions):
        if not result.error_code:
            return result.offset
    raise BrokerUnavailable("it did not list the offset")
