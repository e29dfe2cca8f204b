"""Damage to one replica's files, and the invariant that brokers find no other damage."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING
from unittest import mock

from kavka.protocol.topics import TopicPartition
from kavka.replication.repair.repairer import Repairer
from kavka.storage.checkpoints import HIGH_WATERMARKS
from kavka.storage.integrity.batch_scan import BatchPosition, parse_batch
from kavka.storage.log.log import Log
from tests.simulator.node import Node
from tests.support.power_loss_fs import Inode

if TYPE_CHECKING:
    from tests.simulator.scenario import Simulation


def segment_files(node: Node, tp: TopicPartition) -> list[Inode]:
    """Return a replica's ``.log`` files in offset order, whether or not its broker is up."""
    found = (node.fs._find(f"{home}/{tp}") for home in node.settings["log.dirs"].split(","))
    names = {name: file for each in found if each for name, file in each.names.items()}
    return [names[name] for name in sorted(names) if name.endswith(".log")]


def sync_segments(node: Node, tp: TopicPartition) -> None:
    """Let a running replica's records survive a power loss."""
    for file in segment_files(node, tp):
        file.sync()
    for path in (home := node.log(tp).directory), os.path.dirname(home):
        node.fs.sync_dir(path)


def batches_in(file: Inode) -> list[BatchPosition]:
    data, at, found = file.content() + bytes(100), 0, []
    while (batch := parse_batch(data, at, at)) and (at := at + batch.size) <= file.size:
        found.append(batch)
    return found


def last_gap_end(node: Node, tp: TopicPartition) -> int:
    """Return the offset from which a replica's batches show no trace of compaction."""
    gap_end = expected = 0
    for file in segment_files(node, tp):
        for batch in batches_in(file):
            header = batch.header
            is_thinned = header.records_count <= header.last_offset_delta and not header.is_control
            if is_thinned:
                gap_end = batch.last_offset + 1
            elif batch.base_offset > expected:
                gap_end = batch.base_offset
            expected = batch.last_offset + 1
    return gap_end


def overwrite(file: Inode, position: int, data: bytes) -> None:
    """Change bytes on the disk and in the page cache."""
    end = position + len(data)
    file.cache[position:end] = data
    if end <= len(file.disk):
        file.disk = file.disk[:position] + data + file.disk[end:]


def _is_its_producers_last(node: Node, tp: TopicPartition, batch: BatchPosition) -> bool:
    producer_id = batch.header.producer_id
    return producer_id >= 0 and not any(
        each.header.producer_id == producer_id and each.base_offset > batch.base_offset
        for file in segment_files(node, tp)
        for each in batches_in(file)
    )


class Damager:
    """Damages records of earlier schedules on one broker, at random moments of a schedule."""

    def __init__(self, simulation: "Simulation") -> None:
        self.simulation = simulation
        self.world = simulation.world
        self.nodes = simulation.nodes
        self.injected: dict[tuple[int, TopicPartition], tuple[Inode, int, bytes]] = {}
        self.count = 0

    def begin(self) -> None:
        """Plan the damage of a schedule. All replicas must be equal."""
        simulation, rng = self.simulation, self.world.random
        self.injected.clear()
        victim = rng.choice(list(self.nodes.values()))
        # Above the checkpointed high watermark, recovery cannot tell damage from a torn write.
        for directory in victim.process.broker.logs.directories:
            for log in directory.logs:
                directory.record_offsets((HIGH_WATERMARKS,), log)
            directory.stage_checkpoints((HIGH_WATERMARKS,))
            directory.write_checkpoints()
            victim.fs._find(f"{directory.path}/{HIGH_WATERMARKS}").sync()
        for tp in simulation.tps:
            for node in self.nodes.values():  # or a power loss could take the intact copies
                sync_segments(node, tp)
            end = victim.log(tp).high_watermark
            simulation.nemesis.join(self._damage_soon(victim, tp, end))

    async def _damage_soon(self, node: Node, tp: TopicPartition, end: int) -> None:
        rng = self.world.random
        for _ in range(rng.randrange(4)):
            await self.simulation.nemesis.moment()
        old = [
            (file, batch)
            for file in segment_files(node, tp)
            for batch in batches_in(file)
            if batch.last_offset < end
        ]
        if not old:
            return
        file, batch = rng.choice(old[-rng.choice((3, 20, len(old))) :])
        # If it is deleted unrepaired, its producer needs a new epoch, which ours never take.
        is_trimmed = self.simulation.plan.trimmed and tp == self.simulation.tps[0]
        if is_trimmed and _is_its_producers_last(node, tp, batch):
            return
        # No CRC covers an offset or a leader epoch. Only a batch's neighbours can contradict them.
        is_inner = (file, batch) != old[-1] and not tp.topic.startswith("__")
        byte = rng.choice([*range(0 if is_inner else 8, 12), *range(16, batch.size)])
        at = batch.position + byte
        data = bytes([file.cache[at] ^ 1 << rng.randrange(8)])
        if rng.random() < 0.3:
            limit = max(each.position + each.size for one, each in old if one is file)
            data += rng.choice((bytes, rng.randbytes))(min(300, limit - at - 1))
        overwrite(file, at, data)
        self.world.note(
            f"damage: {len(data)} bytes from byte {byte} of {tp}@{batch.base_offset} "
            f"on {node.broker_id}"
        )
        wrong = bytes(file.cache[batch.position : batch.position + batch.size])
        self.injected[node.broker_id, tp] = file, batch.position, wrong
        self.count += 1
        if log := node.log(tp):  # as if the records had been written minutes ago
            log.old_before = log.aging_before = log.log_end_offset

    def is_repaired(self) -> bool:
        """Return whether the wrong bytes are gone, and no log counts as damaged."""
        for (number, tp), (damaged, at, wrong) in self.injected.items():
            node = self.nodes[number]
            if not node.log(tp) or node.log(tp).is_damaged:
                return False
            # Zeros would also match another file's preallocated space.
            files = [each for each in segment_files(node, tp) if any(wrong) or each is damaged]
            if any(file.cache[at : at + len(wrong)] == wrong for file in files):
                return False
        return True

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Check that only replicas with injected damage are marked or repaired."""
        found_damage, start = Log.found_damage, Repairer.start

        def check(log: Log, what: str) -> None:
            for number, node in self.nodes.items():
                if node.fs is log.fs and (number, log.topic_partition) not in self.injected:
                    self.world.violation(f"{log.topic_partition} is intact on {number}: {what}")

        def checked_found(log, path, found):
            check(log, f"{path} has {found}")
            found_damage(log, path, found)

        def checked_start(repairer, partition):
            check(partition.log, "a repair started")
            start(repairer, partition)

        with (
            mock.patch.object(Log, "found_damage", checked_found),
            mock.patch.object(Repairer, "start", checked_start),
        ):
            yield
