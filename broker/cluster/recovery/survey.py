"""The survey of a stopped broker's disks: which logs they hold, and how far each one goes."""

import json
import os
import zlib
from collections.abc import Callable
from itertools import starmap
from random import Random
from typing import Final, NamedTuple, Protocol

import msgspec

from kavka.broker.cluster.recovery.saved_rules import SavedRules, read_rules
from kavka.config import topic as topic_settings
from kavka.config.broker import BrokerConfig
from kavka.protocol.records.batch import read_header
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller.producer_ids import highest_trusted_id
from kavka.replication.stale_disks.conflicting_logs import Fingerprint, Fingerprints
from kavka.runtime.clock import Clock
from kavka.runtime.thread_pool import ThreadPoolFactory
from kavka.storage.directories.log_directories import LogDirectories
from kavka.storage.directories.meta import LogDirectoryError, new_generation
from kavka.storage.fs import FileSystem
from kavka.storage.log.compaction_bounds import BOUNDS_FILE
from kavka.storage.log.log import Log
from kavka.storage.log.topic_id import creation_time_ms
from kavka.storage.manager import LogManager

_EPOCHS_MAX: Final = 50  # per log; a replica that lags further is treated as diverged


class Epoch(NamedTuple):
    """A leader epoch that has records in a log.

    ``timestamp`` is that of the batch at ``start``, or None if compaction has changed that batch.
    It tells apart two leaders to which an outdated ZooKeeper gave the same epoch.
    """

    epoch: int
    start: int
    timestamp: int | None = None


class Copy(NamedTuple):
    """One broker's log of a partition."""

    broker_id: int
    topic: str
    partition: int
    topic_id: str
    created_ms: int
    start: int
    end: int
    high_watermark: int
    latest_epoch: int  # may have no records
    epochs: tuple[Epoch, ...]
    was_compacted: bool = False  # at some time; surveys up to 0.10.0 do not say
    log_dir: str = ""

    @property
    def fingerprint(self) -> Fingerprint:
        return Fingerprint(self.created_ms, self.end, self.latest_epoch)

    def is_among(self, fingerprints: Fingerprints) -> bool:
        """Return whether an earlier command has listed this log as conflicting."""
        listed = fingerprints.get(TopicPartition(self.topic, self.partition))
        return listed is not None and listed.covers(self.fingerprint)


class Directory(NamedTuple):
    """A log directory, with the facts that tell it from its copies."""

    path: str
    generations: tuple[int, ...]  # the latest first
    change_count: int
    counted_in: int


class Survey(NamedTuple):
    """The contents of one broker's disks, and what its file says about keeping them."""

    broker_id: int
    cluster_id: str
    change_count: int
    highest_producer_id: int
    copies: tuple[Copy, ...]
    deletes_when_full: bool = True  # capacity.policy=time_base; surveys before 0.8.0 do not say
    has_key: bool = False
    encrypts_by_default: bool = False
    encrypted_topics: tuple[str, ...] = ()  # by their latest records, or by their saved config
    saved: SavedRules | None = None
    directories: tuple[Directory, ...] = ()

    def encode(self) -> bytes:
        return zlib.compress(json.dumps(self).encode())

    @classmethod
    def decode(cls, data: bytes) -> "Survey":
        """Decode the result of ``encode``. Raises ValueError."""
        try:
            fields = json.loads(zlib.decompress(data))
            survey = cls(*fields)
            copies = tuple(
                copy._replace(epochs=tuple(map(Epoch._make, copy.epochs)))
                for copy in starmap(Copy, survey.copies)
            )
            saved = msgspec.convert(survey.saved, SavedRules | None)
            directories = msgspec.convert(survey.directories, tuple[Directory, ...])
        except (zlib.error, TypeError, msgspec.ValidationError) as error:
            raise ValueError(str(error)) from None
        if len(fields) < len(cls._fields):  # surveys up to 1.0.0 name no directories
            directories = (Directory("", (), survey.change_count, 0),)
        return survey._replace(
            copies=copies,
            encrypted_topics=tuple(survey.encrypted_topics),
            saved=saved,
            directories=directories,
        )


class Machine(Protocol):
    """The parts of a ``World`` that a survey uses."""

    @property
    def clock(self) -> Clock: ...

    @property
    def disk(self) -> FileSystem: ...

    @property
    def chance(self) -> Random: ...

    @property
    def workers(self) -> ThreadPoolFactory: ...

    @property
    def mount_id(self) -> Callable[[str], str]: ...


