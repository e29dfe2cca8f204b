"""Failures of processes, machines, disks and links. Each returns whether it has happened."""

import errno
import os
from collections.abc import Callable
from functools import partial
from random import Random
from typing import NamedTuple

from tests.simulator import restores
from tests.simulator.blackouts.site import FATES
from tests.simulator.explorer.exposure import Loss
from tests.simulator.explorer.features import DAY, HOUR, THREE_HOSTS
from tests.simulator.explorer.model import Ledger, Model
from tests.simulator.node import Node, Process
from tests.simulator.store import Backup
from tests.support.power_loss_fs import PowerLossFileSystem

_DURATIONS = (0.05, 0.05, 1.0, 3.0, 3.0, 8.0, 30 * DAY)  # the last one needs the step ``heal``


class Snapshot(NamedTuple):
    disk: PowerLossFileSystem
    store: Backup  # which a standalone broker has on that disk
    configs: dict[Ledger, dict[str, str]]


class Faults:
    """The injector of faults, each of which ends after a random time."""

    def __init__(self, model: Model) -> None:
        self.model = model
        self.site = model.site
        self.snapshots: dict[Node, Snapshot] = {}
        self._ends: list[Callable[[], None]] = []
        self._failed_syncs: set[Process] = set()  # the processes that have had one

    def _end_later(self, rng: Random, end: Callable[..., None], *arguments: object) -> None:
        # Nothing happens while the only broker is away.
        seconds = rng.choice(_DURATIONS[:3] if self.site.is_standalone else _DURATIONS)
        self.end_after(seconds, end, *arguments)

    def end_after(self, seconds: float, end: Callable[..., None], *arguments: object) -> None:
        """Call ``end`` after that time, or when all faults are healed."""
        self._ends.append(partial(end, *arguments))
        self.site.operator.call_later(seconds, self._end, self._ends[-1])

    def _end(self, end: Callable[[], None]) -> None:
        if end in self._ends:
            self._ends.remove(end)
            end()

    def heal(self, *_: object) -> bool:
        ends, self._ends = self._ends, []
        for end in ends:
            end()
        return bool(ends)

    def start(self, node: Node) -> None:
        if node.is_up and node.process.stopping:
            self.site.operator.call_later(0.1, self.start, node)
        node.start_unless_up()

    def has_failed_sync(self, node: Node) -> bool:
        """Return whether a write-back has failed since the broker's process began."""
        return node.process in self._failed_syncs

    def halt(self, node: Node) -> None:
        may_hide_failure = self.has_failed_sync(node)
        if node.is_up:
            node.kill(power=False)
        if may_hide_failure:  # so the manual demands a remount
            node.drop_writes(remount=True)
            self.model.fail(node, Loss.UNSYNCED)
        if self.site.is_standalone:  # its store ends with its process
            for session in [*self.site.zookeeper.sessions]:
                self.site.zookeeper.expire(session)

    # -- processes and machines -----------------------------------------------------------------

    def kill(self, node: Node, rng: Random) -> bool:
        if not node.is_up:
            return False
        self.halt(node)
        self._end_later(rng, self.start, node)
        return True

    def stop(self, node: Node, rng: Random) -> bool:
        if not node.is_ready:
            return False
        node.process.stopping = True
        node.process.loop.start(node.process.stop())
        self._end_later(rng, self.start, node)
        return True

    def pause(self, node: Node, rng: Random) -> bool:
        if not node.is_running:
            return False
        node.process.loop.pause()
        self._end_later(rng, node.process.loop.resume)
        return True

    def cut_power(self, node: Node, rng: Random) -> bool:
        """Cut the power of a broker's machine."""
        if self.site.shape != THREE_HOSTS:
            return self.black_out(node, rng)
        self.lose_power(node, rng.choice([*FATES]))
        self._end_later(rng, self.start, node)
        return True

    def black_out(self, _: Node, rng: Random) -> bool:
        fate = rng.choice([*FATES])
        for node in self.site.nodes.values():
            self.lose_power(node, fate)
            self.site.operator.call_later(rng.uniform(0.01, 0.5), self.start, node)
        return True

    def crash_later(self, node: Node, rng: Random) -> bool:
        """Kill a broker or cut its power right after a later fsync or response, even in a start."""
        fault = rng.choice((self.kill, self.cut_power))

        def disarm() -> None:
            self.site.on_step = lambda: None

        def crash() -> None:
            if disarm in self._ends:
                self.site.world.note(f"{fault.__name__} of broker {node.broker_id}")
                self.site.counts["step crash-later"] += fault(node, rng)

        for each in self.site.nodes.values():
            self.site._count_syncs(each.fs)
        self.site.at_step(rng.randint(1, 15 * len(self.site.nodes)), crash)
        self._ends.append(disarm)
        return False

    def interrupt(self, node: Node, rng: Random) -> bool:
        """Strike a broker, or the writer, right after a later write to the metadata store."""
        faults = [self.kill, self.cut_power]
        if not self.site.is_standalone:
            faults += [self.pause, self.cut_zookeeper]
        fault = rng.choice(faults)
        writes_left = rng.randint(1, rng.choice((3, 8)))

        def disarm() -> None:
            self.site.zookeeper.on_write = lambda _: None

        def count(writer: int) -> None:
            nonlocal writes_left
            writes_left -= 1
            if writes_left == 0:
                self.site.operator.call_soon(strike, rng.choice((node, self.site.nodes[writer])))

        def strike(victim: Node) -> None:
            if disarm in self._ends:
                self.site.world.note(f"{fault.__name__} of broker {victim.broker_id}")
                self.site.counts["step interrupt"] += fault(victim, rng)

        self.site.zookeeper.on_write = count
        self._ends.append(disarm)
        return False

    def take_turns(self, node: Node, rng: Random) -> bool:
        """Kill the running brokers and start the others. If all are running, keep only one."""
        running = [each for each in self.site.nodes.values() if each.is_up]
        returning = [each for each in self.site.nodes.values() if not each.is_up] or [node]
        for each in running:
            if each not in returning:
                self.halt(each)
                self._ends.append(partial(self.start, each))
        for each in returning:
            self.start(each)
        return True

    def lose_power(self, node: Node, fate: str) -> None:
        self.halt(node)
        self.site.decide_fates(node, fate)
        node.drop_writes(remount=True)
        node._boot()
        self.model.fail(node, Loss.UNSYNCED)

    # -- disks ----------------------------------------------------------------------------------

    def fill_disk(self, node: Node, rng: Random) -> bool:
        node.fill_disk()
        self.model.may_have_strays = True
        self._end_later(rng, node.free_disk)
        return True

    def fail_disk(self, node: Node, rng: Random) -> bool:
        """Fail one log directory, after which ``Node`` restarts the broker."""
        if not node.is_ready:
            return False
        directories = node.process.broker.logs.directories
        error = OSError(errno.EIO, os.strerror(errno.EIO))
        node.process.loop.call_soon(directories.failed, rng.choice([*directories]), error)
        self.model.fail(node, Loss.UNSYNCED)
        return True

    def fail_syncs(self, node: Node, rng: Random) -> bool:
        """Fail a disk's write-backs for a while. Linux keeps their pages readable, and clean."""
        if not node.is_up:
            return False
        disk = node.fs
        evicts = rng.random() < 0.5

        def note_failure() -> None:
            self.site.counts["event failed write-back"] += 1
            if node.is_up:
                self._failed_syncs.add(node.process)
            self.model.fail(node, Loss.UNSYNCED)

        def repair() -> None:
            disk.write_back_error = 0

        disk.on_failed_write_back = note_failure
        disk.write_back_error = errno.EIO
        node.after_failure = lambda _: evicts and disk.evict()
        self.end_after(rng.choice((0.05, 0.5, 2.0, 5.0)), repair)
        return True

    def replace_disk(self, node: Node, rng: Random) -> bool:
        self.halt(node)
        node.replace_disk()
        self.model.fail(node, Loss.ANYTHING)
        self._end_later(rng, self.start, node)
        return True

    def take_snapshot(self, node: Node) -> None:
        """Copy a broker's disk during a restart."""
        if not node.is_ready:
            return
        self.halt(node)
        store = self.site.zookeeper.back_up()
        self.snapshots[node] = Snapshot(restores.snapshot(node), store, self._configs())
        node.start()

    def _configs(self) -> dict[Ledger, dict[str, str]]:
        return {each: dict(each.configs) for each in self.model.ledgers.values()}

    def restore(self, node: Node, rng: Random) -> bool:
        """Restore a snapshot from before the broker's last start."""
        if node not in self.snapshots or not node.is_ready:
            return False
        snapshot = self.snapshots.pop(node)
        if self.site.is_standalone and snapshot.configs != self._configs():
            return False  # the model cannot return to earlier topics
        self.halt(node)
        restores.restore_disk(node, snapshot.disk)
        self.model.fail(node, Loss.ANYTHING)
        if self.site.is_standalone:
            self.site.zookeeper.restore(snapshot.store)
            self.site.zookeeper.note_states()
        self._end_later(rng, self.start, node)
        return True

    # -- links ----------------------------------------------------------------------------------

    def cut_link(self, node: Node, rng: Random) -> bool:
        other = rng.choice([each for each in self.site.nodes if each != node.broker_id])
        self.site.network.cut(node.broker_id, other)
        self._end_later(rng, self.site.network.heal, node.broker_id, other)
        return True

    def silence_followers(self, node: Node, seconds: float) -> None:
        """Keep the other brokers from fetching a broker's records for a while."""
        for other in self.site.nodes.keys() - {node.broker_id}:
            self.site.network.block(other, node.broker_id)
            self.end_after(seconds, self.site.network.admit, other, node.broker_id)

    def strand(self, node: Node, rng: Random) -> bool:
        """Keep the other brokers from fetching a broker's next records, and then kill it."""
        others = self.site.nodes.keys() - {node.broker_id}

        def admit() -> None:
            for other in others:
                self.site.network.admit(other, node.broker_id)

        def crash() -> None:
            if admit in self._ends:
                self.site.world.note(f"kill of broker {node.broker_id}")
                self.kill(node, rng)
                self._end(admit)

        for other in others:
            self.site.network.block(other, node.broker_id)
        self._ends.append(admit)
        self.site.operator.call_later(rng.choice((1.2, 1.8, 5.0)), crash)
        return True

    def cut_zookeeper(self, node: Node, rng: Random) -> bool:
        self.site.zookeeper.cut.add(node.broker_id)
        self._end_later(rng, self.site.zookeeper.cut.discard, node.broker_id)
        return True

    def isolate(self, node: Node, rng: Random) -> bool:
        """Cut a broker off from all but its clients."""
        for other in self.site.nodes.keys() - {node.broker_id}:
            self.site.network.cut(node.broker_id, other)
            self._end_later(rng, self.site.network.heal, node.broker_id, other)
        return self.cut_zookeeper(node, rng)

    def reset_connections(self, node: Node, rng: Random) -> bool:
        links = [each for each in self.site.network.links if node.broker_id in each.ends]
        for link in links:
            link.reset()
        if node.is_ready and not self.site.is_standalone:
            node.process.loop.call_soon(node.process.store.drop)
        return bool(links)

    # -- time -----------------------------------------------------------------------------------

    def idle_hours(self, _: Node, rng: Random) -> bool:
        return self.skip(rng.choice((0.1, 2)) * HOUR)

    def idle_days(self, _: Node, rng: Random) -> bool:
        return self.skip(rng.choice((1.1, 1.1, 8)) * DAY)

    def skip(self, seconds: float) -> bool:
        """Let time pass at once, as for suspended machines. Each periodic task then runs once."""
        self.site.write_back()
        self.model.write_back()
        self.site.world.now += seconds
        return True
