"""Simulated clients of the group and transaction coordinators."""

from typing import Any

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k08_offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from kavka.protocol.messages.k09_offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestTopic,
    OffsetFetchResponse,
)
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.messages.k24_add_partitions_to_txn import (
    AddPartitionsToTxnResponse,
)
from kavka.protocol.messages.k28_txn_offset_commit import TxnOffsetCommitResponse
from kavka.protocol.topics import (
    GROUP_METADATA_TOPIC,
    TRANSACTION_STATE_TOPIC,
    TopicPartition,
)
from kavka.wire_client import BrokerUnavailable
from tests.simulator.clients import Client

GROUP, TRANSACTION = 0, 1
COORDINATOR_MOVED = (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE)
RETRIABLE = (
    *COORDINATOR_MOVED,
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.CONCURRENT_TRANSACTIONS,
    ErrorCode.UNSTABLE_OFFSET_COMMIT,
    ErrorCode.REQUEST_TIMED_OUT,
    ErrorCode.NOT_ENOUGH_REPLICAS,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.LEADER_NOT_AVAILABLE,
    ErrorCode.BROKER_NOT_AVAILABLE,
)


class CoordinatorClient(Client):
    """Base class of clients that retry coordinator requests on retriable errors."""

    name = "client"
    kind = GROUP
    idle = True
    sent = 0  # operations completed so far
    _coordinator: int | None = None

    async def call(self, request: Any, response: Any, version: int, *, writes: bool = True) -> Any:
        while True:
            try:
                if self._coordinator is None:
                    self._coordinator = await self._find()
                if self._coordinator is not None:
                    link = await self.link(self._coordinator)
                    self.world.sending()
                    reply = await link.send(request, response, version)
                    code = ErrorCode(_error(reply))
                    if code is ErrorCode.NONE and (
                        writes or self._is_coordinator(self._coordinator)
                    ):
                        return reply
                    if code not in (ErrorCode.NONE, *RETRIABLE) and self._is_coordinator(
                        self._coordinator
                    ):
                        self.world.violation(
                            f"{self.name} got {code.name} from {self._coordinator}: {request}"
                        )
                    if code in COORDINATOR_MOVED:
                        self._coordinator = None
            except BrokerUnavailable:
                self._coordinator = None
            await self.pause()

    def _is_coordinator(self, broker_id: int) -> bool:
        """Return whether a broker is the current coordinator.

        As in Kafka, a stale coordinator may return outdated state, but cannot write.
        """
        topic = TRANSACTION_STATE_TOPIC if self.kind == TRANSACTION else GROUP_METADATA_TOPIC
        return self.is_the_leader(TopicPartition(topic, 0), broker_id)

    async def _find(self) -> int | None:
        candidates = [broker_id for broker_id, node in self.nodes.items() if node.is_ready]
        if not candidates:
            return None
        link = await self.link(self.world.random.choice(candidates))
        request = FindCoordinatorRequest(key=self.name, key_type=self.kind)
        response = await link.send(request, FindCoordinatorResponse, 2)
        return None if response.error_code else response.node_id


class GroupClient(CoordinatorClient):
    """A client that commits and fetches a group's offsets."""

    name = "group"

    async def commit(self, tp: TopicPartition, offset: int) -> None:
        partition = OffsetCommitRequestPartition(
            partition_index=tp.partition, committed_offset=offset, committed_metadata=""
        )
        topics = [OffsetCommitRequestTopic(name=tp.topic, partitions=[partition])]
        request = OffsetCommitRequest(group_id=self.name, topics=topics)
        await self.call(request, OffsetCommitResponse, 7)

    async def fetch(self, tp: TopicPartition) -> int:
        """Return the stable committed offset, waiting for pending transactional commits."""
        topics = [OffsetFetchRequestTopic(name=tp.topic, partition_indexes=[tp.partition])]
        request = OffsetFetchRequest(group_id=self.name, topics=topics, require_stable=True)
        response = await self.call(request, OffsetFetchResponse, 7, writes=False)
        return response.topics[0].partitions[0].committed_offset


class Committer(GroupClient):
    """A client that commits increasing offsets and checks that it reads the last one back."""

    committed = -1  # the last acknowledged offset

    def begin(self, tp: TopicPartition) -> None:
        self.tp = tp
        self.loop.start(self._run())

    async def _run(self) -> None:
        while True:
            self.idle = True
            await self.pause()
            if self.stopping:
                continue
            self.idle = False
            if self.world.random.random() < 0.3:
                await self._check_committed()
            else:
                await self._commit()

    async def _commit(self) -> None:
        await self.commit(self.tp, self.committed + 1)
        self.committed += 1
        self.sent += 1

    async def _check_committed(self) -> None:
        found = await self.fetch(self.tp)
        if found != self.committed:
            self.world.violation(f"committed offset {self.committed}, but fetched {found}")


def _error(response: Any) -> int:
    """Return the first error code in a coordinator's response."""
    match response:
        case AddPartitionsToTxnResponse():
            results = response.results_by_topic_v3_and_below[0].results_by_partition
            return next(
                (each.partition_error_code for each in results if each.partition_error_code), 0
            )
        case OffsetCommitResponse() | TxnOffsetCommitResponse():
            return response.topics[0].partitions[0].error_code
        case OffsetFetchResponse():
            return response.error_code or response.topics[0].partitions[0].error_code
    return response.error_code
