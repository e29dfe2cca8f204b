"""Lazy creation of a coordinator."""

import asyncio
import errno
from typing import Any

import pytest

from kavka.broker.coordination.on_demand import OnDemandCoordinator

TOPIC = "__consumer_offsets"


class Recorded:
    """A fake coordinator that records its calls."""

    def __init__(self) -> None:
        self.calls: list[object] = []

    def start(self) -> None:
        self.calls.append("start")

    def stop(self) -> None:
        self.calls.append("stop")

    async def loaded(self) -> None:
        self.calls.append("loaded")

    def failed_partitions(self) -> list[int]:
        return []

    def on_elected(self, partition: int, leader_epoch: int) -> None:
        self.calls.append(("elected", partition, leader_epoch))

    def on_resigned(self, partition: int) -> None:
        self.calls.append(("resigned", partition))


class Harness:
    """A lazily created coordinator, and a fake replica manager that it subscribes to."""

    def __init__(self) -> None:
        self.made: list[Recorded] = []
        self.failures: list[int] = []  # the error numbers of the next attempts to create it
        self.on_demand = OnDemandCoordinator(self._make)
        replicas: Any = self  # implements only the methods that are called
        self._start = lambda: self.on_demand.start(replicas, TOPIC)

    def _make(self) -> Recorded:
        if self.failures:
            raise OSError(self.failures.pop(), "a module cannot be read")
        self.made.append(Recorded())
        return self.made[-1]

    def subscribe_leadership(self, topic: str, on_elected: Any, on_resigned: Any) -> None:
        assert topic == TOPIC
        self.elected, self.resigned = on_elected, on_resigned

    def start(self) -> None:
        self._start()


def test_an_unused_coordinator_is_never_created() -> None:
    harness = Harness()
    harness.start()
    harness.resigned(3)
    harness.on_demand.stop()
    assert harness.made == []


def test_leading_a_partition_creates_the_coordinator() -> None:
    harness = Harness()
    harness.start()
    harness.elected(3, 7)
    harness.elected(4, 7)
    harness.resigned(3)
    harness.on_demand.stop()
    (made,) = harness.made
    assert made.calls == ["start", ("elected", 3, 7), ("elected", 4, 7), ("resigned", 3), "stop"]


def test_a_coordinator_created_before_startup_starts_with_the_broker() -> None:
    harness = Harness()
    made = harness.on_demand.get()
    assert made.calls == []
    harness.start()
    assert harness.on_demand.get() is made
    assert made.calls == ["start"]


def test_a_coordinator_created_after_shutdown_does_not_start() -> None:
    harness = Harness()
    harness.start()
    harness.on_demand.stop()
    assert harness.on_demand.get().calls == []


def test_elections_wait_for_a_coordinator_that_lacks_descriptors_for_its_import() -> None:
    async def elect() -> None:
        harness.elected(3, 7)
        harness.elected(4, 7)
        harness.elected(4, 8)
        harness.resigned(3)
        async with asyncio.timeout(30):
            while not harness.made:
                await asyncio.sleep(0.01)

    harness = Harness()
    harness.failures = [errno.EMFILE] * 2
    harness.start()
    asyncio.run(elect())
    (made,) = harness.made
    assert made.calls == ["start", ("elected", 4, 8)]


def test_an_election_fails_if_the_import_fails_for_another_reason() -> None:
    harness = Harness()
    harness.failures = [errno.EIO]
    harness.start()
    with pytest.raises(OSError, match="cannot be read"):
        harness.elected(3, 7)
