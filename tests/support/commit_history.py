"""A long history of offset commits, for tests of coordinator loading."""

from collections.abc import Iterator
from pathlib import Path

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k08_offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from kavka.protocol.messages.k09_offset_fetch import OffsetFetchRequest, OffsetFetchResponse
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient

GROUP = "orders-service"
TOPIC = "orders"
MIB = 1 << 20


def committed(client: WireClient, group: str = GROUP) -> dict[int, int] | None:
    """Return a group's offsets by partition, or None while it is not served here."""
    response = client.call(OffsetFetchRequest(group_id=group, topics=None), OffsetFetchResponse, 5)
    if response.error_code:
        assert response.error_code in (
            ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
            ErrorCode.NOT_COORDINATOR,
        )
        return None
    return {p.partition_index: p.committed_offset for t in response.topics for p in t.partitions}


def commits(rounds: int, partitions: int, per_commit: int, metadata: str) -> Iterator[object]:
    for offset in range(rounds):
        for first in range(0, partitions, per_commit):
            offsets = [
                OffsetCommitRequestPartition(
                    partition_index=index, committed_offset=offset, committed_metadata=metadata
                )
                for index in range(first, first + per_commit)
            ]
            topic = OffsetCommitRequestTopic(name=TOPIC, partitions=offsets)
            yield OffsetCommitRequest(group_id=GROUP, topics=[topic])


def commit_history(
    client: WireClient, rounds: int, partitions: int, per_commit: int, metadata: str = ""
) -> dict[int, int]:
    """Commit every partition ``rounds`` times, with requests in flight; return the last offsets."""
    wait_for("the group to be served", lambda: committed(client) is not None)
    in_flight = 0

    def receive_all() -> None:
        for _ in range(in_flight):
            (topic,) = client.receive(OffsetCommitResponse, 7).topics
            assert not any(each.error_code for each in topic.partitions)

    for request in commits(rounds, partitions, per_commit, metadata):
        client.send(request, 7)
        in_flight += 1
        if in_flight == 20:
            receive_all()
            in_flight = 0
    receive_all()
    return dict.fromkeys(range(partitions), rounds - 1)


def log_bytes(directory: Path) -> int:
    """Return the size of a partition's log, without its preallocated space."""
    while True:
        try:
            return sum(len(each.read_bytes().rstrip(b"\0")) for each in directory.glob("*.log"))
        except FileNotFoundError:  # the cleaner has just replaced it
            continue
