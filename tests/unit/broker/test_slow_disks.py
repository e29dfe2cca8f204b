"""A broker with real threads, and a disk that is slow or hangs."""

import asyncio
import sys
import threading
import time
from pathlib import Path

import pytest

from kavka.broker.server import Server
from kavka.config.broker import BrokerConfig
from kavka.protocol.messages.k19_create_topics import (
    CreatableTopic,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kavka.protocol.records.batch import Record, build_batch
from kavka.storage.fs import Buffer, File, FileSystem
from kavka.storage.log.flush import FlushJob
from tests.wire import WireClient

PATIENCE = 20.0


class SlowDisk(FileSystem):
    """A file system whose syncs hang below the path ``hung``, and whose writes take ``delay``."""

    def __init__(self) -> None:
        self.hung: str | None = None
        self.delay = 0.0
        self.is_waiting = threading.Event()
        self.released = threading.Event()

    def fdatasync(self, file: File) -> None:
        if self.hung is not None and file.path.startswith(self.hung):
            self.is_waiting.set()
            self.released.wait()

    def pwrite(self, file: File, data: Buffer, offset: int) -> None:
        time.sleep(self.delay)
        super().pwrite(file, data, offset)


def with_broker(root: Path, scenario) -> None:
    async def run() -> None:
        fs = SlowDisk()
        settings = {"log.dirs": f"{root}/a,{root}/b", "listeners": "PLAINTEXT://127.0.0.1:0"}
        server = Server(BrokerConfig(settings), fs=fs)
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
