"""A broker with real threads, and a disk that is slow or hangs."""

import asyncio
import base64
import errno
import sys
import threading
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from kavka.broker.produce.cold_tails import PERIOD_MS
from kavka.broker.server import Server
from kavka.config.broker import BrokerConfig
from kavka.config.topic import resolve
from kavka.management.forwarding import BrokerPool
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceResponse,
    TopicProduceData,
)
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.messages.k19_create_topics import (
    CreatableTopic,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kavka.protocol.messages.k20_delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.topics import INTERNAL_TOPICS, TopicPartition
from kavka.runtime import platform
from kavka.storage.fs import Buffer, File, FileSystem
from kavka.storage.log.flush import FlushJob
from tests.support.broker_process import wait_for
from tests.support.logs import append
from tests.support.wire import WireClient, fetch_request, produce_request

PATIENCE = 20.0


class SlowDisk(FileSystem):
    """A file system whose syncs and reads hang below ``hung``, and whose writes take ``delay``."""

    def __init__(self) -> None:
        self.hung: str | None = None
        self.delay = 0.0
        self.is_waiting = threading.Event()
        self.released = threading.Event()

    def is_cached(self, file: File, offset: int = 0) -> bool:
        return self.hung is None or not file.path.startswith(self.hung)

    def _access(self, file: File, *_: int) -> None:
        if not self.is_cached(file):
            self.is_waiting.set()
            self.released.wait()

    fdatasync = warm_up = _access

    def pread(self, file: File, size: int, offset: int) -> bytes:
        if threading.current_thread() is not threading.main_thread():  # headers stay cached
            self._access(file)
        return super().pread(file, size, offset)

    def pwrite(self, file: File, data: Buffer, offset: int) -> None:
        time.sleep(self.delay)
        super().pwrite(file, data, offset)


def with_broker(root: Path, scenario, more: dict[str, str] | None = None) -> None:
    async def run() -> None:
        fs = SlowDisk()
        settings = {"log.dirs": f"{root}/a,{root}/b", "listeners": "PLAINTEXT://127.0.0.1:0"}
        server = Server(BrokerConfig(settings | (more or {})), fs=fs)
        await server.start()
        try:
            await scenario(server, fs)
        finally:
            fs.delay = 0.0
            fs.released.set()
            await server.stop()

    asyncio.run(run())


@pytest.mark.parametrize("by_broker", [False, pytest.param(True, marks=pytest.mark.long)])
def test_doctor_reports_writes_of_500_ms(tmp_path: Path, by_broker: bool) -> None:
    async def scenario(server: Server, fs: SlowDisk) -> None:
        async def doctor(*arguments: str) -> tuple[int | None, str]:
            process = await asyncio.create_subprocess_exec(
                Path(sys.executable).with_name("kavka"),
                "doctor",
                f"--bootstrap-server=127.0.0.1:{server.bound[0].port}",
                *arguments,
                stdout=asyncio.subprocess.PIPE,
            )
            output, _ = await process.communicate()
            return process.returncode, output.decode()

        fs.delay = 0.5
        options = [f"--broker={server.broker.node_id}"] if by_broker else []
        status, output = await doctor(*options)
        assert status == 1
        assert "slow or stalled" in output
        assert f"{tmp_path}/a" in output
        fs.delay = 0.0
        assert "slow or stalled" not in (await doctor())[1]

    with_broker(tmp_path, scenario)


def test_a_hung_disk_does_not_stop_flushes_and_checkpoints_on_another(tmp_path: Path) -> None:
    def create(port: int) -> None:
        topic = CreatableTopic(name="t", num_partitions=12, replication_factor=1)
        client = WireClient(port)
        with client.socket:
            client.call(
                CreateTopicsRequest(topics=[topic], timeout_ms=20_000), CreateTopicsResponse, 2
            )

    async def scenario(server: Server, fs: SlowDisk) -> None:
        await asyncio.to_thread(create, server.bound[0].port)
        logs, names = server.broker.logs, ("replication-offset-checkpoint",)
        hung, healthy = logs.directories
        for index in range(12):
            batch = build_batch([Record(0, 1, None, b"x")], base_offset=0)
            server.broker.replicas.append_internal("t", index, bytearray(batch))
        fs.hung = hung.path
        for each in hung.logs:
            logs.flusher.request(each)
            hung.record_offsets(names, each)
        logs.directories.checkpoint(hung, names)
        written = asyncio.Event()
        logs.directories.checkpoint(healthy, names, written.set)
        async with asyncio.timeout(PATIENCE):
            await written.wait()
            for each in healthy.logs:
                await logs.flush(each)
                assert each.recovery_point == 1

    with_broker(tmp_path, scenario)


@pytest.mark.parametrize(
    ("flush_messages", "descriptors", "threads"), [(1, 4096, 16), (1, 512, 8), (1000, 4096, 4)]
)
def test_synchronous_flush_has_more_threads_which_are_watched_too(
    tmp_path: Path, monkeypatch, flush_messages: int, descriptors: int, threads: int
) -> None:
    def create(port: int) -> None:
        client = WireClient(port)
        with client.socket:
            client.create_topics("t", partitions=20, flush_messages=str(flush_messages))

    async def scenario(server: Server, fs: SlowDisk) -> None:
        def hang(file: File) -> None:
            if file.path.endswith(".log"):
                syncing.add(threading.current_thread())
                fs.released.wait()

        await asyncio.to_thread(create, server.bound[0].port)
        logs = server.broker.logs
        logs.directories._watching.cancel()
        syncing: set[threading.Thread] = set()
        fs.fdatasync = hang
        for index in range(20):
            batch = build_batch([Record(0, 1, None, b"x")], base_offset=0)
            server.broker.replicas.append_internal("t", index, bytearray(batch))
        flushed = asyncio.gather(*map(logs.flush, logs))
        await asyncio.to_thread(wait_for, "the syncs", lambda: len(syncing) >= threads)
        disk = logs.directories.disk_of(str(tmp_path))
        for _ in range(61):
            disk.check(15)
            await disk.sync_removals()  # queued behind the probe
        assert disk.is_stalled
        fs.released.set()
        await flushed
        assert len(syncing) == threads

    monkeypatch.setattr(platform, "open_file_limit", lambda: descriptors)
    with_broker(tmp_path, scenario, {"log.dirs": str(tmp_path)})


def test_deleting_a_log_does_not_wait_for_its_hung_flush(tmp_path: Path) -> None:
    fs = SlowDisk()
    fs.hung = str(tmp_path)
    job = FlushJob(fs, 0, 0)
    job.add_epochs(f"{tmp_path}/epochs", b"old")
    flushing, deleting = (threading.Thread(target=each) for each in (job.run, job.detach_directory))
    flushing.start()
    try:
        assert fs.is_waiting.wait(PATIENCE)
        deleting.start()
        deleting.join(PATIENCE)
        assert not deleting.is_alive()
    finally:
        fs.released.set()
        flushing.join()
    assert not (tmp_path / "epochs").exists()  # the name may belong to a new log by now


def test_a_hung_offline_disk_delays_only_one_deletion(tmp_path: Path) -> None:
    def create(port: int) -> None:
        with WireClient(port) as client:
            client.create_topics("first", "second", partitions=2)

    def delete_first(port: int) -> int:
        request = DeleteTopicsRequest(topic_names=["first"], timeout_ms=15_000)
        with WireClient(port, timeout=PATIENCE) as client:
            return client.call(request, DeleteTopicsResponse, 4).responses[0].error_code

    async def scenario(server: Server, fs: SlowDisk) -> None:
        port, logs = server.bound[0].port, server.broker.logs
        await asyncio.to_thread(create, port)
        _, offline = logs.directories
        logs.directories.failed(offline, OSError(errno.EIO, "the disk has failed"))
        fs.hung = offline.path
        fs.sync_dir = lambda path: fs.fdatasync(File(-1, path))
        assert not await asyncio.to_thread(delete_first, port)
        assert fs.is_waiting.wait(PATIENCE)

        (second,) = offline.logs
        logs.delete(second.topic_partition)
        synced = asyncio.Event()
        logs.directories.sync_directories(synced.set)
        assert synced.is_set()

    with_broker(tmp_path, scenario)


@pytest.mark.parametrize("is_offline", [True, False], ids=["offline", "stalled"])
def test_a_deletion_on_a_hung_disk_fails_until_the_disk_responds(tmp_path, is_offline) -> None:
    async def scenario(server: Server, fs: SlowDisk) -> None:
        def rename(source: str, target: str) -> None:
            renames.append(source)
            fs.released.wait(PATIENCE)
            FileSystem.rename(fs, source, target)

        logs, renames = server.broker.logs, []
        partitions = [TopicPartition("t", index) for index in range(3)]
        for each in partitions:
            append(logs.get_or_create(each, resolve({}, server.broker.config)), b"old")
        home = logs.directory_of(partitions[0])
        doomed = [each.topic_partition for each in home.logs]
        disk = logs.directories.disk_of(home.path)
        logs.directories._watching.cancel()
        if is_offline:
            logs.directories.failed(home, OSError(errno.EIO, "the disk has failed"))
            await disk.ordered.run(lambda: None)
        else:
            disk.is_stalled = True
        fs.rename = rename
        for each in doomed * 2:
            with pytest.raises(KafkaError) as caught:
                logs.delete(each)
            assert caught.value.code is ErrorCode.KAFKA_STORAGE_ERROR
            assert logs.get(each) is not None, "a new topic must not find the name free"

        fs.released.set()
        disk.is_stalled = False
        await disk.offline_renames.run(lambda: None)
        if is_offline:
            assert len(renames) == 2, "on a slow disk, each retry would delete only one log"
        assert all(map(logs.delete, doomed))
        assert len(renames) == len(doomed) == 2
        assert not any(Path(home.partition_path(each)).exists() for each in doomed)

    with_broker(tmp_path, scenario)


@pytest.mark.parametrize(
    ("topic", "configs", "hung_configs"),
    [
        *((topic, {}, {}) for topic in sorted(INTERNAL_TOPICS)),
        *((topic, {}, {"flush.messages": "1"}) for topic in sorted(INTERNAL_TOPICS)),
        ("letters", {"errors.deadletterqueue.group.enable": "true"}, {}),
        ("ledger", {"flush.messages": "1"}, {"flush.messages": "1"}),
    ],
)
def test_a_commit_does_not_wait_for_the_rolls_of_other_logs(
    tmp_path: Path, topic: str, configs: dict[str, str], hung_configs: dict[str, str]
) -> None:
    async def scenario(server: Server, fs: SlowDisk) -> None:
        def written(name: str, index: int, overrides: dict[str, str]):
            config = resolve(overrides, server.broker.config)
            log = logs.get_or_create(TopicPartition(name, index), config)
            append(log, b"x")
            return log

        logs = server.broker.logs
        nightly = [written("nightly", index, hung_configs) for index in range(20)]
        own = written(topic, 0, configs)
        fs.hung = f"{tmp_path}/nightly"
        for each in nightly:
            each.roll()
        await asyncio.wait_for(logs.flush(own), PATIENCE)
        assert own.recovery_point == 1

    with_broker(tmp_path, scenario, {"log.dirs": str(tmp_path)})


@pytest.mark.parametrize(("topics", "partitions"), [(1, 60), (60, 1)])
def test_a_synced_write_does_not_wait_behind_a_wide_request(
    tmp_path: Path, topics: int, partitions: int
) -> None:
    names = [f"wide{number}" for number in range(topics)]
    batch = build_batch([Record(0, 1, None, b"x")], base_offset=0)
    wide = produce_request("", batch)
    parts = [PartitionProduceData(index=index, records=batch) for index in range(partitions)]
    wide.topic_data = [TopicProduceData(name=name, partition_data=parts) for name in names]
    permits = threading.Semaphore(0)

    def write(server: Server, fs: SlowDisk) -> None:
        def sync(file: File) -> None:
            if "/wide" in file.path and file.path.endswith(".log"):
                permits.acquire()

        def flushes() -> int:
            return sum(each.unsynced.running_job is not None for each in [*server.broker.logs])

        port = server.bound[0].port
        with WireClient(port, timeout=PATIENCE) as job, WireClient(port, timeout=PATIENCE) as other:
            job.create_topics(*names, partitions=partitions, flush_messages="1")
            other.create_topics("ledger", flush_messages="1")
            fs.fdatasync = sync
            try:
                job.send(wide, 7)
                wait_for("the wide request's flushes", lambda: flushes() == 60)
                other.send(produce_request("ledger", batch), 7)
                wait_for("the other flush", lambda: flushes() == 61)
                permits.release(3)
                (topic,) = other.receive(ProduceResponse, 7).responses
                assert topic.partition_responses[0].error_code == ErrorCode.NONE
            finally:
                permits.release(1000)

    with_broker(tmp_path, partial(asyncio.to_thread, write), {"log.dirs": str(tmp_path)})


def test_a_long_flush_counts_as_a_stall_only_much_later_than_a_probe(tmp_path: Path) -> None:
    async def scenario(server: Server, fs: SlowDisk) -> None:
        server.broker.logs.directories._watching.cancel()
        disk = server.broker.logs.directories.disk_of(f"{tmp_path}/a")
        fs.hung = f"{tmp_path}/a/large"
        disk.flushes.submit(lambda: fs.fdatasync(File(-1, fs.hung)))
        assert fs.is_waiting.wait(PATIENCE)
        for second in range(1, 62):
            disk.check(15)
            assert disk.is_stalled == (second > 60)
            await disk.sync_removals()  # queued behind the probe

    with_broker(tmp_path, scenario)


@pytest.mark.parametrize(("version", "encrypted"), [(3, "false"), (4, "true")])
def test_a_hung_disk_does_not_stop_conversion_or_decryption_on_another(
    tmp_path: Path, version: int, encrypted: str
) -> None:
    value = b"x" * 600_000

    def consume(server: Server, fs: SlowDisk) -> None:
        with ExitStack() as stack:
            client, *stuck = (
                stack.enter_context(WireClient(server.bound[0].port, timeout=PATIENCE))
                for _ in range(40)
            )
            for topic in ("hung", "healthy"):
                client.create_topics(topic)
                client.produce(topic, build_batch([Record(0, 1, None, value)], base_offset=0))
            fs.hung = server.broker.logs.directory_of(("hung", 0)).path
            expected = server.broker.apis[1].count + len(stuck)
            for each in stuck:
                each.send(fetch_request("hung", 0), version)
            wait_for("the fetches", lambda: server.broker.apis[1].count == expected)
            response = client.call(fetch_request("healthy", 0), FetchResponse, version)
            assert value in bytes(response.responses[0].partitions[0].records)
            assert fs.is_waiting.wait(PATIENCE)

    key = tmp_path / "key"
    key.write_bytes(base64.b64encode(bytes(range(32))))
    key.chmod(0o600)
    settings = {"log.encryption.enable": encrypted, "log.encryption.key.location": str(key)}
    with_broker(tmp_path, lambda *both: asyncio.to_thread(consume, *both), settings)


def test_the_zookeeper_check_of_console_pages_does_not_probe_disks(tmp_path: Path) -> None:
    async def scenario(server: Server, fs: SlowDisk) -> None:
        with WireClient(server.bound[0].port) as client:
            pool = SimpleNamespace(
                _config=SimpleNamespace(embedded=False),
                send=lambda *arguments: asyncio.to_thread(client.call, *arguments, 0),
            )
            assert not await BrokerPool.lacks_zookeeper(pool)
        assert not (tmp_path / "a" / ".kavka_probe").exists()

    with_broker(tmp_path, scenario)


@pytest.mark.parametrize("earlier", [1, 5], ids=["normal path", "fast path"])
def test_an_append_to_an_evicted_page_waits_in_a_thread(
    tmp_path, monkeypatch, earlier: int
) -> None:
    batch = build_batch([Record(0, 0, None, b"value", ())], base_offset=0)

    def write(server: Server, fs: SlowDisk) -> None:
        port = server.bound[0].port
        with WireClient(port) as client, WireClient(port) as other:
            client.create_topics("cold", "warm")
            for _ in range(earlier):
                (client if earlier > 1 else other).produce("cold", batch)
            log = server.broker.replicas.partition("cold", 0).log
            fs.hung, clock = log.directory, server.broker.clock
            later = clock.wall_ms() + PERIOD_MS
            monkeypatch.setattr(type(clock), "wall_ms", lambda _: later)
            for _ in range(3):
                client.send(produce_request("cold", batch), 7)
            assert fs.is_waiting.wait(PATIENCE)
            assert not other.produce("warm", batch).responses[0].partition_responses[0].error_code
            assert log.log_end_offset == earlier
            fs.released.set()
            for offset in range(earlier, earlier + 3):
                (topic,) = client.receive(ProduceResponse, 7).responses
                assert topic.partition_responses[0].base_offset == offset

    with_broker(tmp_path, lambda *parts: asyncio.to_thread(write, *parts))
