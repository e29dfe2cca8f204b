"""Leader election and ISR changes by the controller (Kafka's ``PartitionStateMachine``).

This module applies the rules in ``elections`` to new partitions, broker failures, controlled
shutdown, reassignments and ElectLeaders requests.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Set

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import NO_LEADER, TopicPartition
from kavka.replication.controller import elections
from kavka.replication.controller.active import ActiveController, Decision
from kavka.replication.controller.context import ControllerPartition
from kavka.replication.controller.elections import UNKNOWN_END, ElectionResult, LogEnd
from kavka.replication.controller.log_ends import LogEnds
from kavka.replication.controller.operations import ElectionType, Outcome
from kavka.replication.controller.request_batch import RequestBatch
from kavka.replication.losses import Loss, with_loss
from kavka.replication.znodes import StateNode
from kavka.runtime.loggers import get_logger

logger = get_logger("kavka.controller")

ReportUnclean = Callable[[list[TopicPartition]], Awaitable[None]]
"""A function that stores the advice for partitions whose next leader may lack records."""


def _is_unclean(leader: int, state: StateNode) -> bool:
    return leader not in (NO_LEADER, *state.complete, *state.last_known)


class LeaderElector:
    """The part of the controller that elects partition leaders, for one controller epoch.

    Its methods do not send requests to brokers. They add the requests to a ``RequestBatch``, which
    the caller sends.
    """

    def __init__(self, controller: ActiveController) -> None:
        self._controller = controller
        self._cluster = controller.cluster
        self.log_ends = LogEnds(controller)
        self.on_unclean_election: ReportUnclean | None = None

    def has_leader(self, tp: TopicPartition) -> bool:
        """Return whether a partition's leader is alive and its log is online."""
        leader = self._cluster.get(tp).leader
        return leader in self._cluster.brokers and (leader, tp) not in self._cluster.failed

    async def _decide(
        self,
        partitions: Iterable[TopicPartition],
        decision: Decision,
        batch: RequestBatch,
        excluded: Mapping[TopicPartition, Collection[int]] | None = None,
    ) -> dict[TopicPartition, Outcome]:
        """Store the leader and ISR that ``decision`` chooses for each partition.

        Also add LeaderAndIsr requests for the changed partitions to ``batch``. The requests go to
        each partition's replicas, except its ``excluded`` ones.
        """
        before = {tp: self._cluster.get(tp).state for tp in partitions}
        # Leaders report ISR changes late, so a choice can rest on a newer state than ``before``.
        replaced: dict[TopicPartition, StateNode | None] = {}
        unreported: list[TopicPartition] = []

        def choose(tp: TopicPartition, partition: ControllerPartition) -> ElectionResult | None:
            choice = decision(tp, partition)
            if choice is not None:
                replaced[tp] = state = partition.state
                if state and self._needs_advice(choice.leader, state):
                    unreported.append(tp)
            return choice

        async def report() -> None:
            """Store the advice first, because a controller can stop right after an election."""
            if unreported and self.on_unclean_election is not None:
                await self.on_unclean_election(unreported)
            unreported.clear()

        outcomes = await self._controller.decide(before, choose, report)
        for tp, known in before.items():
            partition = self._cluster.get(tp)
            if partition.state is not known and partition.state is not None:
                leader, state = partition.state.leader, replaced.get(tp)
                if state and _is_unclean(leader, state):
                    self._controller.unclean_elections += 1
                skipped = () if excluded is None else excluded[tp]
                targets = [replica for replica in partition.replicas if replica not in skipped]
                batch.add_leader_and_isr(targets, tp, is_new=known is None)
        return outcomes

    def _needs_advice(self, leader: int, state: StateNode) -> bool:
        """Return whether electing ``leader`` may lose records that no broker has reported yet."""
        # The last complete replica reports its own loss before it registers.
        is_reported = not self._cluster.brokers.keys().isdisjoint(state.last_known)
        return _is_unclean(leader, state) and not is_reported

    async def elect_missing_leaders(
        self, partitions: Iterable[TopicPartition], batch: RequestBatch
    ) -> None:
        """Elect leaders for those partitions that are new or whose leader is offline.

        A partition with no electable replica stays unchanged until a broker returns.
        """

        def clean(tp: TopicPartition, partition: ControllerPartition) -> ElectionResult | None:
            if partition.state is None:
                return elections.elect_first(partition.replicas, self._cluster.usable(tp))
            return None if self.has_leader(tp) else self._clean(tp)

        lost = self._leaderless(partitions)
        await self._decide(lost, clean, batch)
        await self.recover(lost, batch)
        lost = self._leaderless(lost)
        if lost:
            logger.warning(
                "Partitions have no leader because no ISR or ELR member is alive count=%d first=%s",
                len(lost),
                lost[0],
            )

    async def recover(self, partitions: Iterable[TopicPartition], batch: RequestBatch) -> None:
        """Elect the live replica with the best log, for partitions with no live ISR or ELR member.

        Such a replica may lack acknowledged records. It is therefore elected only if
        ``unclean.leader.election.enable`` is set, or if ``may_recover`` allows the election.

        To compare logs, the controller must know where each replica's log ends. Requests for the
        missing log ends are added to ``batch``, and the caller must call this method again when the
        replicas have responded.
        """
        states = {tp: self._cluster.get(tp).state for tp in self._leaderless(partitions)}
        stuck = {tp: state for tp, state in states.items() if state is not None}
        allowed = await self._controller.unclean_topics({tp.topic for tp in stuck})
        blocked: dict[TopicPartition, tuple[int, ...]] = {}

        def decision(tp: TopicPartition, partition: ControllerPartition) -> ElectionResult | None:
            state = partition.state
            blocked.pop(tp, None)
            if state is None or self.has_leader(tp):
                return None
            if (choice := self._clean(tp)) is not None:
                return choice
            reports = self.log_ends.of(tp)
            if None in reports.values():
                return None
            ends = {replica: end or UNKNOWN_END for replica, end in reports.items()}
            if elections.may_recover(partition.replicas, state, ends):
                return self._best(tp, ends)
            if state.outdated and not state.wiped and tp.topic in allowed:
                return self._best(tp, ends)
            for emptied in state.last_known:
                if ends.pop(emptied, None) is not None and not (ends and tp.topic in allowed):
                    blocked[tp] = state.last_known
            return self._best(tp, ends) if tp.topic in allowed else None

        recoverable = [tp for tp, state in stuck.items() if state.last_known or tp.topic in allowed]
        await self._decide(recoverable, decision, batch)
        self.log_ends.request(recoverable, batch)
        if blocked:
            first, (broker_id, *_) = next(iter(blocked.items()))
            logger.error(
                "Partitions stay offline: the last replica that could lead has an empty log or an "
                "older copy, and others may have more records. Start all brokers that host these "
                "partitions. If the partitions remain offline, restore that replica's disk, or "
                "run: kavka elect --election-type unclean count=%d first=%s broker=%d",
                len(blocked),
                first,
                broker_id,
            )

    def _leaderless(self, partitions: Iterable[TopicPartition]) -> list[TopicPartition]:
        return [tp for tp in partitions if not self.has_leader(tp)]

    def _clean(self, tp: TopicPartition) -> ElectionResult | None:
        partition, usable = self._cluster.get(tp), self._cluster.usable(tp)
        return elections.elect_offline(
            self._cluster.successors(tp), partition.isr, usable, partition.eligible, unclean=False
        )

    def _best(self, tp: TopicPartition, ends: Mapping[int, LogEnd]) -> ElectionResult | None:
        """Choose the replica with the best log, although it may lack acknowledged records.

        Choose none while a replica's broker is joining, because its log may be better.
        """
        partition = self._cluster.get(tp)
        if not self._cluster.joining.isdisjoint(partition.replicas):
            return None
        state = partition.state
        assert state is not None
        choice = elections.elect_offline(elections.rank_by_log(state, ends), (), ends, unclean=True)
        if choice is None:
            return None
        if state.isr or any(end.offset for end in ends.values()):
            logger.warning(
                "Unclean leader election chose an out-of-sync replica, records may be lost "
                "partition=%s leader=%d isr=%s log_ends=%s",
                tp,
                choice.leader,
                list(state.isr),
                ",".join(f"{each}:{end.epoch}/{end.offset}" for each, end in ends.items()),
            )
        end = ends[choice.leader]
        if end == UNKNOWN_END:
            return choice
        loss = Loss(state.leader_epoch + 1, end.offset, self._controller.clock.wall_ms())
        return choice._replace(losses=with_loss(state.losses, loss, end.epoch))

    async def remove_from_isr(
        self, replicas: Mapping[TopicPartition, int], batch: RequestBatch
    ) -> None:
        """Remove offline or stopped replicas from their partitions' ISRs.

        ``replicas`` maps each partition to the broker to remove. If that broker is the partition's
        leader, the partition is left without a leader.

        A follower in controlled shutdown leaves within the leader epoch (KAFKA-15021), because a
        Java consumer commits nothing until it has validated its position in a new one. After a
        failure, a new epoch must fence the replica's late fetches. Leaders that run Kafka or a
        version before 0.6.0 always need one, or they ignore the request.
        """

        def decision(tp: TopicPartition, partition: ControllerPartition) -> ElectionResult | None:
            gone = replicas[tp]
            if gone in partition.eligible and gone not in partition.replicas:
                return ElectionResult(partition.leader, partition.isr)  # drops it from the ELR
            if partition.state is None or gone not in (partition.leader, *partition.isr):
                return None
            choice = elections.without_replica(partition.leader, partition.isr, gone)
            if set(choice.isr).isdisjoint(self._cluster.usable(tp)):
                # Without a leader no replica can get ahead, so keep the ISR: the first member to
                # return has every record.
                choice = ElectionResult(choice.leader, partition.isr)
            if choice == ElectionResult(partition.leader, partition.isr):
                return None
            leader = self._cluster.brokers.get(choice.leader)
            adopts = leader is not None and leader.registration.adopts_isr
            return choice._replace(keeps_epoch=adopts and gone in self._cluster.shutting_down)

        # The removed replica gets no LeaderAndIsr, which would make it start fetching again.
        await self._decide(
            replicas, decision, batch, {tp: (gone,) for tp, gone in replicas.items()}
        )

    async def drop_replicas(
        self,
        replicas: Mapping[TopicPartition, Set[int]],
        minimums: Mapping[TopicPartition, int],
        batch: RequestBatch,
    ) -> dict[TopicPartition, Outcome]:
        """Take ``replicas``, which are about to be deleted, out of their ISRs and ELRs.

        If one of them is the leader, the partition is left without a leader. A partition's outcome
        is an error if it would lose a complete replica, and keep fewer than its minimum of them.
        One must also be running and in sync, because a replica that is down may have lost its disk.
        """

        def decision(tp: TopicPartition, partition: ControllerPartition) -> ElectionResult | None:
            state = partition.state
            dropped = replicas[tp]
            if state is None:
                return None
            if dropped.isdisjoint((*state.complete, *state.last_known)):
                if partition.leader == NO_LEADER:
                    return None
                # A new epoch fences them, even if this controller dies before it can stop them.
                return ElectionResult(partition.leader, partition.isr)
            isr = tuple(replica for replica in partition.isr if replica not in dropped)
            if set(isr).isdisjoint(self._cluster.usable(tp)):
                raise KafkaError(
                    ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                    f"Unable to revert partition assignment for {tp.topic}:{tp.partition} "
                    "because it would require an unclean leader election.",
                )
            if len(set(state.complete) - dropped) < minimums[tp]:
                raise KafkaError(
                    ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                    f"Unable to revert partition assignment for {tp.topic}:{tp.partition} "
                    "because fewer than min.insync.replicas would have all records. "
                    "Start the old replicas first.",
                )
            leader = NO_LEADER if partition.leader in dropped else partition.leader
            return ElectionResult(leader, isr, tuple(dropped))

        return await self._decide(replicas, decision, batch, excluded=replicas)

    async def bump_leader_epoch(
        self, partitions: Iterable[TopicPartition], batch: RequestBatch
    ) -> dict[TopicPartition, Outcome]:
        """Start a new leader epoch with the same leader and ISR."""

        def decision(tp: TopicPartition, partition: ControllerPartition) -> ElectionResult | None:
            return (
                ElectionResult(partition.leader, partition.isr)
                if partition.state is not None
                else None
            )

        return await self._decide(partitions, decision, batch)

    async def complete_reassignments(
        self, partitions: Iterable[TopicPartition], batch: RequestBatch
    ) -> list[TopicPartition]:
        """Shrink reassigned partitions' ISRs to the target replicas, and make one of them leader.

        Return the partitions for which that succeeded. The others have a target replica that is
        not in the ISR yet, or no target replica that can lead.
        """

        def has_arrived(tp: TopicPartition) -> bool:
            partition = self._cluster.get(tp)
            target = set(partition.target)
            return target <= set(partition.isr) and not target.isdisjoint(self._cluster.usable(tp))

        def decision(tp: TopicPartition, partition: ControllerPartition) -> ElectionResult | None:
            if not has_arrived(tp):  # a replica may have left the ISR since the last read
                return None
            target = partition.target
            isr = tuple(replica for replica in partition.isr if replica in target)
            if partition.leader in target and self.has_leader(tp):
                return ElectionResult(partition.leader, isr, partition.removing)
            ranked = self._cluster.ranked(tp, target)
            choice = elections.elect_for_reassignment(ranked, isr, self._cluster.usable(tp))
            assert choice is not None
            return choice._replace(barred=partition.removing)

        leaving = {tp: self._cluster.get(tp).removing for tp in partitions if has_arrived(tp)}
        outcomes = await self._decide(leaving, decision, batch, excluded=leaving)
        return [tp for tp in leaving if outcomes[tp] is None and has_arrived(tp)]

    async def elect(
        self, election: ElectionType, partitions: Iterable[TopicPartition], batch: RequestBatch
    ) -> dict[TopicPartition, Outcome]:
        """Run a preferred or unclean leader election, and return each partition's outcome."""

        def preferred(tp: TopicPartition, partition: ControllerPartition) -> ElectionResult | None:
            ranked = self._cluster.ranked(tp, partition.replicas)
            if partition.leader in ranked[:1] and self.has_leader(tp):
                raise KafkaError(ErrorCode.ELECTION_NOT_NEEDED, "Leader election not needed.")
            choice = elections.elect_preferred(ranked, partition.isr, self._cluster.usable(tp))
            if choice is None:
                raise KafkaError(
                    ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE,
                    f"Failed to elect leader for partition {tp} under strategy "
                    "PreferredReplicaPartitionLeaderElectionStrategy",
                )
            return choice

        def unclean(tp: TopicPartition, partition: ControllerPartition) -> ElectionResult | None:
            if self.has_leader(tp):
                raise KafkaError(ErrorCode.ELECTION_NOT_NEEDED, "Leader election not needed.")
            if partition.state is None:
                choice = elections.elect_first(partition.replicas, self._cluster.usable(tp))
            else:
                ends = self.log_ends.of(tp)
                reported = {each: end for each, end in ends.items() if end is not None}
                choice = self._clean(tp) or self._best(
                    tp, reported or dict.fromkeys(ends, UNKNOWN_END)
                )
            if choice is None:
                raise KafkaError(
                    ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE,
                    f"Failed to elect leader for partition {tp} under strategy "
                    "OfflinePartitionLeaderElectionStrategy(true)",
                )
            return choice

        outcomes: dict[TopicPartition, Outcome] = {}
        known: list[TopicPartition] = []
        for tp in partitions:
            if self._cluster.find(tp) is None or tp.topic in self._cluster.deleting:
                outcomes[tp] = KafkaError(
                    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "The partition does not exist."
                )
            else:
                known.append(tp)
        decision = preferred if election is ElectionType.PREFERRED else unclean
        outcomes.update(await self._decide(known, decision, batch))
        return outcomes

    async def replace_leader(
        self, broker_id: int, partitions: Iterable[TopicPartition], batch: RequestBatch
    ) -> None:
        """Replace an isolated leader wherever a usable replica has every acknowledged record."""

        def decision(tp: TopicPartition, partition: ControllerPartition) -> ElectionResult | None:
            return self._clean(tp) if partition.leader == broker_id else None

        led = [tp for tp in partitions if self._cluster.get(tp).leader == broker_id]
        await self._decide(led, decision, batch)

    async def move_leaders_from(
        self, broker_id: int, partitions: Iterable[TopicPartition], batch: RequestBatch
    ) -> None:
        """Move the leadership of these partitions away from a broker in controlled shutdown."""

        def decision(tp: TopicPartition, partition: ControllerPartition) -> ElectionResult | None:
            if partition.leader != broker_id:
                return None
            return elections.elect_for_shutdown(
                self._cluster.successors(tp),
                partition.isr,
                self._cluster.usable(tp),
                self._cluster.shutting_down,
            )

        await self._decide(partitions, decision, batch)