async def survey_disks(config: BrokerConfig, world: Machine, *, marks: bool = False) -> Survey:
    """Load the logs as a starting broker does, describe them and close them again.

    A survey that ``marks`` the directories gives them new generations, so that no earlier snapshot
    passes for what it has read. Raises LogDirectoryError, ConfigError, KafkaError and OSError.
    """
    config = BrokerConfig({**config.static, "log.cleaner.enable": "false"})
    logs = LogManager(config, world.disk, world.clock, rng=world.chance, workers=world.workers)
    logs.directories.open(world.mount_id)
    try:
        return await _survey(logs, config, world.disk, world.chance if marks else None)
    finally:
        await logs.stop()


async def _survey(
    logs: LogManager, config: BrokerConfig, fs: FileSystem, chance: Random | None
) -> Survey:
    directories = logs.directories
    owner = directories.owner
    if owner is None or owner.cluster_id is None:
        paths = ", ".join(each.path for each in directories)
        advice = "check log.dirs"
        if not config.embedded:
            advice += ", or leave a broker that has lost its disks out of --brokers"
        raise LogDirectoryError(f"{paths} holds no data of a cluster: {advice}")
    directories.claim(owner.broker_id, owner.cluster_id)
    keep_all = topic_settings.resolve({"retention.ms": "-1", "retention.bytes": "-1"}, config)
    await logs.start(lambda topic: keep_all)
    if reasons := directories.offline_reasons():
        raise LogDirectoryError(f"{reasons}; repair it, or remove it from log.dirs")
    if chance is not None:
        _begin_generations(directories, chance)
    encrypted = {each.topic_partition.topic for each in logs if _ends_encrypted(each)}
    saved = read_rules(directories, fs)
    has_key = len(logs.key_manager.keys) > 0
    if saved is not None and has_key:
        hosted = {each.topic_partition.topic for each in logs}
        encrypted |= hosted.intersection(saved.rules.encrypted_topics)
    return Survey(
        owner.broker_id,
        owner.cluster_id,
        directories.change_count,
        highest_trusted_id(logs),
        tuple(_describe(each, owner.broker_id, fs) for each in logs),
        deletes_when_full=config.get_str("capacity.policy") == "time_base",
        has_key=has_key,
        encrypts_by_default=config.get_bool("log.encryption.enable"),
        encrypted_topics=tuple(sorted(encrypted)),
        saved=saved,
        directories=tuple(
            Directory(each.path, each.generations, each.change_count, each.counted_in)
            for each in directories
        ),
    )


def _begin_generations(directories: LogDirectories, chance: Random) -> None:
    for each in directories:
        if not each.is_replaced:  # a generation would hide that it is unused
            each.begin_generation(new_generation(chance))


def _ends_encrypted(log: Log) -> bool:
    written = [each for each in log.segments if each.size]
    return bool(written) and written[-1].may_be_encrypted and bool(written[-1].key_id)


def _describe(log: Log, broker_id: int, fs: FileSystem) -> Copy:
    entries = [
        each for each in log.leader_epochs.entries() if each.start_offset < log.log_end_offset
    ]
    return Copy(
        broker_id=broker_id,
        topic=log.topic_partition.topic,
        partition=log.topic_partition.partition,
        topic_id=znodes.encode_uuid(log.topic_id),
        created_ms=creation_time_ms(fs, log.directory),
        start=log.log_start_offset,
        end=log.log_end_offset,
        high_watermark=log.high_watermark,
        latest_epoch=log.leader_epochs.latest_epoch,
        epochs=tuple(
            Epoch(epoch, start, _timestamp_at(log, start))
            for epoch, start in entries[-_EPOCHS_MAX:]
        ),
        was_compacted=fs.exists(os.path.join(log.directory, BOUNDS_FILE)),
        log_dir=os.path.dirname(log.directory),
    )


def _timestamp_at(log: Log, offset: int) -> int | None:
    if offset < log.log_start_offset:
        return None
    chunk = log.read(offset, 1, log.log_end_offset)
    if chunk.empty:
        return None
    header = read_header(chunk.view())
    is_whole = header.base_offset == offset and header.records_count == header.last_offset_delta + 1
    return header.max_timestamp if is_whole else None
