"""The part of fast failover in which a broker that is cut off from the other brokers steps back.

Such a broker still responds to challenges, so it is not evicted. But its followers cannot fetch
from it, and as the controller it could not announce any election.

A broker that reaches no other one cannot tell whose fault that is. Every broker therefore reports
its silent peers in ZooKeeper, as ephemeral znodes. If the reports show that this broker has lost
all its links while most brokers can reach each other, it marks itself as *isolated*, and gives up
``/controller``. The controller then moves its leaderships to replicas that have all acknowledged
records (``replication/controller/isolated_brokers.py``). The broker stays registered, and keeps the
partitions that no other broker can lead.

A broker whose disk is stalled steps back in the same way. It reports a broken link to itself, which
older releases ignore.

These rules count machines, because a machine's brokers share its network and usually its disk, and
still reach each other when it is cut off. On a cluster's only machine, each broker counts as one.

Only the isolated broker writes its mark. One that is dead, frozen or of an older release is never
marked, and is left to the rules of eviction.
"""

import asyncio
import contextlib
from collections.abc import Callable, Set
from typing import TYPE_CHECKING, Final

from kavka.placement.machines import Units, failure_units
from kavka.replication import znodes
from kavka.replication.store.base import (
    Check,
    Delete,
    MultiFailed,
    NodeExists,
    NoNode,
    SessionEvent,
    StoreError,
)
from kavka.replication.stored_metadata import read_controller_id
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting

if TYPE_CHECKING:
    from kavka.broker.cluster.failure_detector import FailureDetector
    from kavka.replication.controller.controller import Controller
    from kavka.replication.store.base import MetadataStore

log = get_logger("kavka.cluster")

Link = tuple[int, int]  # the broker that reports, and the broker that does not respond to it

_RETRY_SECONDS: Final = 1.0
_CHECKS_PER_TIMEOUT: Final = 10
# Consecutive checks after which the mark changes. The reports of one fault arrive one by one, and
# the first few may point to the wrong broker. A link that has just returned may fail again,
# which takes half a timeout to notice.
_CHECKS_TO_LEAVE: Final = 5
_CHECKS_TO_RETURN: Final = 15


def linked_to(broker: int, brokers: Set[int], broken: Set[Link]) -> set[int]:
    """Return the other ``brokers`` with which ``broker`` has a link in both directions."""
    return {
        other
        for other in brokers - {broker}
        if (broker, other) not in broken and (other, broker) not in broken
    }


def should_be_isolated(
    broker: int, units: Units, broken: Set[Link], alive: Set[int], isolated: Set[int]
) -> bool:
    """Return whether ``broker`` should leave its partitions to the other registered brokers.

    It must have no link to another machine left, and most machines must have a broker that is known
    to be ``alive`` and has a link to such a broker on another one. Once it is among the
    ``isolated`` brokers, it stays so until it has such a link again, or until no other machine is
    left for the controller.
    """

    def elsewhere(one: int) -> set[int]:
        return {other for other in units if units[other] != units[one]}

    if elsewhere(broker) <= isolated or linked_to(broker, elsewhere(broker), broken):
        return False
    # Brokers that still respond to this one need no other proof of life.
    others = (units.keys() & alive | linked_to(broker, units.keys(), broken)) - {broker}
    connected = {units[one] for one in others if linked_to(one, others & elsewhere(one), broken)}
    return broker in isolated or 2 * len(connected) > len(set(units.values()))


def should_hand_over(broker: int, units: Units, broken: Set[Link], isolated: Set[int]) -> bool:
    """Return whether ``broker`` has a stalled disk, and at least half of the machines are healthy.

    If disks stall on more, they probably share the cause, and moving partitions would not help.
    """
    unhealthy = {unit for each, unit in units.items() if each in isolated or (each, each) in broken}
    return (broker, broker) in broken and 2 * len(unhealthy) <= len(set(units.values()))


