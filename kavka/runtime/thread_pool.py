"""A small thread pool for blocking system calls."""

from collections.abc import Callable, Iterable, Iterator
from queue import SimpleQueue
from threading import Event, Lock, Thread
from time import process_time
from typing import Final, Protocol

from kavka.runtime.clock import real_monotonic
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.storage.workers")


_STOP: Final = None
_TURN_SECONDS: Final = 0.05
_BUSY_SHARE: Final = 0.6  # of one core


class Workers(Protocol):
    """Threads that accept jobs."""

    def submit(self, job: Callable[[], None]) -> None: ...


class ThreadPool:
    """A pool of up to ``limit`` threads, which are started on demand.

    A job is a function without arguments that handles its own expected errors. An unexpected error
    is logged and ends only that job.
    """

    __slots__ = ("_jobs", "_limit", "_lock", "_name", "_threads", "_unfinished")

    def __init__(self, name: str, limit: int) -> None:
        self._name = name
        self._limit = limit
        self._lock = Lock()
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._threads: list[Thread] = []
        self._unfinished = 0  # jobs that are queued or running

    def submit(self, job: Callable[[], None]) -> None:
        """Run ``job`` in a thread. A pool with one thread runs jobs in submission order."""
        with self._lock:
            are_all_busy = self._unfinished >= len(self._threads)
            if are_all_busy and len(self._threads) < self._limit:
                self._start()
            self._unfinished += 1
        self._jobs.put(job)

    def _start(self) -> None:
        thread = Thread(target=self._run, name=f"{self._name}-{len(self._threads)}", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # the system has no thread to spare; the next job tries again
            if not self._threads:
                raise
        else:
            self._threads.append(thread)

    def wait(self, timeout: float | None = None) -> None:
        """Wait for the jobs submitted so far. Requires a single-thread pool. *Blocks.*"""
        assert self._limit == 1
        if not self._threads:  # no job has been submitted
            return
        done = Event()
        self.submit(done.set)
        done.wait(timeout)

    def stop(self) -> None:
        """Finish the submitted jobs and stop the threads. *Blocks.*"""
        for _ in self._threads:
            self._jobs.put(_STOP)
        for thread in self._threads:
            thread.join()
        self._threads.clear()

    def _run(self) -> None:
        while True:
            job = self._jobs.get()
            if job is _STOP:
                return
            try:
                job()
            except Exception:
                log.exception("Background job failed thread=%s", self._name)
            del job  # an idle thread must not keep deleted files open, which holds their space
            with self._lock:
                self._unfinished -= 1


type ThreadPoolFactory = Callable[[str, int], ThreadPool]
"""A function that creates a thread pool from a name and a thread limit.

It is :class:`ThreadPool` in production, and a substitute in simulations.
"""


def take_turns[T](items: Iterable[T], turn: Lock) -> Iterator[T]:
    """Iterate in one of several threads, which run one at a time while the process is CPU-bound.

    Busy threads would pass the GIL back and forth at every system call, which costs more than the
    calls. Threads that wait for a disk do run in parallel.
    """
    is_busy, since, used = True, real_monotonic(), process_time()
    for item in items:
        has_turn = is_busy and turn.acquire(timeout=_TURN_SECONDS)
        try:
            yield item
        finally:
            if has_turn:
                turn.release()
        if (elapsed := real_monotonic() - since) >= _TURN_SECONDS:
            is_busy = process_time() - used > elapsed * _BUSY_SHARE
            since, used = since + elapsed, process_time()
