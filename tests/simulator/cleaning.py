"""The log cleaner's thread in virtual time.

The simulator runs other thread pool jobs atomically. A compaction pass waits for its event loop
midway, so it needs a stack of its own. A greenlet runs only while the simulation is suspended,
which keeps the order of events deterministic, and switches much faster than a thread.
"""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from unittest import mock

from greenlet import getcurrent, greenlet

from kavka.storage.compaction import cleaner
from kavka.storage.compaction.job import CleanerControl
from tests.simulator.world import Loop


class _SimulationEnded(BaseException):
    """Raised in a suspended job when the simulation ends."""


class _Job(greenlet):
    """A job that runs in steps, each scheduled by the event loop."""

    def __init__(self, loop: Loop, job: Callable[[], None]) -> None:
        super().__init__(job)
        self._loop = loop
        self._over = False
        self.resume_later()

    def resume_later(self) -> None:
        world = self._loop.world
        self._loop.call_later(world.random.uniform(0.0002, 0.02) + world.drag(), self.switch)

    def wait(self) -> None:
        """Suspend this job and let the simulation continue."""
        if not self._over:
            self.parent.switch()
        if self._over:
            raise _SimulationEnded

    def end(self) -> None:
        self._over = True
        is_suspended = bool(self)
        if is_suspended:
            self.switch()


class _YieldingFuture(Future):
    """A future that hands control back to the simulation while a job waits for it."""

    def result(self, timeout=None):
        job = getcurrent()
        if isinstance(job, _Job):
            self.add_done_callback(lambda _: job.resume_later())
            job.wait()
        return super().result(0)


@contextmanager
def cleaning_in_steps() -> Iterator[None]:
    """Run log cleaners in steps, so that other events can interleave with compaction."""
    jobs: list[_Job] = []
    account = CleanerControl.account

    def account_and_wait(control: CleanerControl, size: int) -> None:
        job = getcurrent()
        job.resume_later()
        job.wait()
        account(control, size)

    async def run(worker, work):
        done = Future()
        jobs.append(_Job(asyncio.get_running_loop(), lambda: cleaner._do(work, done)))
        return await asyncio.wrap_future(done)

    with (
        mock.patch.object(cleaner, "Future", _YieldingFuture),
        mock.patch.object(cleaner._WorkerThread, "run", run),
        mock.patch.object(CleanerControl, "account", account_and_wait),
    ):
        try:
            yield
        finally:
            for job in jobs:
                job.end()
