"""The log cleaner's worker process: its results, errors and termination."""

import os
import pickle
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from kavka.runtime.clock import SystemClock
from kavka.storage.compaction.cleaning_pass import make_job
from kavka.storage.compaction.job import (
    CleanedGroup,
    CleanedLog,
    CleaningAborted,
    CleaningFailed,
    CleaningJob,
    WorkerDied,
)
from kavka.storage.compaction.workers import ProcessWorker, ThreadWorker
from tests.support.logs import PartitionDir
from tests.unit.storage.cleaner_support import Cleaning, put

TIMEOUT = 30  # seconds, for a process to end
CRAWLING = 1.0  # bytes per second; so slow that a job never finishes


@pytest.fixture
def cleaning(tmp_path: Path) -> Cleaning:
    cleaning = Cleaning(
        PartitionDir(str(tmp_path / "orders-0"), segment_bytes=2_000, cleanup_policy=("compact",))
    )
    for number in range(200):
        put(cleaning.log, (b"key-%d" % (number % 30), b"%d" % number * 20), codec=number % 5)
    cleaning.log.roll()
    return cleaning


@pytest.fixture
def worker(cleaning: Cleaning) -> Iterator[ProcessWorker]:
    made = ProcessWorker(cleaning.partition_dir.fs)
    yield made
    made.release()


def job_for(cleaning: Cleaning) -> CleaningJob:
    found = cleaning.cleaner.dirty_range(cleaning.log)
    assert found is not None
    return make_job(cleaning.log, found, cleaning.cleaner._config)


def take(partition_dir: PartitionDir, events: Iterator[object]) -> tuple[list[bytes], list[object]]:
    """Return each group's file contents and the job's events, and remove the files."""
    files, seen = [], []
    for event in events:
        seen.append(event)
        for name in partition_dir.files(".cleaned"):
            path = Path(partition_dir.path(name))
            files.append(name.encode() + path.read_bytes() + b"%d" % path.stat().st_size)
            path.unlink()
    return files, seen


def test_process_and_thread_workers_give_the_same_result(
    cleaning: Cleaning, worker: ProcessWorker
) -> None:
    job, partition_dir = job_for(cleaning), cleaning.partition_dir
    by_process = take(partition_dir, worker.run(job, threading.Event()))
    by_thread = take(
        partition_dir, ThreadWorker(partition_dir.fs, SystemClock()).run(job, threading.Event())
    )
    assert by_process == by_thread
    assert len(by_process[1]) > 3
    assert all(isinstance(event, CleanedGroup) for event in by_process[1][:-1])
    assert isinstance(by_process[1][-1], CleanedLog)
    # The process is kept for the next job.
    process = worker._process
    assert process is not None
    assert take(partition_dir, worker.run(job, threading.Event())) == by_thread
    assert worker._process is process
    worker.release()
    assert process.returncode == 0


def test_the_worker_reports_its_error(cleaning: Cleaning, worker: ProcessWorker) -> None:
    job = job_for(cleaning)
    with open(cleaning.log.segments[2].path, "r+b") as file:
        file.seek(200)
        file.write(b"????")
    with pytest.raises(CleaningFailed, match=r"KafkaError: .* \(rewrite.py:\d+\)") as caught:
        take(cleaning.partition_dir, worker.run(job, threading.Event()))
    assert not caught.value.transient
    assert not isinstance(caught.value, WorkerDied)
    assert cleaning.partition_dir.files(".cleaned") == []
    Path(cleaning.log.segments[1].path).unlink()
    with pytest.raises(CleaningFailed, match="FileNotFoundError"):
        take(cleaning.partition_dir, worker.run(job, threading.Event()))


def test_the_worker_can_be_interrupted(cleaning: Cleaning, worker: ProcessWorker) -> None:
    aborted = threading.Event()
    job = job_for(cleaning)
    events = worker.run(job, aborted)
    next(events)
    assert cleaning.partition_dir.files(".cleaned")
    process = worker._process
    assert process is not None
    aborted.set()
    worker.interrupt()
    with pytest.raises(CleaningAborted):
        next(events)
    assert process.wait(TIMEOUT) < 0
    assert cleaning.partition_dir.files(".cleaned") == []
    with pytest.raises(CleaningAborted):
        next(worker.run(job, aborted))


def test_an_interrupt_stops_a_throttled_job(cleaning: Cleaning, worker: ProcessWorker) -> None:
    aborted = threading.Event()
    events = worker.run(job_for(cleaning)._replace(bytes_per_second=CRAWLING), aborted)
    caught: list[BaseException] = []

    def work() -> None:
        try:
            next(events)
        except CleaningAborted as error:
            caught.append(error)

    thread = threading.Thread(target=work)
    thread.start()
    while worker._process is None:
        pass
    aborted.set()
    worker.interrupt()
    thread.join(TIMEOUT)
    assert caught


def test_a_dead_worker_process_is_detected(cleaning: Cleaning, worker: ProcessWorker) -> None:
    events = worker.run(job_for(cleaning), threading.Event())
    next(events)
    assert worker._process is not None
    worker._process.kill()
    with pytest.raises(WorkerDied, match="killed by signal 9"):
        next(events)
    assert cleaning.partition_dir.files(".cleaned") == []
    assert take(cleaning.partition_dir, worker.run(job_for(cleaning), threading.Event()))


def test_abandoning_a_job_leaves_no_files(cleaning: Cleaning, worker: ProcessWorker) -> None:
    events = worker.run(job_for(cleaning), threading.Event())
    next(events)
    events.close()
    assert cleaning.partition_dir.files(".cleaned") == []
    assert worker._process is None


def test_the_worker_does_not_outlive_its_broker(cleaning: Cleaning) -> None:
    """However the broker exits, the worker's input is closed."""
    process = subprocess.Popen(
        [sys.executable, "-m", "kavka.storage.compaction.process"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    assert process.stdin is not None
    pickle.dump(job_for(cleaning)._replace(bytes_per_second=CRAWLING), process.stdin)
    process.stdin.close()
    assert process.wait(TIMEOUT) == 0
    assert process.stdout is not None
    assert process.stdout.read() == b""
    process.stdout.close()


def test_failing_to_start_the_worker_does_not_make_the_partition_uncleanable(
    cleaning: Cleaning, worker: ProcessWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "executable", os.fspath(cleaning.partition_dir.path("no-python")))
    with pytest.raises(CleaningFailed, match="cannot start") as caught:
        next(worker.run(job_for(cleaning), threading.Event()))
    assert caught.value.transient
