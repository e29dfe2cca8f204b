"""The failures of ``docs/reference/guarantees.md``: which row applies to a partition, and when.

A partition is *exposed* while all its in-sync replicas have failed, or by an unclean election.
``model.py`` decides what an exposure may take.
"""

from collections import defaultdict
from collections.abc import Iterator
from enum import IntEnum
from typing import NamedTuple

from kavka.protocol.topics import NO_LEADER
from kavka.replication.znodes import StateNode
from tests.simulator.explorer.site import Site
from tests.simulator.node import Node

NEVER = -1.0


class Loss(IntEnum):
    NONE = 0
    UNSYNCED = 1  # a power loss
    ANYTHING = 2  # a lost disk, or an unclean election


class Exposure(NamedTuple):
    loss: Loss
    safe_until: float = NEVER  # what was acknowledged by then is on the disks


class _Failure(NamedTuple):
    loss: Loss
    starts: int  # of the broker, until the failure


class Replicas:
    """The failures of one partition's replicas that have not yet copied its records back."""

    def __init__(self, site: Site, topic: str) -> None:
        self._site = site
        self._topic = topic
        self._failures: dict[int, _Failure] = {}
        self._written_back: dict[int, float] = defaultdict(lambda: NEVER)
        self._state: StateNode | None = None
        self.rejoined: list[int] = []  # followers that are in the ISR again after a failure
        self.may_elect_unclean = False  # by the topic's config
        self.has_unclean_request = False  # since the last inspection
        self.survives_one_failure = "min-isr-2" in site.features

    def fail(self, node: Node, loss: Loss) -> None:
        if earlier := self._failures.get(node.broker_id):
            loss = max(loss, earlier.loss)
        self._failures[node.broker_id] = _Failure(loss, node.starts)
        if loss is Loss.ANYTHING:
            self._written_back[node.broker_id] = NEVER

    def write_back(self) -> None:
        for number in self._state.isr if self._state else ():
            if number not in self._failures:
                self._written_back[number] = self._site.world.now

    def exposures(self) -> Iterator[Exposure]:
        """Catch up with the partition's state, and yield the exposures that it shows."""
        before, state = self._state, self._site.state(self._topic)
        self._state = state
        if state is None:
            return
        if before is not None and before != state:
            is_unclean = state.leader >= 0 and state.leader not in before.complete
            if is_unclean and (self.may_elect_unclean or self.has_unclean_request):
                yield Exposure(Loss.ANYTHING)
            for number in set(state.isr) - {*before.complete, *before.last_known}:
                self._written_back[number] = NEVER  # it may have a new copy
        for number in self._failures.keys() & state.isr:
            node = self._site.nodes[number]
            if node.is_ready and node.starts > self._failures[number].starts:
                del self._failures[number]
                if state.leader not in (number, NO_LEADER):
                    self.rejoined.append(number)
        in_sync = state.complete or state.last_known
        if not in_sync or not self._failures.keys() >= set(in_sync):
            return
        # This promise does not depend on which replicas the brokers believe to be in sync.
        if self.survives_one_failure and len(self._failures) == 1:
            return
        loss = min(self._failures[each].loss for each in in_sync)
        yield Exposure(loss, min(self._written_back[each] for each in in_sync))
