"""Supervision of an instance's processes."""

import asyncio
import errno
from pathlib import Path

import pytest

from kavka.management.instances.process_supervisor import ProcessSupervisor, Program, StartFailed


def test_a_program_waits_for_its_dependency(tmp_path: Path) -> None:
    looks = []

    def program(name: str, ready_after: int, needs: str | None = None) -> Program:
        def is_ready(pid: int, output: Path) -> bool:
            looks.append(name)
            return looks.count(name) == ready_after

        return Program(name, ["sleep", "600"], {}, is_ready, needs)

    async def supervise() -> None:
        well = asyncio.Event()
        supervisor = ProcessSupervisor(tmp_path, lambda: supervisor.failures or well.set())
        supervisor.supervise(program("zookeeper", 4))
        supervisor.supervise(program("broker", 1, needs="zookeeper"))
        await well.wait()
        await supervisor.stop(["broker", "zookeeper"])

    asyncio.run(supervise())
    assert looks == [*["zookeeper"] * 4, "broker"]


def test_a_start_whose_check_meets_a_disk_error_is_reported_and_repeated(tmp_path: Path) -> None:
    errors = [OSError(errno.EIO, "Input/output error")]

    def is_ready(pid: int, output: Path) -> bool:
        if errors:
            raise errors.pop()
        return True

    async def supervise() -> None:
        well = asyncio.Event()
        supervisor = ProcessSupervisor(tmp_path, lambda: supervisor.failures or well.set())
        try:
            with pytest.raises(StartFailed, match="Input/output error"):
                await supervisor.start_again(Program("zookeeper", ["sleep", "600"], {}, is_ready))
            await well.wait()
        finally:
            await supervisor.stop(["zookeeper"])

    asyncio.run(supervise())
