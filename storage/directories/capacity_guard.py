"""The capacity guard, which rejects producers or deletes the oldest records before a disk is full.

Disk usage is measured at short intervals with ``statvfs``, in a thread because a failing file
system can block. Between measurements, the space that the logs have allocated is added. Each append
subtracts its size from :attr:`CapacityGuard.credit`, and usage is re-evaluated as soon as the
credit runs out. The hot path therefore costs one comparison, and a fast producer cannot overshoot
the threshold between two measurements.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from kavka.config import siblings
from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import INTERNAL_TOPICS, TopicPartition
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.storage.directories.capacity import (
    RESUME_BELOW,
    UNLIMITED,
    Capacity,
    CapacityGauge,
    CapacityRules,
    Policy,
    Usage,
    credit,
)
from kavka.storage.directories.log_directories import DirectoryLogManager
from kavka.storage.directories.log_directory import LogDirectory
from kavka.storage.fs import DiskSpace, FileSystem
from kavka.storage.log.files import SegmentDeletion
from kavka.storage.log.log import Log
from kavka.storage.log.segment_file import KEPT_FREE
from kavka.storage.log.segment_limits import affordable_rolls, lacks_inodes

if TYPE_CHECKING:
    from kavka.protocol.messages.k30007_describe_health import CapacityReport
    from kavka.storage.directories.capacity_trim import Neighbours, Trimmer

log = get_logger("kavka.storage.directories.capacity")

SETTINGS: Final = frozenset(
    {"capacity.threshold.percent", "capacity.policy", "capacity.budget.bytes"}
)
CHECK_INTERVAL: Final = 1.0  # seconds between measurements
FULL_INTERVAL: Final = 0.1  # seconds between measurements while anything is full
_NO_SPACE: Final = KEPT_FREE + (1 << 16)  # bytes; a volume with less free space counts as full
_NEAR: Final = 8  # allocations are tracked once the headroom is below 1/8 of the volume


class CapacityGuard(Capacity):
    """The monitor of disk usage, for each log directory and for ``capacity.budget.bytes``.

    Call it only from the event loop.
    """

    __slots__ = (
        "_allocated",
        "_budget",
        "_checked_policy",
        "_checking",
        "_config",
        "_directories",
        "_few_inodes",
        "_fs",
        "_logs",
        "_neighbours",
        "_no_space",
        "_rules",
        "_running",
        "_stopped",
        "_trimmer",
        "_wake",
        "deleted_bytes",
        "deleted_segments",
        "on_deleted",
        "rejections",
    )

    def __init__(
        self,
        config: BrokerConfig,
        logs: DirectoryLogManager,
        fs: FileSystem,
        neighbours: "Neighbours | None" = None,
    ) -> None:
        super().__init__()
        self._config = config
        self._logs = logs
        self._fs = fs
        self._neighbours = neighbours
        self._trimmer: Trimmer | None = None
        self._budget = CapacityGauge(
            "capacity.budget.bytes", enforced_at_100=True, remedy="raise the budget"
        )
        self._directories: dict[str, CapacityGauge] = {}  # by path
        # Allocated bytes per directory at the last check. Only nearly full directories are tracked,
        # because summing ten thousand logs takes milliseconds.
        self._allocated: dict[str, int] = {}
        self._checking = asyncio.Lock()
        self._wake: asyncio.Event | None = None
        self._running: asyncio.Task[None] | None = None
        self._stopped = False
        self._no_space: set[str] = set()  # paths that have been logged as full
        self._few_inodes: set[str] = set()  # paths that have been logged as short of inodes
        self._rules = self._read_rules()
        self._checked_policy = Policy.PRODUCE_REJECT  # at the last check
        self.rejections = 0
        """The number of rejected appends."""
        self.deleted_segments = 0
        """The number of segments deleted to free space, under ``capacity.policy=time_base``."""
        self.deleted_bytes = 0
        """The bytes of records in the segments that were deleted to free space."""
        self.on_deleted: Callable[[TopicPartition, Sequence[SegmentDeletion]], None] | None = None
        """A callback that receives a partition and the segments deleted from it to free space."""

    @property
    def rules(self) -> CapacityRules:
        """The current ``capacity.*`` settings."""
        return self._rules

    def _read_rules(self) -> CapacityRules:
        config = self._config
        return CapacityRules(
            config.get_int("capacity.threshold.percent"),
            Policy(config.get_str("capacity.policy")),
            config.get_int("capacity.budget.bytes"),
        )

    # -- start and stop -----------------------------------------------------------------------

    async def start(self) -> None:
        """Take the first measurement and start periodic checks. The logs must be loaded."""
        names = []
        for directory in self._logs.directories:
            gauge = CapacityGauge(f"log directory {directory.path}", enforced_at_100=False)
            self._directories[directory.path] = gauge
            names.append(directory.path)
        self._budget.name = f"capacity.budget.bytes of {', '.join(names)}"
        self._wake = asyncio.Event()
        self._config.on_change(SETTINGS, self._settings_changed)
        await self.check()
        self._running = start_restarting(self._run)

    async def stop(self) -> None:
        """Stop the periodic checks."""
        self._stopped = True
        if self._running is not None:
            self._running.cancel()
            await asyncio.gather(self._running, return_exceptions=True)

    async def _run(self) -> None:
        assert self._wake is not None
        while not self._stopped:
            interval = CHECK_INTERVAL
            if any(gauge.full and not gauge.stuck for gauge in self._gauges()):
                interval = FULL_INTERVAL
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(interval):
                    await self._wake.wait()
            self._wake.clear()
            await self.check()

    def _settings_changed(self, names: frozenset[str]) -> None:
        if self._stopped:
            return
        self._rules = self._read_rules()
        for gauge in self._gauges():
            gauge.stuck = False
        self._evaluate(reset=True)
        self._check_soon()

    def _check_soon(self) -> None:
        if self._wake is not None:
            self._wake.set()

    # -- append path --------------------------------------------------------------------------

    def admit(self, log: Log) -> None:
        """Allow a client's append to ``log``, or raise KafkaError POLICY_VIOLATION."""
        if not self._full or self.credit <= -self._granularity:
            self._evaluate()
            self._check_soon()
        full = self._rejecting_gauge(log)
        if full is not None and log.topic_partition.topic not in INTERNAL_TOPICS:
            self.rejections += 1
            raise KafkaError(ErrorCode.POLICY_VIOLATION, full.rejection_message(self._rules))

    def is_full_for(self, log: Log) -> bool:
        """Return whether the volume or the budget of ``log`` rejects produced records."""
        return self._rejecting_gauge(log) is not None

    def rejection_reasons(self) -> list[str]:
        """Return the reasons why the broker is rejecting produced records for lack of space.

        There is one message for each volume or storage budget that is full.
        """
        return [
            gauge.rejection_message(self._rules) for gauge in self._gauges() if self._rejects(gauge)
        ]

    def _rejecting_gauge(self, log: Log) -> CapacityGauge | None:
        if self._rejects(self._budget):
            return self._budget
        home = self._logs.directory_of(log.topic_partition)
        gauge = None if home is None else self._directories.get(home.path)
        return gauge if gauge is not None and self._rejects(gauge) else None

    def _rejects(self, gauge: CapacityGauge) -> bool:
        return gauge.full and (self._rules.policy is Policy.PRODUCE_REJECT or gauge.stuck)

    @property
    def _full(self) -> bool:
        return any(gauge.full for gauge in self._gauges())

    @property
    def _granularity(self) -> int:
        return min((gauge.granularity for gauge in self._gauges() if gauge.total), default=0)

    def _gauges(self) -> Iterator[CapacityGauge]:
        yield self._budget
        yield from self._directories.values()

    # -- measuring ----------------------------------------------------------------------------

    async def check(self) -> None:
        """Measure disk usage, and delete the oldest records if ``capacity.policy`` requires it."""
        async with self._checking:  # concurrent checks would each delete 10%
            await self._measure()
            await self._free_truncated()
            await self._warn_of_new_policy()
            await self._trim(self._budget, None)
            for path, gauge in self._directories.items():
                await self._trim(gauge, path)

    async def excessive_reach(self) -> int:
        """Return how far ``time_base`` would reach at worst; see ``capacity_forecast.py``."""
        from kavka.storage.directories.capacity_forecast import excessive_reach

        reaches = [
            await excessive_reach(self._logs_of(gauge), gauge.headroom(self._rules))
            for gauge in self._gauges()
        ]
        return max(reaches)

    async def _warn_of_new_policy(self) -> None:
        is_new = self._rules.policy is not self._checked_policy
        self._checked_policy = self._rules.policy
        starts_deleting = is_new and self._rules.policy is Policy.TIME_BASE
        if starts_deleting and (reach := await self.excessive_reach()):
            log.warning(
                "Found segments so large that capacity.policy=time_base will delete records far "
                "beyond the oldest tenth oldest_percent=%d",
                reach,
            )

    async def report(self, now_ms: int) -> "CapacityReport":
        """Measure the disks for the planner of reassignments."""
        from kavka.storage.directories.capacity_report import report_capacity

        report = await report_capacity(self._logs, self._fs, self._rules, now_ms)
        report.preallocates = self._config.get_bool("log.preallocate")
        return report

    async def _measure(self) -> None:
        """Measure the free space of all online directories, in a thread."""
        online = list(self._logs.directories.online())
        paths = [each.path for each in online]
        loop = asyncio.get_running_loop()
        spaces, inodes = await loop.run_in_executor(None, self._measure_volumes, paths)
        for gauge in self._directories.values():
            gauge.total = 0  # offline directories impose no limit
        for directory, space in zip(online, spaces, strict=True):
            if space is not None:
                gauge = self._directories[directory.path]
                gauge.used, gauge.total = space.total - space.free, space.total
                self._allocated.pop(directory.path, None)
                if gauge.headroom(self._rules) < gauge.total // _NEAR:
                    self._allocated[directory.path] = _allocated(directory)
                self._log_no_space(directory.path, space.free)
                self._grant_rolls(directory.path, space.free, *inodes[directory.path])
        self._evaluate()
        # Before the threshold, or files that are deleted already would get producers rejected.
        is_short = any(each.is_short_of_space(self._rules) for each in self._directories.values())
        self._logs.remover.set_urgent(is_short or self._full)

    def _log_no_space(self, path: str, free: int) -> None:
        """Log once when a volume runs out of space, and once when it has space again.

        A volume can run out only if the capacity guard is disabled or other programs fill it.
        """
        if free < _NO_SPACE and path not in self._no_space:
            self._no_space.add(path)
            log.error(
                "Log directory volume ran out of space, appends will fail with "
                "KAFKA_STORAGE_ERROR path=%s free_bytes=%d",
                path,
                free,
            )
        elif free >= 2 * _NO_SPACE and path in self._no_space:
            self._no_space.remove(path)
            log.warning(
                "Log directory volume has free space again path=%s free_bytes=%d", path, free
            )

    @property
    def _sharers(self) -> int:
        """The number of log directories that may be on one volume, as far as the settings show."""
        return len(self._directories) * siblings.running_count(self._config)

    def _grant_rolls(self, path: str, free_bytes: int, total_inodes: int, free_inodes: int) -> None:
        """Set how many optional rolls a log directory may make until the next measurement."""
        rolls = affordable_rolls(free_bytes, total_inodes, free_inodes)
        self._logs.segment_limits(path).spare_rolls = rolls // self._sharers
        if lacks_inodes(total_inodes, free_inodes) and path not in self._few_inodes:
            self._few_inodes.add(path)
            log.warning(
                "Log directory volume ran short of inodes, so segments grow larger and "
                "retention is less exact path=%s free_inodes=%d",
                path,
                free_inodes,
            )

    def _limit_segments(self) -> None:
        """Give each log directory's segment limits its part of the scarcer kind of storage."""
        for path, volume in self._directories.items():
            shared = ((volume, self._sharers), (self._budget, len(self._directories)))
            headrooms = [
                gauge.below_threshold(self._rules) // count
                for gauge, count in shared
                if gauge.total
            ]
            self._logs.segment_limits(path).set_headroom(min(headrooms, default=UNLIMITED))

    def _measure_volumes(
        self, paths: list[str]
    ) -> tuple[list[DiskSpace | None], dict[str, tuple[int, int]]]:
        return self._disk_spaces(paths), {path: self._fs.inodes(path) for path in paths}

    def _disk_spaces(self, paths: list[str]) -> list[DiskSpace | None]:
        spaces: list[DiskSpace | None] = []
        for path in paths:
            try:
                spaces.append(self._fs.disk_space(path))
            except OSError as error:
                log.warning(
                    "Failed to measure the free space of a log directory: %s path=%s", error, path
                )
                spaces.append(None)
        return spaces

    def _evaluate(self, *, reset: bool = False) -> None:
        """Recompute disk usage, and how many bytes may be appended before the next check.

        Usage is the last measurement plus the space that the logs have allocated since.
        """
        rules = self._rules
        total = self._logs.truncated.size if rules.budget_bytes else 0
        for directory in self._logs.directories:
            gauge = self._directories.get(directory.path)
            if rules.budget_bytes:
                total += sum(each.size for each in directory.logs)
            if gauge is None:
                continue
            used = gauge.used
            before = self._allocated.get(directory.path)
            if before is not None:
                self._allocated[directory.path] = allocated = _allocated(directory)
                used += max(allocated - before, 0)
            self._update(gauge, Usage(used, gauge.total), reset)
        self._update(self._budget, Usage(total, rules.budget_bytes), reset)
        self.credit = credit(self._gauges(), rules)
        self._limit_segments()

    def _update(self, gauge: CapacityGauge, usage: Usage, reset: bool) -> None:
        rules = self._rules
        if not gauge.update(usage, rules, reset=reset):
            return
        facts = (
            f"used_bytes={gauge.used} total_bytes={gauge.total} percent={gauge.percent:.1f} "
            f"threshold={rules.threshold_percent} policy={rules.policy}"
        )
        if gauge.full:
            what = "rejecting producers"
            if rules.policy is Policy.TIME_BASE:
                what = "deleting the oldest records"
            log.warning("Capacity threshold reached, %s: %s %s", what, gauge.name, facts)
        else:
            log.warning("Usage fell below the capacity threshold: %s %s", gauge.name, facts)

    # -- deleting -----------------------------------------------------------------------------

    def _logs_of(self, gauge: CapacityGauge) -> list[Log]:
        if gauge is self._budget:
            return list(self._logs)
        return [
            each
            for directory in self._logs.directories
            if self._directories.get(directory.path) is gauge
            for each in directory.logs
        ]

    async def _free_truncated(self) -> None:
        """Delete truncated uncommitted records, which matter less than live or new records."""
        truncated = self._logs.truncated
        for gauge in self._gauges():
            if gauge.full and truncated.size:
                excess = gauge.total * RESUME_BELOW // 100 - gauge.headroom(self._rules) + 1
                if await truncated.free(self._logs_of(gauge), excess):
                    await self._measure()

    @property
    def trimmer(self) -> "Trimmer":
        """The part of the guard that frees space, which most brokers never need."""
        if self._trimmer is None:
            from kavka.storage.directories.capacity_trim import Trimmer

            self._trimmer = Trimmer(
                self._logs,
                self._fs,
                self._neighbours,
                self._directories,
                self._measure,
                self._count_deleted,
            )
        return self._trimmer

    async def _trim(self, gauge: CapacityGauge, path: str | None) -> None:
        while self._rules.policy is Policy.TIME_BASE and gauge.full:
            if gauge.stuck and not gauge.awaits_commit:
                return
            if not await self.trimmer.trim(gauge, path, self._rules):
                return

    def _count_deleted(self, partition: TopicPartition, gone: Sequence[SegmentDeletion]) -> None:
        self.deleted_segments += len(gone)
        self.deleted_bytes += sum(each.size for each in gone)
        if self.on_deleted is not None:
            self.on_deleted(partition, gone)


def _allocated(directory: LogDirectory) -> int:
    return sum(each.allocated for each in directory.logs)
