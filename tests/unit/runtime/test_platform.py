"""The platform module behaves alike everywhere. ``tests/simulated_os`` repeats these tests."""

import asyncio
import ctypes
import errno
import fcntl
import os
import random
import re
import resource
import signal
import socket
import stat
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from kavka.runtime import platform

DATA = random.Random(1).randbytes(1_500_000)
EXCLUSIVE_NOW = fcntl.LOCK_EX | fcntl.LOCK_NB


@pytest.fixture
def fd(tmp_path):
    (tmp_path / "file").write_bytes(DATA)
    with open(tmp_path / "file", "r+b") as file:
        yield file.fileno()


def transfer(send):
    """Call ``send(sock, offset)`` on a socket that fills up, until all of DATA has arrived."""
    sender, receiver = socket.socketpair()
    received, offset, was_full = bytearray(), 0, False
    with sender, receiver:
        sender.setblocking(False)
        while offset < len(DATA):
            try:
                sent = send(sender, offset)
                assert sent > 0
                offset += sent
            except BlockingIOError:
                was_full = True
                received += receiver.recv(len(DATA))
        sender.close()
        while chunk := receiver.recv(len(DATA)):
            received += chunk
    assert was_full
    return received


def test_send_file_resumes_after_partial_writes(fd):
    def send(sock, offset):
        return platform.send_file(sock.fileno(), fd, offset, len(DATA) - offset)

    assert transfer(send) == DATA


@pytest.mark.parametrize(("offset", "count"), [(len(DATA), 10), (0, 0)])
def test_send_file_sends_nothing_at_the_end_or_for_a_count_of_zero(fd, offset, count):
    sender, receiver = socket.socketpair()
    with sender, receiver:
        sender.setblocking(False)
        assert platform.send_file(sender.fileno(), fd, offset, count) == 0


@pytest.mark.parametrize("code", [errno.EINVAL, errno.ENOSYS])
def test_send_file_copies_from_a_file_system_without_sendfile(fd, monkeypatch, code):
    rejected = []

    def reject(*arguments):
        rejected.append(arguments)
        raise OSError(code, os.strerror(code))

    def send(sock, offset):
        return platform.send_file(sock.fileno(), fd, offset, len(DATA) - offset)

    monkeypatch.setattr(platform.sockets, "_HAS_SENDFILE", True)
    monkeypatch.setattr(os, "sendfile", reject, raising=False)
    assert transfer(send) == DATA
    assert rejected


def test_an_empty_probe_before_the_end_of_the_file_means_not_cached(fd, monkeypatch):
    monkeypatch.setattr(platform.files, "_RWF_NOWAIT", 8)
    monkeypatch.setattr(os, "preadv", lambda *_: 0, raising=False)
    assert not platform.is_cached(fd, len(DATA) - 1)
    assert platform.is_cached(fd, len(DATA))


@pytest.mark.skipif(not platform.HAS_PROC, reason="finds the buffer's mapping in /proc")
@pytest.mark.usefixtures("fd")
def test_direct_reads_use_shared_memory_that_a_forked_child_does_not_reuse(tmp_path, monkeypatch):
    addresses, preadv = [], os.preadv

    def read(fd, buffers, offset):
        addresses.append(ctypes.addressof(ctypes.c_char.from_buffer(buffers[0])))
        return preadv(fd, buffers, offset)

    monkeypatch.setattr(os, "preadv", read)
    path = str(tmp_path / "file")
    if platform.read_direct(path, 5000, 100) is None:
        pytest.skip("this volume has no direct reads")
    assert re.search(rf"(?m)^0*{addresses[0]:x}-\w+ rw-s", Path("/proc/self/maps").read_text())
    with monkeypatch.context() as child:
        child.setattr(os, "getpid", lambda: -1)
        assert platform.read_direct(path, 5000, 100) == DATA[100:5100]
    assert addresses[1] != addresses[0]


def test_send_buffers_resumes_after_partial_writes():
    def send(sock, offset):
        rest = memoryview(DATA)[offset:]
        return platform.send_buffers(sock, [bytes(rest[:7]), rest[7:400_000], rest[400_000:]])

    assert transfer(send) == DATA


def test_keepalive_sets_the_options_that_exist():
    with socket.socket() as sock:
        platform.enable_keepalive(sock, 61, 16, 5)
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        wanted = {"TCP_KEEPIDLE": 61, "TCP_KEEPALIVE": 61, "TCP_KEEPINTVL": 16, "TCP_KEEPCNT": 5}
        for name in wanted.keys() & vars(socket):
            assert sock.getsockopt(socket.IPPROTO_TCP, getattr(socket, name)) == wanted[name]


def test_vectored_reads_and_writes(fd):
    assert platform.write_buffers(fd, [b"one", memoryview(b"two")], len(DATA)) == 6
    buffer = bytearray(10)
    assert platform.read_buffers(fd, [memoryview(buffer)], len(DATA) - 1) == 7
    assert buffer[:7] == DATA[-1:] + b"onetwo"


