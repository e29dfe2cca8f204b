"""The part of fast failover that detects other brokers that have failed.

Every broker sends heartbeats to each of the others. When a process ends, its kernel closes that
connection and refuses the next one. When a host loses power or its network, or a process hangs, the
heartbeats get no response. In both cases the broker *challenges* the other one: it requests a sign
of life through ZooKeeper. If none comes, there or on the connection, it *evicts* that broker by
deleting its registration; see ``replication/membership/eviction.py``.

A refusal is strong evidence, and gets a short grace period. A silent broker may only be slow. It is
challenged after half of ``fast.failover.timeout.ms``, and has the other half to respond. So has a
broker that refuses connections but has answered a challenge, because a firewall explains that.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.cluster.heartbeat import Heartbeat, is_refusal
from kavka.protocol.errors import MalformedFrame
from kavka.replication import znodes
from kavka.replication.membership import eviction
from kavka.replication.membership.eviction import Member, Verdict
from kavka.replication.store.base import SessionEvent, StoreError
from kavka.replication.store.zookeeper import ZooKeeperStore
from kavka.runtime.backoff import backoff
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers
    from kavka.replication.store.base import MetadataStore

log = get_logger("kavka.cluster")

_RETRY_SECONDS: Final = 1.0  # after a store failure
_BACKOFF_SECONDS: Final = 0.05  # between challenges
_BACKOFF_SECONDS_MAX: Final = 5.0


class FailureDetector:
    """A monitor that detects and evicts brokers that have failed. Owned by the event loop."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        node_id: int,
        store: "MetadataStore",
        peers: "Peers",
        *,
        grace_seconds: float,
        timeout_seconds: float,
        on_silent: Callable[[], None],
    ) -> None:
        """Create the detector.

        A broker that refuses connections has ``grace_seconds`` to show that it is alive, and a
        silent one has ``timeout_seconds`` in all. ``on_silent`` is called when ``silent`` or
        ``silent_but_alive`` may have changed.
        """
        self.machines: dict[int, str | None] = {}
        """The machine of each of the other registered brokers."""
        self._loop = loop
        self._node_id = node_id
        self._store = store
        self._peers = peers
        self._grace_seconds = grace_seconds
        self._silence_seconds = timeout_seconds / 2
        self._changed = asyncio.Event()
        self._monitors: dict[Member, list[asyncio.Task[None]]] = {}
        self._heartbeats: dict[Member, Heartbeat] = {}
        self._responding: set[Member] = set()  # to their latest challenge
        self._on_silent = on_silent
        self._task: asyncio.Task[None] | None = None
        store.on_session_event(self._on_session)

    @property
    def silent(self) -> set[int]:
        """The ids of the registered brokers that have stopped responding to heartbeats."""
        return {member.id for member, each in self._heartbeats.items() if each.is_silent}

    @property
    def silent_but_alive(self) -> set[int]:
        """The ids of the silent brokers that have responded to their latest challenge."""
        return self.silent & {member.id for member in self._responding}

    def start(self) -> None:
        """Start monitoring the other brokers."""
        self._task = start_restarting(self._track_members, self._loop)

    def stop(self) -> None:
        """Stop monitoring, and close all connections."""
        if self._task is not None:
            self._task.cancel()
        for member in list(self._monitors):
            self._stop_monitoring(member)

    async def evict_predecessor(self, *, has_its_disk: bool) -> None:
        """Delete the registration of this broker's previous process, if that process is dead.

        The previous process is suspected of being dead if its address refuses connections, or if
        ``has_its_disk`` is true. That flag means that this process has locked the log directory
        that the previous one used. The lock is evidence even if the address does not respond or is
        behind a proxy. Raises StoreError.
        """
        member = await eviction.read_member(self._store, self._node_id)
        if member is None or not (has_its_disk or await self._is_refused(member)):
            return
        if await self._challenge(member, self._grace_seconds, lambda: True) is Verdict.EVICTED:
            log.info(
                "Evicted the registration of this broker's previous process broker=%d epoch=%d",
                member.id,
                member.epoch,
            )

    def _on_change(self, event: object) -> None:
        self._changed.set()

    def _on_session(self, event: SessionEvent) -> None:
        if event is SessionEvent.EXPIRED:  # the watches are gone
            self._changed.set()

    async def _track_members(self) -> None:
        """Keep one monitor running for each of the other registered brokers."""
        while True:
            self._changed.clear()
            try:
                members = await self._read_others()
            except StoreError:
                await asyncio.sleep(_RETRY_SECONDS)
                continue
            listener = self._peers.listener
            self.machines = {each.id: each.registration.find_machine(listener) for each in members}
            for member in [each for each in self._monitors if each not in members]:
                self._stop_monitoring(member)
            for member in members:
                if member not in self._monitors:
                    self._start_monitoring(member)
            await self._changed.wait()

    async def _read_others(self) -> list[Member]:
        names = await self._store.children(znodes.BROKER_IDS, self._on_change)
        ids = sorted({int(name) for name in names if name.isdecimal()} - {self._node_id})
        found = [await eviction.read_member(self._store, each, self._on_change) for each in ids]
        return [member for member in found if member is not None]

    def _start_monitoring(self, member: Member) -> None:
        address = self._peers.control_address(member.id, member.registration)
        if address is not None:
            heartbeat = Heartbeat(self._peers, address, self._silence_seconds, self._on_heartbeat)
            self._heartbeats[member] = heartbeat
            self._monitors[member] = [
                start_restarting(heartbeat.stay_connected, self._loop),
                start_restarting(heartbeat.send_regularly, self._loop),
                start_restarting(partial(self._monitor, member, heartbeat), self._loop),
            ]

    def _on_heartbeat(self, is_silent: bool) -> None:
        # The silent host may also run the ZooKeeper server that this broker is connected to.
        # Neither a challenge nor an election could then be written.
        if is_silent and isinstance(self._store, ZooKeeperStore):
            self._store.check_server(self._silence_seconds / 3)
        self._on_silent()

    def _stop_monitoring(self, member: Member) -> None:
        for task in self._monitors.pop(member):
            task.cancel()
        self._responding.discard(member)
        if self._heartbeats.pop(member).is_silent:
            self._on_silent()

    async def _monitor(self, member: Member, heartbeat: Heartbeat) -> None:
        """Request a sign of life from a broker whenever it refuses connections or is silent.

        Return when the broker has been evicted.
        """
        challenges = 0
        has_answered = False  # any challenge since it became a suspect
        while True:
            if not heartbeat.suspected.is_set():
                challenges = 0
                has_answered = False
                self._responding.discard(member)
                await heartbeat.suspected.wait()
            symptom = "refuses connections" if heartbeat.is_refused else "is silent"
            has_likely_exited = heartbeat.is_refused and not has_answered
            grace = self._grace_seconds
            if not has_likely_exited:
                grace = max(grace, self._silence_seconds)
            verdict = await self._challenge(member, grace, heartbeat.suspected.is_set)
            if verdict is Verdict.EVICTED:
                log.warning(
                    "Evicted a broker that %s and did not answer in ZooKeeper broker=%d epoch=%d",
                    symptom,
                    member.id,
                    member.epoch,
                )
                return
            if verdict is not Verdict.ALIVE:
                self._responding.discard(member)
            elif heartbeat.suspected.is_set() and member not in self._responding:
                has_answered = True
                self._responding.add(member)
                self._on_silent()
                log.warning(
                    "A broker %s but is alive, so it stays in the cluster. Unless it is shutting "
                    "down, check firewalls and advertised.listeners broker=%s",
                    symptom,
                    heartbeat.address,
                )
            challenges += 1
            await asyncio.sleep(backoff(challenges, _BACKOFF_SECONDS, _BACKOFF_SECONDS_MAX))

    async def _is_refused(self, member: Member) -> bool:
        """Connect to a broker, and return whether it refused."""
        address = self._peers.control_address(member.id, member.registration)
        if address is None:
            return False
        try:
            client = await self._peers.connect(address)
        except (BrokerUnavailable, MalformedFrame) as error:
            return is_refusal(error)
        client.close()
        return False

    async def _challenge(
        self, member: Member, grace_seconds: float, is_suspected: Callable[[], bool]
    ) -> Verdict | None:
        try:
            return await eviction.challenge(
                self._store, member, self._node_id, grace_seconds, is_suspected
            )
        except StoreError as error:
            log.warning("Failed to challenge a broker broker=%d error=%s", member.id, error)
            return None
