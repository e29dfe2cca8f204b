"""The invariants of fast failover, checked on every ZooKeeper transaction."""

from collections.abc import Sequence

from kavka.replication import znodes
from kavka.replication.store.base import Check, Operation, Stat
from tests.simulator.node import GRACE
from tests.simulator.store import SimStore, ZooKeeper

FLAP_INTERVAL = 600.0  # virtual seconds in which a live session may be evicted only once


class EvictionChecker:
    """Counts evictions, and checks that they are justified, fenced and rare."""

    def __init__(self, zookeeper: ZooKeeper) -> None:
        self.zookeeper = zookeeper
        self.world = zookeeper.world
        self.evictions = 0
        self.wrong_evictions = 0  # of processes that were alive
        # By session: if that expires too, the broker would have left even without the eviction.
        self._last_eviction: dict[int, float] = {}
        zookeeper.on_transaction = self._check

    def _check(
        self, writer: SimStore, operations: Sequence[Operation], deleted: dict[str, Stat]
    ) -> None:
        for path, registration in deleted.items():
            # A broker replaces its own registration if the response to it was lost.
            is_foreign = registration.ephemeral_owner != writer.session_id
            if path.startswith(f"{znodes.BROKER_IDS}/") and is_foreign:
                self._check_eviction(writer, registration, deleted)
                return
        checked = [each.path for each in operations if isinstance(each, Check)]
        if znodes.CONTROLLER_EPOCH in checked:
            self._check_controller_write(writer)

    def _check_eviction(
        self, writer: SimStore, registration: Stat, deleted: dict[str, Stat]
    ) -> None:
        world, victim = self.world, self.zookeeper.sessions[registration.ephemeral_owner]
        name = victim.loop.name
        world.changed(f"{writer.loop.name} evicts {name}")
        self.evictions += 1
        if any(stat.ephemeral_owner != victim.session_id for stat in deleted.values()):
            world.violation(f"the eviction of {name} deleted another session's znode")
        if victim.loop.dead:
            return
        self.wrong_evictions += 1
        if not world.slowness and world.now - victim.last_unresponsive > GRACE:
            world.violation(f"{name} was evicted although it could answer")
        if world.now - self._last_eviction.get(victim.session_id, -FLAP_INTERVAL) < FLAP_INTERVAL:
            world.violation(f"{name} flaps: it was evicted again")
        self._last_eviction[victim.session_id] = world.now

    def _check_controller_write(self, writer: SimStore) -> None:
        controller = self.zookeeper.tree.exists(znodes.CONTROLLER)
        if controller is not None and controller.ephemeral_owner != writer.session_id:
            self.world.violation(f"the deposed controller {writer.loop.name} wrote to ZooKeeper")