def test_allocating_and_caching_keep_the_data(fd):
    platform.allocate(fd, 0, 2 * len(DATA))
    platform.load_into_cache(fd, 0, 3 * len(DATA))
    assert platform.is_cached(fd, len(DATA) - 1)
    assert os.pread(fd, len(DATA), 0) == DATA


def test_syncs_use_the_strongest_call_and_report_its_errors(fd, tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, "failed")

    if hasattr(fcntl, "F_FULLFSYNC"):
        monkeypatch.setattr(fcntl, "fcntl", fail)
    else:
        monkeypatch.setattr(os, "fsync", fail)
        if hasattr(os, "fdatasync"):
            monkeypatch.setattr(os, "fdatasync", fail)
    with pytest.raises(OSError, match="failed"):
        platform.sync_data(fd)
    with pytest.raises(OSError, match="failed"):
        platform.sync_directory(str(tmp_path))


def test_sync_falls_back_to_fsync_on_a_volume_without_full_sync(fd, monkeypatch):
    def unsupported(*_):
        raise OSError(errno.ENOTSUP, "unsupported")

    synced = []
    monkeypatch.setattr(platform.files, "_F_FULLFSYNC", 51)
    monkeypatch.setattr(fcntl, "fcntl", unsupported)
    monkeypatch.setattr(os, "fsync", synced.append)
    platform.sync_data(fd)
    assert synced == [fd]


def test_a_broker_lock_excludes_kavka_and_posix_locks(tmp_path):
    path = tmp_path / "lock"
    posix_lock = f"import fcntl; fcntl.lockf(open({str(path)!r}, 'a'), {EXCLUSIVE_NOW})"
    with open(path, "a") as first, open(path, "a") as second:
        assert platform.lock_against_brokers(first.fileno())
        assert not platform.lock_against_brokers(second.fileno())
        result = subprocess.run([sys.executable, "-I", "-c", posix_lock], capture_output=True)
        assert b"BlockingIOError" in result.stderr
        first.close()
        assert platform.lock_against_brokers(second.fileno())


def test_a_secret_file_is_private_and_temporary():
    with platform.secret_file(b"key") as name:
        path = Path(name)
        assert path.read_bytes() == b"key"
        assert name.startswith("/proc/") or stat.S_IMODE(path.stat().st_mode) == 0o600
    assert not path.exists()


def test_the_file_limit_is_raised():
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, before[1]))
    try:
        platform.raise_open_file_limit()
        limit = platform.open_file_limit()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
    assert limit is None or limit > 256


def test_a_signal_runs_its_handler_on_the_loop():
    async def receive():
        loop, received = asyncio.get_running_loop(), asyncio.Queue()
        platform.add_signal_handler(loop, signal.SIGTERM, received.put_nowait, "argument")
        os.kill(os.getpid(), signal.SIGTERM)
        assert await asyncio.wait_for(received.get(), 30) == "argument"
        platform.remove_signal_handler(loop, signal.SIGTERM)

    with asyncio.Runner(loop_factory=platform.new_event_loop) as runner:
        runner.run(receive())
    assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL


@pytest.mark.parametrize("forbidden", [False, True], ids=["as it is", "pidfd forbidden"])
def test_a_process_handle_signals_and_waits(monkeypatch, forbidden):
    def forbid(*_):
        raise OSError(errno.ENOSYS, "forbidden")

    async def stop(handle):
        waiting = asyncio.gather(handle.wait(), handle.wait())
        assert not (await asyncio.wait([waiting], timeout=0.01))[0]
        handle.send_signal(signal.SIGTERM)
        await asyncio.wait_for(waiting, 30)

    if forbidden:
        monkeypatch.setattr(os, "pidfd_open", forbid, raising=False)
    child = subprocess.Popen(["sleep", "600"])
    try:
        handle = platform.ProcessHandle(child.pid)
        asyncio.run(stop(handle))
        assert child.wait(30) == -signal.SIGTERM
    finally:
        child.kill()
    handle.send_signal(signal.SIGTERM)  # harmless after the exit
    with pytest.raises(ProcessLookupError):
        platform.ProcessHandle(child.pid)


def test_a_new_parent_ends_the_parent_watch(monkeypatch):
    is_running = platform.watch_parent()
    assert is_running()
    monkeypatch.setattr(os, "getppid", lambda: -1)
    assert not is_running()


def test_the_cpu_clock_advances_with_work():
    clock = platform.thread_cpu_clock(threading.get_ident())
    before = clock()
    sum(range(200_000))
    assert clock() > before


def test_machine_metrics_are_available(tmp_path):
    from kavka.broker.statistics.machine import describe_machine
    from kavka.storage.fs import FileSystem

    found = describe_machine(FileSystem(), [str(tmp_path)])
    assert min(found.cores, found.cpu_us, found.resident, found.threads, found.open_files) > 0
    assert 0 < found.memory_used < found.memory_total
    assert found.load >= 0
    assert 0 < found.disks[0].free <= found.disks[0].total
