"""Detection of a ZooKeeper that was wiped, or restored from a backup that is older than the logs.

Such a ZooKeeper would destroy records: it names replicas as in sync that no longer are, and brings
back old assignments, deletions, retention limits and producer ids. Leader epochs do not reveal all
of that, and they catch up with the logs after a few elections.

So each broker keeps a *change count*, which it increases whenever it has learned of a metadata
change, first in ZooKeeper and then on its disks. A higher count on disk proves that ZooKeeper has
lost changes, or that the broker has run against another copy of it. Either way, the broker uses
nothing from that ZooKeeper, and registers as a *witness* under ``/kavka/witnesses``.

A witness keeps stopped brokers from starting, because one that was down during the lost changes
cannot notice them. But a running broker *overrules* it by emptying its znode, which leaves only the
witness out, until ``kavka cluster rejoin``. Running brokers stop only if several witnesses
outnumber them; those then create ``/kavka/recovery``. ``kavka cluster recover`` removes it. The
brokers of a machine count as one, because they share their configuration and its mistakes.

A log directory that ZooKeeper does not know (``change_counts.py``) is kept out too. With a count
that is not higher, it proves nothing against ZooKeeper, so its broker is no witness.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import Final

from kavka.placement.machines import failure_units
from kavka.protocol.schema import ZERO_UUID
from kavka.replication import znodes
from kavka.replication.controller.channels import BrokerChannel, ControlRequest, ControlResponse
from kavka.replication.membership import known_brokers
from kavka.replication.membership.registration import RegistrationError
from kavka.replication.stale_disks.change_counts import (
    NO_COUNTS,
    is_known,
    stored_counts,
    with_counts,
)
from kavka.replication.store.base import (
    ANY_VERSION,
    BadVersion,
    Check,
    MetadataStore,
    MultiFailed,
    NodeExists,
    NoNode,
    SessionEvent,
    StoreError,
    VerifyingStore,
    Watch,
    WatchEvent,
)
from kavka.replication.store.retrying import SessionRetryingStore, across_sessions
from kavka.replication.znodes import BadNode, ChangeCountNode, TopicNode
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import report_fatal, start_restarting
from kavka.runtime.time_slicing import gather_in_batches
from kavka.storage.directories.log_directories import LogDirectories
from kavka.storage.log.log import Log

log = get_logger("kavka.cluster")

_PAUSE_SECONDS: Final = 0.2  # between increases, so that a burst of changes shares one
_CLOSE_SECONDS: Final = 1.0  # how long shutdown waits for the last increase
_PROBE_SECONDS: Final = 2.0  # without a connection, before the first look for the cause
_PROBE_SECONDS_MAX: Final = 10.0

_LOST_OR_WRONG: Final = "ZooKeeper has lost its data, or zookeeper.connect or log.dirs is wrong"
_WAY_BACK: Final = (
    "No records were changed. Bring back ZooKeeper's current data, or stop all brokers and run "
    "kavka cluster recover for each"
)
_REJOIN: Final = (
    "If this ZooKeeper is current and that broker has run against another one, run kavka cluster "
    "rejoin for that broker instead"
)
_LEFT_OUT: Final = (
    "To keep their records, stop all brokers and run kavka cluster recover for each; otherwise run "
    "kavka cluster rejoin for this broker, or empty those disks"
)


async def stored_cluster_id(store: MetadataStore) -> str | None:
    """Return the cluster id in ZooKeeper, or None if it has none. Raises StoreError.

    After this call, the session's reads are not behind the ensemble's leader.
    """
    with suppress(MultiFailed):  # even a failed write brings a lagging server up to date
        await store.multi([Check(znodes.CLUSTER_ID, ANY_VERSION)])
    try:
        return znodes.decode_cluster_id((await store.get(znodes.CLUSTER_ID))[0])
    except NoNode:
        return None


async def demand_recovery(store: MetadataStore, reason: str) -> None:
    """Create the znode that keeps all brokers from using this ZooKeeper. Raises StoreError."""
    for path, data in (("/kavka", b""), (znodes.RECOVERY, reason.encode())):
        with suppress(NodeExists):
            await store.create(path, data)


async def _demanded_recovery(store: MetadataStore) -> str | None:
    try:
        reason, _ = await store.get(znodes.RECOVERY)
    except NoNode:
        return None
    return f"{reason.decode(errors='replace')}. {_WAY_BACK}"


async def _witnesses(store: MetadataStore, watch: Watch | None = None) -> dict[int, str]:
    """Return the evidence of each witness by broker id. It is empty if it was overruled."""
    found: dict[int, str] = {}
    with suppress(NoNode):
        for broker_id in sorted(map(int, await store.children(znodes.WITNESSES, watch))):
            with suppress(NoNode):
                data, _ = await store.get(znodes.witness_path(broker_id))
                found[broker_id] = data.decode(errors="replace")
    return found


async def _open_evidence(store: MetadataStore) -> str | None:
    """Return the error message for a witness that no running broker has overruled, or None."""
    reason = next(filter(None, (await _witnesses(store)).values()), None)
    return reason and f"{reason}. {_WAY_BACK}. {_REJOIN}"


async def _report_rollback(store: MetadataStore, broker_id: int, evidence: str) -> str:
    """Register a broker as a witness of lost changes, and return its error message."""
    with suppress(NoNode):
        data, recovered = await store.get(znodes.RECOVERED)
        counted = await store.exists(znodes.change_count_path(broker_id))
        has_run_since = counted is not None and counted.mzxid > recovered.mzxid
        if not has_run_since and broker_id not in znodes.decode_brokers(znodes.RECOVERED, data):
            # The others have moved on without this broker, so it must not stop them.
            return f"ZooKeeper was rebuilt without the disks of broker {broker_id}. {_LEFT_OUT}"
    reason = (
        f"ZooKeeper is older than the logs of broker {broker_id}, as after a restore from a backup "
        f"({evidence})"
    )
    own = znodes.witness_path(broker_id)
    for path, data in (("/kavka", b""), (znodes.WITNESSES, b""), (own, reason.encode())):
        with suppress(NodeExists):
            await store.create(path, data)
    witnesses = await _witnesses(store)
    others = set(map(int, await store.children(znodes.BROKER_IDS))) - witnesses.keys()
    machines: dict[int, str | None] = dict.fromkeys((*witnesses, *others))
    with suppress(NoNode):
        machines |= {id_: each.machine for id_, each in (await known_brokers.read(store)).items()}
    units = failure_units(machines)
    if len({units[each] for each in witnesses}) > max(1, len({units[each] for each in others})):
        await demand_recovery(store, reason)
        return f"{reason}. {_WAY_BACK}"
    return f"{reason}. {_WAY_BACK}. {_REJOIN}"


async def _find_problem(
    store: MetadataStore, found_id: str | None, cluster_id: str, broker_id: int, count: int
) -> str | None:
    """Return why a broker must not use ``store``, whose cluster id is ``found_id``, or None."""
    if found_id is None:
        return (
            f"ZooKeeper holds no cluster, but the logs of broker {broker_id} belong to cluster "
            f"{cluster_id}: {_LOST_OR_WRONG}. {_WAY_BACK}"
        )
    if found_id != cluster_id:
        return (
            f"ZooKeeper holds cluster {found_id}, but the logs of broker {broker_id} belong to "
            f"cluster {cluster_id}: {_LOST_OR_WRONG}. {_WAY_BACK}"
        )
    stored = (await stored_counts(store, broker_id)).latest
    if stored >= count:
        return None
    return await _report_rollback(store, broker_id, f"change count {stored}, on disk {count}")


async def _find_unknown(store: MetadataStore, directories: LogDirectories) -> str | None:
    """Return the error message for the log directories that ZooKeeper does not know, or None."""
    owner = directories.owner
    if owner is None or not directories.change_count:
        return None
    stored = await stored_counts(store, owner.broker_id)
    unknown = [
        each.path
        for each in directories
        # ``LogDirectories.claim`` rejects those of another cluster.
        if each.meta and each.meta.cluster_id == owner.cluster_id and not is_known(each, stored)
    ]
    if not unknown:
        return None
    return (
        f"ZooKeeper does not know the disks of broker {owner.broker_id} at {', '.join(unknown)}: "
        "they have run against another ZooKeeper, were left out of a recovery, or are a very old "
        f"copy. {_LEFT_OUT}"
    )


async def require_current(store: MetadataStore, directories: LogDirectories) -> None:
    """Raise RegistrationError if ZooKeeper is outdated for these disks, or is being recovered.

    Call this before anything is read from ZooKeeper or written to it. Raises StoreError.
    """
    store = SessionRetryingStore(store)
    problem = None
    owner = directories.owner
    if owner is not None and owner.cluster_id is not None:
        found_id = await stored_cluster_id(store)
        if found_id not in (None, owner.cluster_id) and not directories.change_count:
            return  # perhaps a standalone broker's disks, which ``LogDirectories.claim`` rejects
        problem = await _find_problem(
            store, found_id, owner.cluster_id, owner.broker_id, directories.change_count
        )
    problem = problem or await _demanded_recovery(store) or await _open_evidence(store)
    problem = problem or await _find_unknown(store, directories)
    if problem is not None:
        raise RegistrationError(problem)


async def require_current_epochs(
    store: MetadataStore,
    broker_id: int,
    logs: Iterable[Log],
    topics: Mapping[str, TopicNode | None],
) -> None:
    """Raise RegistrationError if a log has a later leader epoch than ZooKeeper.

    This is the only evidence on disks that have no change count yet, because an older release wrote
    them. Raises StoreError.
    """
    store = SessionRetryingStore(store)
    known = [
        each
        for each in logs
        if (topic := topics.get(each.topic_partition.topic)) is not None
        and topic.topic_id == each.topic_id != ZERO_UUID
    ]
    paths = [znodes.state_path(*each.topic_partition) for each in known]
    nodes = await gather_in_batches(store.get, paths)
    for each, path, node in zip(known, paths, nodes, strict=True):
        try:
            if isinstance(node, BaseException):
                raise node
            stored = znodes.decode_state(path, node[0]).leader_epoch
        except NoNode, BadNode:
            continue  # being deleted, or too corrupt to have a leader
        latest = each.leader_epochs.latest_epoch
        # Logs copied from another cluster have later epochs too, but older records.
        if latest > stored and any(s.max_timestamp > node[1].mtime_ms for s in each.segments):
            evidence = f"leader epoch {stored} for {each.topic_partition}, on disk {latest}"
            raise RegistrationError(await _report_rollback(store, broker_id, evidence))


class RollbackGuard:
    """The part of a running broker that keeps its change count and watches for a rollback.

    The broker treats an outdated ZooKeeper like one that is down: its leaders keep serving, and it
    reconnects if the current data returns. Owned by the event loop.
    """

    def __init__(
        self,
        store: MetadataStore,
        broker_id: int,
        cluster_id: str,
        directories: LogDirectories,
        *,
        open_store: Callable[[], Awaitable[MetadataStore]],
    ) -> None:
        """Create the guard. ``open_store`` opens another ZooKeeper session."""
        self.problem: str | None = None
        """Why this broker does not use ZooKeeper although it responds, or None."""
        self._loop = asyncio.get_running_loop()
        self._store = store
        self._broker_id = broker_id
        self._cluster_id = cluster_id
        self._directories = directories
        self._open_store = open_store
        self._path = znodes.change_count_path(broker_id)
        self._count = directories.change_count
        self._kept_generations = {each.counted_in for each in directories}
        """Those that must stay known, because a directory may be unable to store a later count."""
        self._running = False
        self._changed = False
        self._mismatch = asyncio.Event()  # set when a reconnect has found a lower count
        self._counting: asyncio.Task[None] | None = None
        self._probing: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        if isinstance(store, VerifyingStore):
            store.verify_on_connect(self._path, self._accept)
        store.on_session_event(self._on_session)

    async def start(self, generations: Collection[int]) -> None:
        """Count this start as a change. Call it once no other process has this broker's id.

        ``generations`` are those of all log directories, including the offline ones. Raises
        StoreError, and RegistrationError if another broker has just found a rollback.
        """
        self._kept_generations.update(generations)
        await self._increase()
        store = SessionRetryingStore(self._store)
        if (problem := await _open_evidence(store)) is not None:
            raise RegistrationError(problem)
        with suppress(NoNode):  # a former witness, now with other disks
            await store.delete(znodes.witness_path(self._broker_id))
        self._running = True
        if (problem := await across_sessions(self._watch_recovery)) is not None:
            raise RegistrationError(problem)
        self._on_witness(None)

    async def close(self) -> None:
        """Wait briefly for the last change to be counted, and stop."""
        self._running = False
        if self._counting is not None and self._probing is None:
            await asyncio.wait((self._counting,), timeout=_CLOSE_SECONDS)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _spawn(self, work: Callable[[], Awaitable[None]]) -> "asyncio.Task[None]":
        task = start_restarting(work, self._loop)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # -- counting -----------------------------------------------------------------------------

    def watching(self, channel: BrokerChannel) -> BrokerChannel:
        """Return a channel that passes the controller's requests to ``channel``, if it may."""
        return _GuardedChannel(channel, self)

    def note_change(self) -> None:
        """Increase the change count soon, because this broker has learned of a metadata change."""
        self._changed = True
        if self._running and (self._counting is None or self._counting.done()):
            self._counting = self._spawn(self._count_changes)

    async def _count_changes(self) -> None:
        while self._changed:
            self._changed = False
            try:
                await self._increase()
            except StoreError as error:
                log.warning("Failed to count a metadata change and will retry: %s", error)
                self._changed = self._running
            if self._running:
                await asyncio.sleep(_PAUSE_SECONDS)

    async def _increase(self) -> None:
        store, path = SessionRetryingStore(self._store), self._path
        while True:
            with suppress(BadVersion, NodeExists):  # a write whose response was lost
                try:
                    data, stat = await store.get(path)
                except NoNode:
                    increased = self._increased(NO_COUNTS)
                    await store.create(path, znodes.encode_change_count(increased))
                else:
                    increased = self._increased(znodes.decode_change_count(path, data))
                    await store.set(path, znodes.encode_change_count(increased), stat.version)
                break
        self._count = increased.latest
        await self._directories.store_change_count(self._count)

    def _increased(self, stored: ChangeCountNode) -> ChangeCountNode:
        count = max(self._count, stored.latest) + 1
        counts = {each.generation: count for each in self._directories.online()}
        increased = with_counts(stored, self._cluster_id, counts, self._kept_generations)
        return increased._replace(latest=count)

    def _accept(self, data: bytes | None) -> bool:
        is_current = self._is_current(data)
        if not is_current and self.problem is None:
            self._mismatch.set()  # the server may only be lagging, which the probe finds out
        return is_current

    def _is_current(self, data: bytes | None) -> bool:
        """Return whether a ZooKeeper with this change count znode has all known changes."""
        if data is None:
            return self._count == 0
        try:
            cluster_id, count, _ = znodes.decode_change_count(self._path, data)
        except BadNode:
            return False
        return cluster_id == self._cluster_id and count >= self._count

    # -- finding the cause of a lost connection -----------------------------------------------

    def _on_session(self, event: SessionEvent) -> None:
        if event is not SessionEvent.CONNECTED:
            if self._running and self._probing is None:
                self._probing = self._spawn(self._probe_while_disconnected)
            return
        if self._probing is not None:
            self._probing.cancel()
            self._probing = None
        if self.problem is not None:
            log.warning("ZooKeeper has its current data again")
            self.problem = None
        self._on_recovery(None)
        self._on_witness(None)

    async def _probe_while_disconnected(self) -> None:
        """Examine ZooKeeper through a new session, until this task is cancelled.

        ZooKeeper closes the connection of a client that has seen a later transaction than its own
        last one. The broker's session therefore cannot tell a restored ZooKeeper from a dead one.
        """
        delay, was_usable = _PROBE_SECONDS, False
        while True:
            self._mismatch.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(delay):
                    await self._mismatch.wait()
            delay = min(2 * delay, _PROBE_SECONDS_MAX)
            try:
                problem = await self._probe()
            except StoreError:
                was_usable = False
                continue  # ZooKeeper is down, which the store has logged
            if problem is not None:
                if problem != self.problem:
                    log.critical("%s. Until then, leaders keep serving but cannot change", problem)
                self.problem = problem
            elif not was_usable:
                delay = _PROBE_SECONDS  # after a plain outage, the session is back by then
            elif isinstance(self._store, VerifyingStore):
                # The transactions that this ZooKeeper lacks changed nothing that counts.
                self._store.accept_earlier_server()
            was_usable = problem is None

    async def _probe(self) -> str | None:
        store = await self._open_store()
        try:
            async with asyncio.timeout(_PROBE_SECONDS_MAX):
                found_id = await stored_cluster_id(store)
                return await _find_problem(
                    store, found_id, self._cluster_id, self._broker_id, self._count
                )
        except TimeoutError:
            raise StoreError("ZooKeeper did not respond") from None
        finally:
            await store.close()

    # -- rollbacks that other brokers have found ----------------------------------------------

    async def _watch_recovery(self) -> str | None:
        if await self._store.exists(znodes.RECOVERY, self._on_recovery) is None:
            return None
        return await _demanded_recovery(self._store)

    def _on_recovery(self, event: WatchEvent | None) -> None:
        if self._running:
            self._spawn(self._stop_for_recovery)

    async def _stop_for_recovery(self) -> None:
        with suppress(StoreError):  # the next connection looks again
            if (problem := await self._watch_recovery()) is not None:
                self.problem = problem
                report_fatal(problem)

    def _on_witness(self, event: WatchEvent | None) -> None:
        if self._running:
            self._spawn(self._overrule_witnesses)

    async def _overrule_witnesses(self) -> None:
        """Show that a broker runs on this ZooKeeper, so that the others can still restart."""
        store = self._store
        with suppress(StoreError):  # the next connection looks again
            with suppress(NodeExists):
                await store.create(znodes.WITNESSES)
            for broker_id, reason in (await _witnesses(store, self._on_witness)).items():
                if reason:
                    log.error("Kept a broker out: %s. %s. %s", reason, _WAY_BACK, _REJOIN)
                    await store.set(znodes.witness_path(broker_id), b"")


class _GuardedChannel:
    """A channel that counts each controller request as a metadata change.

    While ZooKeeper is known to be outdated, so is any controller, and its requests get no response.
    If the current data returns, the controller sends them again after its timeout.
    """

    def __init__(self, channel: BrokerChannel, guard: RollbackGuard) -> None:
        self._channel = channel
        self._guard = guard

    def send(self, request: ControlRequest, on_response: Callable[[ControlResponse], None]) -> None:
        """Pass a request on, unless ZooKeeper is outdated."""
        if self._guard.problem is None:
            self._guard.note_change()
            self._channel.send(request, on_response)

    async def settled(self) -> None:
        """Wait until the wrapped channel has processed the requests sent so far."""
        await self._channel.settled()

    def close(self) -> None:
        """Close the wrapped channel."""
        self._channel.close()
