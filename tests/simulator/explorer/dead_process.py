"""A broker that is killed and restarted, while the requests of its dead process are delayed.

These are its writes to ZooKeeper, and whatever it has sent to other brokers.
"""

from collections.abc import Callable
from contextlib import ExitStack
from random import Random

from kavka.replication import znodes
from kavka.replication.store.base import Delete
from tests.simulator.explorer.faults import Faults
from tests.simulator.lagging_store import LaggingStore
from tests.simulator.network import Link
from tests.simulator.node import Node
from tests.simulator.steps import SESSION_TIMEOUT

_PATIENCE = 10.0


class DeadProcess:
    """One such restart. ``begin`` starts a client's action on the topic."""

    def __init__(
        self, faults: Faults, topic: str, victim: Node, begin: Callable[[str], None], rng: Random
    ) -> None:
        self._faults = faults
        self._site = faults.site
        self._topic = topic
        self._victim = victim
        self._others = [each for each in self._site.nodes.values() if each is not victim]
        self._begin = begin
        self._rng = rng
        self._process = victim.process
        self._session: LaggingStore = victim.process.store
        self._held: list[Link] = []
        self._cleanup = ExitStack()

    def play(self) -> bool:
        """Return whether the broker was restarted."""
        rng, site = self._rng, self._site
        is_unnoticed = rng.random() < 0.7  # it then keeps its leader epochs
        if is_unnoticed:
            self._make_controller()
        with self._cleanup:
            self._cleanup.callback(self._release_requests)
            self._cleanup.callback(self._land_writes)
            is_leader = site.leader(self._topic) is self._victim
            aims = [self._delay_isr_write] * 2 if is_leader else []
            rng.choice([*aims, self._delay_marker, self._delay_everything])()
            if self._victim.process is not self._process:  # an earlier step has struck
                return False
            self._restart(is_unnoticed)
            self._arrive()
            self._begin("produce")
            site.sleep(0.5)
            if rng.random() < 0.5:
                self._faults.kill(self._victim, rng)
                site.sleep(1.0)
        return True

    def _make_controller(self) -> None:
        zookeeper = self._site.zookeeper
        if self._site.controller() == self._victim.broker_id:
            return
        with ExitStack() as stalls:
            self._stall_others(stalls)
            if zookeeper.tree.exists(znodes.CONTROLLER):
                zookeeper.tree.delete(Delete(znodes.CONTROLLER))
                zookeeper.fire_watches()
            self._until(lambda: self._site.controller() == self._victim.broker_id)
        self._site.sleep(0.2)

    # -- before the kill --------------------------------------------------------------------------

    def _delay_isr_write(self) -> None:
        """Let a follower leave the ISR and catch up, and silence it as the write adds it."""
        site, network = self._site, self._site.network
        follower = self._rng.choice(self._others).broker_id
        direction = follower, self._victim.broker_id
        state_path = znodes.state_path(self._topic, 0)

        def on_write(paths: set[str]) -> None:
            if state_path in paths:
                self._session.stall()
                network.block(*direction)

        def has_left() -> bool:
            state = site.state(self._topic)
            return state is None or follower not in state.isr

        self._cleanup.callback(network.admit, *direction)
        network.block(*direction)
        self._begin("produce")
        self._until(has_left)
        site.sleep(0.1)
        self._session.on_write = on_write
        network.admit(*direction)
        self._until(lambda: bool(self._session.waiting))
        self._session.on_write = lambda _: None

    def _delay_marker(self) -> None:
        """Hold the requests with which a transaction ends, once the connections are open."""
        for action in ("commit-transaction", "extend-transaction"):
            self._begin(action)
            self._site.sleep(0.5)
        self._hold_requests()
        self._begin(self._rng.choice(("commit-transaction", "abort-transaction")))
        self._site.sleep(0.2)

    def _delay_everything(self) -> None:
        self._session.stall()
        self._hold_requests()
        self._site.sleep(self._rng.choice((0.05, 0.5, 3.0)))

    def _hold_requests(self) -> None:
        for other in self._others:
            self._held += self._site.network.hold_requests(self._victim.broker_id, other.broker_id)

    # -- the restart, and the arrivals ------------------------------------------------------------

    def _restart(self, is_unnoticed: bool) -> None:
        victim = self._victim
        self._site.world.note(f"broker {victim.broker_id} restarts ahead of its late requests")
        self._session.timeout = SESSION_TIMEOUT  # as in reality, far longer than a start
        with ExitStack() as stalls:
            if is_unnoticed:
                self._stall_others(stalls)
            self._faults.halt(victim)
            victim.start()
            if self._rng.random() < 0.3:  # they land during the start
                self._site.sleep(self._rng.uniform(0.0, 0.5))
                self._land_writes()
            self._until(lambda: victim.is_ready)

    def _arrive(self) -> None:
        """Let the late requests arrive, after their successors and in a later transaction."""
        if self._held:
            self._begin("extend-transaction")
        self._site.sleep(self._rng.choice((0.02, 1.0, 3.0)))
        self._land_writes()
        self._release_requests()

    def _stall_others(self, stalls: ExitStack) -> None:
        for other in self._others:
            if other.is_up and (session := other.process.store):
                session.stall()
                stalls.callback(session.catch_up)

    def _land_writes(self) -> None:
        session = self._session
        is_late = bool(session.waiting) and session.valid and session.loop.dead
        self._site.counts["event late write of a dead process"] += is_late
        session.catch_up()
        session.timeout = None

    def _release_requests(self) -> None:
        while self._held:
            link = self._held.pop()
            self._site.counts["event late request of a dead process"] += any(link.held)
            link.release()

    def _until(self, condition: Callable[[], bool]) -> bool:
        return self._site.world.run(self._site.world.now + _PATIENCE, condition)
