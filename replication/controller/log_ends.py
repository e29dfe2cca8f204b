"""The log ends of leaderless partitions, which replicas report in their LeaderAndIsr responses.

A log does not change while its partition has no leader. So a report holds until the leader epoch
changes or the broker registers again.
"""

from collections.abc import Iterable
from typing import Final

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k04_leader_and_isr import LeaderAndIsrRequest, LeaderAndIsrResponse
from kavka.protocol.topics import NO_LEADER, TopicPartition
from kavka.replication.controller.active import ActiveController
from kavka.replication.controller.elections import LogEnd
from kavka.replication.controller.request_batch import RequestBatch

OPENED: Final = frozenset({ErrorCode.NONE, ErrorCode.STALE_CONTROLLER_EPOCH})
"""The results of a replica whose log is open. A broker checks the leader epoch only after that."""

_WAIT_SECONDS: Final = 5.0  # how long a manually requested election waits for reports


class LogEnds:
    """The tracker of where the replicas' logs end, for partitions without a leader.

    Replicas report their log ends in LeaderAndIsr responses. Each controller epoch has its own
    instance.
    """

    def __init__(self, controller: ActiveController) -> None:
        self._controller = controller
        self._cluster = controller.cluster

    def of(self, tp: TopicPartition) -> dict[int, LogEnd | None]:
        """Return where each replica's log ends, by broker id; None if the broker has not reported.

        Replicas that are offline or whose broker is shutting down are left out.
        """
        partition, usable = self._cluster.get(tp), self._cluster.usable(tp)
        ends: dict[int, LogEnd | None] = {r: None for r in partition.replicas if r in usable}
        for replica, (broker_epoch, leader_epoch, end) in partition.log_ends.items():
            if replica in ends and partition.state is not None:
                now = self._cluster.brokers[replica].epoch, partition.state.leader_epoch
                ends[replica] = end if (broker_epoch, leader_epoch) == now else None
        return ends

    def request(self, partitions: Iterable[TopicPartition], batch: RequestBatch) -> set[int]:
        """Add requests to ``batch`` that ask leaderless partitions' replicas for their log end.

        Replicas that have already reported are not asked. Return the brokers that the requests go
        to.
        """
        brokers: set[int] = set()
        for tp in partitions:
            partition = self._cluster.find(tp)
            if partition is not None and partition.state and partition.leader == NO_LEADER:
                missing = [replica for replica, end in self.of(tp).items() if end is None]
                if missing:
                    batch.add_leader_and_isr(missing, tp)
                    brokers.update(missing)
        return brokers

    async def wait_for(self, brokers: Iterable[int]) -> None:
        """Wait a limited time for these brokers' responses, and handle failures meanwhile."""
        await self._controller.pacer.wait_for(brokers, _WAIT_SECONDS)

    def note(
        self, broker_id: int, request: LeaderAndIsrRequest, response: LeaderAndIsrResponse
    ) -> list[TopicPartition]:
        """Record the log ends that a broker reports in its LeaderAndIsr response.

        Return the partitions for which the report is new or differs from the broker's previous
        report.
        """
        leaderless = {
            (topic.topic_id, state.partition_index): (topic.topic_name, state.leader_epoch)
            for topic in request.topic_states
            for state in topic.partition_states
            if state.leader == NO_LEADER
        }
        news: list[TopicPartition] = []
        for topic in response.topics if leaderless else ():
            for result in topic.partition_errors:
                requested = leaderless.get((topic.topic_id, result.partition_index))
                if requested is None or result.error_code not in OPENED:
                    continue
                name, leader_epoch = requested
                tp = TopicPartition(name, result.partition_index)
                partition = self._cluster.find(tp)
                if partition is None or self._cluster.topics[name].topic_id != topic.topic_id:
                    continue
                end = LogEnd(result.log_end_epoch, result.log_end_offset)
                report = request.broker_epoch, leader_epoch, end
                if partition.log_ends.get(broker_id) != report:
                    partition.log_ends[broker_id] = report
                    news.append(tp)
        return news
