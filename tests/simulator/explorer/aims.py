"""Steps that bring about a short-lived state and end inside it, where the next step strikes.

Each returns whether it has reached its state.
"""

from collections.abc import Callable
from random import Random

from kavka.protocol.topics import TopicPartition
from tests.simulator.explorer.faults import Faults
from tests.simulator.explorer.model import OFFSETS, TRANSACTIONS
from tests.simulator.node import Node

_PATIENCE = 4.0
_RETRY_PATIENCE = 6.0  # longer than a client waits for a coordinator
_RETRIES = "event retry of a stored batch"
_WRITERS = {OFFSETS: "consume", TRANSACTIONS: "commit-transaction"}


class Aims:
    """The states at which faults are aimed. ``begin`` starts a client's action on a topic."""

    def __init__(self, faults: Faults, begin: Callable[[str, str, Random], None]) -> None:
        self._faults = faults
        self._model = faults.model
        self._site = faults.site
        self._begin = begin

    def open_transaction(self, topic: str, node: Node, rng: Random) -> bool:
        self._begin("extend-transaction", topic, rng)
        return self._until_log(topic, lambda log: log.last_stable_offset < log.high_watermark)

    def ending_transaction(self, topic: str, node: Node, rng: Random) -> bool:
        """Stop within milliseconds of a commit's request, usually before its last marker."""

        def commits() -> int:
            return sum(each.committed is not False for each in self._model.transactions)

        before = commits()
        self._begin("commit-transaction", topic, rng)
        return self._until(lambda: commits() > before, _PATIENCE)

    def unreplicated_tail(self, topic: str, node: Node, rng: Random) -> bool:
        written = self._write_unreplicated(topic, node, rng)
        return self._until_log(written, lambda log: log.high_watermark < log.log_end_offset)

    def retried_write(self, topic: str, node: Node, rng: Random) -> bool:
        """Stop when a write that the followers lack has timed out, and was sent again."""
        counts = self._site.counts
        retries = counts[_RETRIES]
        if self._write_unreplicated(topic, node, rng) != topic:
            self._site.sleep(rng.uniform(3.3, _RETRY_PATIENCE))
            return True  # presumably, because a coordinator's retries are not counted
        is_retried = self._until(lambda: counts[_RETRIES] > retries, _PATIENCE)
        self._site.sleep(0.02)
        return is_retried

    def fresh_election(self, topic: str, node: Node, rng: Random) -> bool:
        """Stop when a new leader is elected, before its followers have fetched from it."""
        leader = self._site.leader(topic)
        if leader is None or len(self._site.replicas(topic)) < 2:
            return False
        faults = self._faults
        rng.choice((faults.kill, faults.stop, faults.pause, faults.cut_zookeeper))(leader, rng)
        return self._until(lambda: self._site.leader(topic) not in (None, leader), _PATIENCE)

    def _write_unreplicated(self, topic: str, node: Node, rng: Random) -> str:
        """Silence the followers of the topic or of a coordinator, write, and return that topic."""
        led = [each for each in (topic, *_WRITERS) if self._site.leader(each) is node]
        written = rng.choice([topic, *led])
        if leader := self._site.leader(written):
            self._faults.silence_followers(leader, rng.choice((2.5, 7.0)))
        self._begin(_WRITERS.get(written, "produce"), topic, rng)
        return written

    def _until_log(self, topic: str, holds: Callable[..., bool]) -> bool:
        def holds_on_leader() -> bool:
            leader = self._site.leader(topic)
            log = leader and leader.log(TopicPartition(topic, 0))
            return bool(log) and holds(log)

        return self._until(holds_on_leader, _PATIENCE)

    def _until(self, condition: Callable[[], bool], seconds: float) -> bool:
        return self._site.world.run(self._site.world.now + seconds, condition)
