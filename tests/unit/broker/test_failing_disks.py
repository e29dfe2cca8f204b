"""A broker with several disks that fail one after another."""

import asyncio
import errno
import logging
import os
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from kavka.broker.server import Server, StartupError
from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from kavka.protocol.messages.k19_create_topics import (
    CreatableTopic,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kavka.protocol.messages.k35_describe_log_dirs import (
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
)
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.topics import TopicPartition
from kavka.storage.fs import Buffer, File, FileSystem
from tests.support.wire import WireClient


class Disks(FileSystem):
    """A file system on which calls for files below ``broken`` fail with EIO."""

    def __init__(self) -> None:
        self.broken: list[str] = []

    def _check(self, path: str) -> None:
        if any(path.startswith(each) for each in self.broken):
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def pwrite(self, file: File, data: Buffer, offset: int) -> None:
        self._check(file.path)
        super().pwrite(file, data, offset)

    def fdatasync(self, file: File) -> None:
        self._check(file.path)
        super().fdatasync(file)

    def listdir(self, path: str) -> list[str]:
        self._check(path)
        return super().listdir(path)


class Harness:
    """A server on this loop, and a blocking client in a thread."""

    def __init__(self, root: Path, fs: Disks, server: Server) -> None:
        self.paths = [str(root / f"disk{number}") for number in range(2)]
        self.fs = fs
        self.server = server
        self._client: WireClient | None = None

    async def call[T](self, work: Callable[[WireClient], T]) -> T:
        """Run ``work`` in a thread, so that the event loop keeps running."""

        def run() -> T:
            if self._client is None:
                self._client = WireClient(self.server.bound[0].port)
            return work(self._client)

        return await asyncio.get_running_loop().run_in_executor(None, run)

    def close(self) -> None:
        if self._client is not None:
            self._client.socket.close()

    async def create(self, name: str, partitions: int) -> None:
        topic = CreatableTopic(name=name, num_partitions=partitions, replication_factor=1)
        request = CreateTopicsRequest(topics=[topic], timeout_ms=10_000)
        response = await self.call(lambda client: client.call(request, CreateTopicsResponse, 2))
        assert [result.error_code for result in response.topics] == [0]

    async def produce(self, topic: str, index: int, version: int = 8) -> PartitionProduceResponse:
        batch = build_batch([Record(0, 1_700_000_000_000, None, b"value", ())], base_offset=0)
        partition = PartitionProduceData(index=index, records=memoryview(batch))
        data = TopicProduceData(name=topic, partition_data=[partition])
        request = ProduceRequest(acks=-1, timeout_ms=25_000, topic_data=[data])
        response = await self.call(lambda client: client.call(request, ProduceResponse, version))
        [result] = response.responses[0].partition_responses
        return result

    def partition_on(self, topic: str, disk: int) -> int:
        """Return a partition of ``topic`` that is stored on ``disk``."""
        logs = self.server.broker.logs
        return next(
            index
            for index in range(4)
            if logs.directory_of(TopicPartition(topic, index)) is logs.directories[disk]
        )


def run(root: Path, fs: Disks, test: Callable[[Harness], Awaitable[None]], **settings: str) -> None:
    async def main() -> None:
        paths = ",".join(str(root / f"disk{number}") for number in range(2))
        config = BrokerConfig(
            {
                "log.dirs": paths,
                "listeners": "PLAINTEXT://127.0.0.1:0",
                **{name.replace("_", "."): value for name, value in settings.items()},
            }
        )
        server = Server(config, fs=fs)
        await server.start()
        harness = Harness(root, fs, server)
        try:
            async with asyncio.timeout(20):
                await test(harness)
        finally:
            harness.close()
            await server.stop()

    asyncio.run(main())


def test_only_the_partitions_of_the_broken_disk_are_offline(tmp_path: Path) -> None:
    fs = Disks()

    async def test(harness: Harness) -> None:
        await harness.create("t", 4)
        whole, broken = harness.partition_on("t", 0), harness.partition_on("t", 1)
        assert (await harness.produce("t", broken)).error_code == 0
        fs.broken = [harness.paths[1]]
        failed = await harness.produce("t", broken)
        assert failed.error_code == ErrorCode.KAFKA_STORAGE_ERROR
        assert failed.error_message and "Input/output error" in failed.error_message
        assert (await harness.produce("t", broken)).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        old = await harness.produce("t", broken, version=3)
        assert old.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER, (
            "old versions get the older error code"
        )
        assert (await harness.produce("t", whole)).error_code == 0
        described = await harness.call(
            lambda client: client.call(
                DescribeLogDirsRequest(topics=None), DescribeLogDirsResponse, 1
            )
        )
        assert {each.log_dir: each.error_code for each in described.results} == {
            harness.paths[0]: 0,
            harness.paths[1]: ErrorCode.KAFKA_STORAGE_ERROR,
        }
        assert not harness.server.failed.is_set()

    run(tmp_path, fs, test)


def test_a_request_waiting_for_a_failed_disk_fails_immediately(tmp_path: Path) -> None:
    fs = Disks()

    async def test(harness: Harness) -> None:
        await harness.create("t", 4)
        index = harness.partition_on("t", 1)
        assert (await harness.produce("t", index)).error_code == 0
        log = harness.server.broker.logs.get(TopicPartition("t", index))
        assert log is not None
        appended = log.log_end_offset
        fs.broken = [log.directory]
        fs.pwrite = FileSystem().pwrite  # type: ignore[method-assign]
        failed = await harness.produce("t", index)
        assert log.log_end_offset == appended + 1, "it was written, and could not be synced"
        assert failed.error_code == ErrorCode.KAFKA_STORAGE_ERROR

    run(tmp_path, fs, test, log_flush_interval_messages="1")


def test_a_permission_error_is_reported_and_does_not_fail_the_disk(tmp_path: Path) -> None:
    class Copied(Disks):
        """A file system with read-only files, as if root had copied them."""

        def open(self, path: str, *, write: bool = False, **how: bool) -> File:
            if write and "/t-1/" in path:
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)
            return super().open(path, write=write, **how)

    async def fill(harness: Harness) -> None:
        await harness.create("t", 4)
        assert (await harness.produce("t", 1)).error_code == 0

    async def look(harness: Harness) -> None:
        assert (await harness.produce("t", 1)).base_offset == 1

    run(tmp_path, Disks(), fill)
    with pytest.raises(StartupError, match=r"Cannot use .*/t-1/.*\.log: Permission denied; check"):
        run(tmp_path, Copied(), fill)
    run(tmp_path, Disks(), look)


