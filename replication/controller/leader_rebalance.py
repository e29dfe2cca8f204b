"""Automatic leader rebalancing: periodic preferred leader election.

A broker that returns after a failure leads no partitions. Without rebalancing, the other brokers
would carry its share forever.
"""

import asyncio
from collections import Counter
from typing import Final

from kavka.protocol.topics import TopicPartition
from kavka.replication.controller.active import ActiveController
from kavka.replication.controller.context import ControllerContext
from kavka.replication.controller.operations import Elect, ElectionType
from kavka.runtime.loggers import get_logger

logger = get_logger("kavka.controller")

FIRST_CHECK_S: Final = 5.0


def imbalanced_partitions(cluster: ControllerContext, percentage: int) -> list[TopicPartition]:
    """Return the partitions that need a preferred leader election.

    A broker's imbalance is the share of its preferred partitions that other brokers lead. For each
    live broker whose imbalance exceeds ``percentage`` percent, the result includes the partitions
    that the broker should lead but does not. So does any partition whose leader lacks old records.
    The result is empty while any reassignment is in progress.
    """
    preferred: Counter[int] = Counter()
    elsewhere: dict[int, list[TopicPartition]] = {}
    for topic in cluster.topics.values():
        for index, partition in topic.partitions.items():  # thousands, but few are imbalanced
            if partition.being_reassigned:
                return []
            if topic.name in cluster.deleting or not partition.replicas:
                continue
            tp = TopicPartition(topic.name, index)
            broker = cluster.ranked(tp, partition.replicas)[0]
            preferred[broker] += 1
            if partition.leader != broker:
                elsewhere.setdefault(broker, []).append(tp)
    chosen: list[TopicPartition] = []
    for broker, partitions in sorted(elsewhere.items()):
        if broker not in cluster.brokers or broker in cluster.shutting_down:
            continue
        if len(partitions) * 100 <= percentage * preferred[broker]:
            partitions = [p for p in partitions if (cluster.get(p).leader, p) in cluster.lost_heads]
        chosen += [tp for tp in partitions if broker in cluster.get(tp).isr]
    return chosen


class LeaderRebalancer:
    """The periodic leader imbalance check of one controller epoch."""

    def __init__(self, controller: ActiveController, elect: Elect) -> None:
        self._controller = controller
        self._elect = elect

    def start(self) -> None:
        """Schedule the imbalance checks.

        The first runs soon, and the others every ``leader.imbalance.check.interval.seconds``.
        """
        if self._controller.config.get_bool("auto.leader.rebalance.enable"):
            self._later(FIRST_CHECK_S)

    def _later(self, seconds: float) -> None:
        timer = asyncio.get_running_loop().call_later(
            seconds, lambda: self._controller.enqueue(self.check)
        )
        self._controller.cancel_on_resign(timer.cancel)

    async def check(self) -> None:
        """Run a preferred leader election for brokers whose imbalance exceeds the threshold."""
        config = self._controller.config
        self._later(max(1, config.get_int("leader.imbalance.check.interval.seconds")))
        percentage = config.get_int("leader.imbalance.per.broker.percentage")
        partitions = imbalanced_partitions(self._controller.cluster, percentage)
        if not partitions:
            return
        logger.info("Started automatic preferred leader election partitions=%d", len(partitions))
        outcomes = await self._elect(ElectionType.PREFERRED, partitions)
        for tp, outcome in outcomes.items():
            if outcome is not None:
                logger.warning(
                    "Preferred leader election failed partition=%s error=%s", tp, outcome
                )