class Isolation:
    """A task that reports silent peers, and marks this broker while it is cut off or stalled.

    Owned by the event loop.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        node_id: int,
        store: "MetadataStore",
        detector: "FailureDetector",
        controller: "Controller",
        *,
        machine: Callable[[], str | None],
        timeout_seconds: float,
        on_unreached: Callable[[bool], None],
    ) -> None:
        """Create the task. ``machine`` returns this broker's machine.

        After each check, ``on_unreached`` is told whether this broker may be missing the
        controller's requests.
        """
        self._loop = loop
        self._node_id = node_id
        self._store = store
        self._detector = detector
        self._controller = controller
        self._machine = machine
        self._interval = timeout_seconds / _CHECKS_PER_TIMEOUT
        self._on_unreached = on_unreached
        self._is_isolated = False
        self._is_disk_stalled = False
        self._disagreements = 0  # consecutive checks that found ``_is_isolated`` to be wrong
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        store.on_session_event(self._on_session)

    def start(self) -> None:
        """Start checking. The broker must be registered."""
        self._task = start_restarting(self._run, self._loop)

    def stop(self) -> None:
        """Stop checking. The znodes remain until the session ends."""
        if self._task is not None:
            self._task.cancel()

    def check_soon(self, event: object = None) -> None:
        """Schedule a check, because a link or a znode has changed."""
        self._changed.set()

    def set_disk_stalled(self, is_stalled: bool) -> None:
        """Record whether one of this broker's disks is stalled."""
        if is_stalled != self._is_disk_stalled:
            self._is_disk_stalled = is_stalled
            self.check_soon()

    def _on_session(self, event: SessionEvent) -> None:
        if event is SessionEvent.EXPIRED:  # the watches and znodes are gone
            self._changed.set()

    async def _run(self) -> None:
        while True:
            self._changed.clear()
            try:
                await self._check()
            except StoreError as error:
                log.warning("Failed to report this broker's links and will retry: %s", error)
                await asyncio.sleep(_RETRY_SECONDS)
                continue
            if self._disagreements:
                await asyncio.sleep(self._interval)
            else:
                await self._changed.wait()

    async def _check(self) -> None:
        broken = await self._exchange_reports()
        names = await self._store.children(znodes.BROKER_IDS, self.check_soon)
        machines = {int(n): self._detector.machines.get(int(n)) for n in names if n.isdecimal()}
        units = failure_units(machines | {self._node_id: self._machine()})
        # A broker proves that it is alive by a report of its own, or by responding to a challenge.
        alive = {reporter for reporter, _ in broken} | self._detector.silent_but_alive
        marks = await self._children(znodes.ISOLATED)
        isolated = {int(name) for name in marks if name.isdecimal()} - {self._node_id}
        if self._is_isolated:
            isolated.add(self._node_id)
        self._settle(
            should_be_isolated(self._node_id, units, broken, alive, isolated)
            or should_hand_over(self._node_id, units, broken, isolated)
        )
        own = {str(self._node_id)}
        await self._update(znodes.ISOLATED, own & marks, own if self._is_isolated else set())
        if own & marks and not self._is_isolated:
            self._controller.rejoin_election()
        controller = await self._read_controller()
        if self._is_isolated and controller == self._node_id:
            await self._give_up_controller()
        is_unreached = controller != self._node_id and (controller, self._node_id) in broken
        self._on_unreached(self._is_isolated or is_unreached)

    def _settle(self, isolated: bool) -> None:
        """Accept the result of a check once enough consecutive checks agree with it."""
        self._disagreements = 0 if isolated == self._is_isolated else self._disagreements + 1
        if self._disagreements <= (_CHECKS_TO_LEAVE if isolated else _CHECKS_TO_RETURN):
            return
        self._is_isolated, self._disagreements = isolated, 0
        if isolated and self._is_disk_stalled:
            log.warning(
                "This broker has a stalled disk, and gives up the partitions that other brokers "
                "can lead broker=%d",
                self._node_id,
            )
        elif isolated:
            log.warning(
                "This broker is cut off from all other brokers, and gives up the partitions that "
                "they can lead. Check firewalls, routes and advertised.listeners broker=%d",
                self._node_id,
            )
        else:
            log.info("This broker is no longer cut off or stalled broker=%d", self._node_id)

    async def _exchange_reports(self) -> set[Link]:
        """Publish this broker's silent peers, and return the broken links of all brokers."""
        names = await self._children(znodes.BROKEN_LINKS)
        prefix = f"{self._node_id}-"
        stored = {name for name in names if name.startswith(prefix)}
        own = {f"{prefix}{peer}" for peer in self._detector.silent}
        if self._is_disk_stalled:
            own.add(f"{prefix}{self._node_id}")
        await self._update(znodes.BROKEN_LINKS, stored, own)
        ends = (name.partition("-") for name in (names - stored) | own)
        return {
            (int(one), int(other))
            for one, _, other in ends
            if one.isdecimal() and other.isdecimal()
        }

    async def _children(self, path: str) -> set[str]:
        while True:
            try:
                return set(await self._store.children(path, self.check_soon))
            except NoNode:
                with contextlib.suppress(NodeExists):
                    await self._store.create(path)

    async def _update(self, parent: str, stored: Set[str], wanted: Set[str]) -> None:
        """Create and delete ephemeral znodes, including those of this broker's last process."""
        for name in sorted(wanted - stored):
            with contextlib.suppress(NodeExists):
                await self._store.create(f"{parent}/{name}", ephemeral=True)
        for name in sorted(stored - wanted):
            with contextlib.suppress(NoNode):
                await self._store.delete(f"{parent}/{name}")

    async def _read_controller(self) -> int:
        await self._store.exists(znodes.CONTROLLER, self.check_soon)  # also watches its creation
        return await read_controller_id(self._store)

    async def _give_up_controller(self) -> None:
        """Delete ``/controller`` if this broker holds it, which makes its controller resign."""
        _, epoch = await self._store.get(znodes.CONTROLLER_EPOCH)
        stat = await self._store.exists(znodes.CONTROLLER)
        if stat is not None and stat.ephemeral_owner == self._store.session_id:
            with contextlib.suppress(MultiFailed):  # another broker has been elected since
                await self._store.multi(
                    [Check(znodes.CONTROLLER_EPOCH, epoch.version), Delete(znodes.CONTROLLER)]
                )
