"""The controller's LeaderAndIsr and StopReplica requests, applied to this broker's replicas.

This module decides whether an order is current, and whether a local log is the one that it means.
The replica manager then opens the replica, changes its role or stops it.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING

from kavka.config.topic import TopicConfig
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k04_leader_and_isr import (
    LeaderAndIsrPartitionError,
    LeaderAndIsrPartitionState,
    LeaderAndIsrRequest,
    LeaderAndIsrResponse,
    LeaderAndIsrTopicError,
)
from kavka.protocol.messages.k05_stop_replica import (
    StopReplicaPartitionError,
    StopReplicaRequest,
    StopReplicaResponse,
)
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition
from kavka.replication import losses
from kavka.replication.metadata import LEADER_DURING_DELETE, is_same_topic
from kavka.replication.partitions.isr import isr_without_elr
from kavka.replication.partitions.partition import Partition
from kavka.replication.replicas.replica_manager import ReplicaManager
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.protocol.messages.k06_update_metadata import UpdateMetadataRequest

log = get_logger("kavka.replication")


class ControllerRequests:
    """The handler of the controller's orders. All state belongs to the replica manager."""

    def __init__(self, replicas: ReplicaManager) -> None:
        self._replicas = replicas
        self._logs = replicas.logs
        self._metadata = replicas.metadata

    def apply_leader_and_isr(self, request: LeaderAndIsrRequest) -> LeaderAndIsrResponse:
        """Become leader or follower as requested, opening or creating the logs of new replicas."""
        if request.controller_epoch < self._replicas.controller_epoch:
            return LeaderAndIsrResponse(error_code=ErrorCode.STALE_CONTROLLER_EPOCH)
        self._replicas.controller_epoch = request.controller_epoch
        self._replicas.note_leaders(request.live_leaders)
        response = LeaderAndIsrResponse(error_code=ErrorCode.NONE)
        config_of = cache(self._replicas.topic_config)  # shared by the partitions of a topic
        elected: list[tuple[Partition, LeaderAndIsrPartitionError]] = []
        for topic in request.topic_states:
            name = topic.topic_name
            result = LeaderAndIsrTopicError(topic_id=topic.topic_id)
            for state in topic.partition_states:
                index = state.partition_index
                outcome = LeaderAndIsrPartitionError(topic_name=name, partition_index=index)
                try:
                    partition = self._apply_state(name, topic.topic_id, state, config_of)
                except Exception as error:  # even a bug must affect only this replica
                    outcome.error_code = self._reject(name, index, error)
                else:
                    if partition is not None and partition.is_leader:
                        elected.append((partition, outcome))
                if state.leader < 0 and (local := self._replicas.find(name, index)):
                    outcome.log_end_offset = local.log.log_end_offset
                    outcome.log_end_epoch = local.log.leader_epochs.latest_epoch
                result.partition_errors.append(outcome)
            response.topics.append(result)
            response.partition_errors += result.partition_errors  # the flat list of older versions
        for partition, outcome in elected:
            try:
                self._replicas.notify_elected(partition)
            except Exception as error:  # another broker's coordinator may do better
                outcome.error_code = self._reject(partition.topic, partition.index, error)
        return response

    def _reject(self, topic: str, index: int, error: Exception) -> ErrorCode:
        """Handle a partition state that could not be applied, and return its error code.

        A replica that cannot serve is reported with KAFKA_STORAGE_ERROR, whatever the cause. That
        is the only code for which Kafka and older Kavka controllers take a replica offline.
        """
        replica = topic, index
        if not isinstance(error, KafkaError):
            log.error("LeaderAndIsr failed partition=%s-%d", topic, index, exc_info=error)
            # The state may be half applied.
            self._replicas.stop_partition(topic, index, delete=False)
            self._replicas.offline.add(replica)
            return ErrorCode.KAFKA_STORAGE_ERROR
        code = error.code
        known = code is ErrorCode.STALE_CONTROLLER_EPOCH  # a new controller resends every state
        if not known and code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            code = ErrorCode.KAFKA_STORAGE_ERROR
            known = replica in self._replicas.offline  # the controller keeps retrying
            self._replicas.offline.add(replica)
        level = logging.DEBUG if known else logging.WARNING
        log.log(level, "LeaderAndIsr not applied partition=%s-%d error=%s", topic, index, error)
        return code

    def _set_aside_predecessor(
        self, topic: str, topic_id: bytes, state: LeaderAndIsrPartitionState
    ) -> None:
        """Set aside the local log if it belongs to another topic with the same name.

        An ISR member of an existing partition keeps the log, because it must not continue with an
        empty one. It goes offline, and the controller retries once it has left the ISR.
        """
        index = state.partition_index
        may_follow_namesake = state.is_new and state.partition_epoch == 0 and state.leader_epoch > 0
        if topic_id == ZERO_UUID and not may_follow_namesake:
            return
        found = self._logs.get(TopicPartition(topic, index))
        if found is None:
            return
        has_other_id = not is_same_topic(found.topic_id, topic_id)
        has_stable_ids = self._metadata.has_stable_ids
        # Without ids, the evidence is that a recreated topic starts above its namesake's epochs.
        has_earlier_epoch = 0 <= found.leader_epochs.latest_epoch < state.leader_epoch
        predates_topic = may_follow_namesake and has_earlier_epoch and not has_stable_ids
        if not (has_other_id or predates_topic):
            return
        may_start_empty = state.is_new or self._replicas.node_id not in state.isr
        is_certain = has_stable_ids or self._metadata.is_deleted(found.topic_id)
        if self._replicas.find(topic, index) is not None and (may_start_empty or is_certain):
            self._replicas.stop_partition(topic, index, delete=False)
        if may_start_empty:
            self._logs.set_aside(found, "its topic was deleted and created again")

    def _apply_state(
        self,
        topic: str,
        topic_id: bytes,
        state: LeaderAndIsrPartitionState,
        config_of: Callable[[str], TopicConfig],
    ) -> Partition | None:
        """Apply a partition's state. Return the partition if a new leader epoch has begun."""
        if self._replicas.node_id not in state.replicas:
            raise KafkaError(
                ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "the partition has no replica on this broker"
            )
        self._set_aside_predecessor(topic, topic_id, state)
        partition = self._replicas.find(topic, state.partition_index)
        if partition is None:
            partition = self._replicas.open_partition(topic, topic_id, state, config_of(topic))
        partition.require_online()  # checked first: the controller probes for failed replicas
        if partition.topic_id == ZERO_UUID != topic_id:  # old controllers send no topic ids
            partition.log.assign_topic_id(topic_id)
            partition.topic_id = topic_id
        if state.leader_epoch <= partition.leader_epoch:
            if self._replicas.accept_isr(partition, state):
                return None
            raise KafkaError(
                ErrorCode.STALE_CONTROLLER_EPOCH,
                "the request's leader epoch is not newer than the partition's current leader epoch",
            )
        self._note_new_copy(partition, topic_id, state)
        partition.isr.losses = losses.from_request(state.losses)
        self._replicas.begin_epoch(partition, state)
        return partition

    def _note_new_copy(
        self, partition: Partition, topic_id: bytes, state: LeaderAndIsrPartitionState
    ) -> None:
        """Make a follower sync before it joins the ISR, if other replicas may then be deleted."""
        is_moving = bool(state.adding_replicas or state.removing_replicas)
        may_hide_move = topic_id == ZERO_UUID  # Kafka 2.3's requests have neither ids nor moves
        if self._replicas.node_id in isr_without_elr(state.isr, state.eligible_leader_replicas):
            partition.is_new_copy = False
        elif is_moving or may_hide_move or not partition.log.size:
            partition.is_new_copy = True

    def stop_replica(self, request: StopReplicaRequest) -> StopReplicaResponse:
        """Stop replicas, and delete the logs of those with ``delete_partition``."""
        if request.controller_epoch < self._replicas.controller_epoch:
            return StopReplicaResponse(error_code=ErrorCode.STALE_CONTROLLER_EPOCH)
        self._replicas.controller_epoch = request.controller_epoch
        response = StopReplicaResponse(error_code=ErrorCode.NONE)
        for topic in request.topic_states:
            for state in topic.partition_states:
                code = ErrorCode.NONE
                try:
                    self._require_current(
                        topic.topic_name, state.partition_index, state.leader_epoch
                    )
                    self._replicas.stop_partition(
                        topic.topic_name, state.partition_index, delete=state.delete_partition
                    )
                except KafkaError as error:
                    code = error.code
                response.partition_errors.append(
                    StopReplicaPartitionError(
                        topic_name=topic.topic_name,
                        partition_index=state.partition_index,
                        error_code=code,
                    )
                )
        return response

    def set_aside_leftovers(self, request: "UpdateMetadataRequest") -> None:
        """Set aside the logs of a topic that is being deleted, if they are not assigned here.

        With a fixed protocol version, a move can leave such a log behind, and no topic id would
        keep a new topic of the same name from serving it. Nor does an id prove that it belongs to
        the deleted topic, so its files are kept.
        """
        for topic in request.topic_states:
            for state in topic.partition_states:
                if state.leader != LEADER_DURING_DELETE or self._replicas.node_id in state.replicas:
                    continue
                tp = TopicPartition(topic.topic_name, state.partition_index)
                if (leftover := self._logs.get(tp)) is not None:
                    self._replicas.stop_partition(*tp, delete=False)
                    with suppress(KafkaError):  # the new topic's LeaderAndIsr tries again
                        self._logs.set_aside(leftover, "a topic of its name was deleted")

    def _require_current(self, topic: str, index: int, leader_epoch: int) -> None:
        partition = self._replicas.find(topic, index)
        if partition is not None and 0 <= leader_epoch < partition.leader_epoch:
            raise KafkaError(ErrorCode.FENCED_LEADER_EPOCH)