def test_the_broker_logs_the_cause_and_stops_when_all_disks_fail(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    fs = Disks()

    async def test(harness: Harness) -> None:
        await harness.create("t", 4)
        indexes = [harness.partition_on("t", disk) for disk in range(2)]
        for index in indexes:
            assert (await harness.produce("t", index)).error_code == 0
        fs.broken = list(harness.paths)
        for index in indexes:
            await harness.produce("t", index)
        await asyncio.wait_for(harness.server.failed.wait(), 10)

    run(tmp_path, fs, test)
    [last] = [record for record in caplog.records if record.levelno == logging.CRITICAL]
    for disk in range(2):
        assert f"{tmp_path}/disk{disk} is offline: Input/output error" in last.getMessage()


def test_a_broken_link_in_the_place_of_a_partition_directory_is_named(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def test(harness: Harness) -> None:
        Path(harness.paths[0], "t-0").symlink_to(tmp_path / "not-mounted")
        await harness.create("t", 1)

    run(tmp_path, Disks(), test)
    assert f"File exists: {tmp_path}/disk0/t-0" in caplog.text


def test_a_partition_on_a_disk_that_fails_at_startup_is_not_recreated(
    tmp_path: Path,
) -> None:
    fs = Disks()
    there: list[int] = []

    async def fill(harness: Harness) -> None:
        await harness.create("t", 4)
        there.extend(harness.partition_on("t", disk) for disk in range(2))
        for index in there:
            assert (await harness.produce("t", index)).base_offset == 0

    async def half(harness: Harness) -> None:
        assert (await harness.produce("t", there[0])).base_offset == 1
        assert (await harness.produce("t", there[1])).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        await harness.create("new", 1)
        assert (await harness.produce("new", 0)).error_code == 0

    async def back(harness: Harness) -> None:
        assert (await harness.produce("t", there[0])).base_offset == 2
        assert (await harness.produce("t", there[1])).base_offset == 1, "nothing is lost"

    run(tmp_path, fs, fill)
    fs.broken = [str(tmp_path / "disk1")]
    run(tmp_path, fs, half)
    fs.broken = []
    run(tmp_path, fs, back)
