"""Virtual time and the deterministic scheduler of a simulated cluster.

Each process has its own event loop, and all loops share one event queue whose order depends only on
the seed. The callbacks of a crashed process are dropped, and those of a paused process are
deferred.
"""

import asyncio
import contextvars
import heapq
import itertools
import random
import traceback
from asyncio import events
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, ClassVar

START_MS = 1_600_000_000_000
CALLS_AT_ONE_MOMENT = 200_000  # more callbacks than this indicate a livelock
STOP_CHECK_INTERVAL = 0.01  # virtual seconds between checks of the stop condition


class InvariantViolation(AssertionError):
    """An invariant was violated, or an unexpected error occurred."""


class SimulationEnded(BaseException):
    """Unwinds a coroutine that is still suspended when the simulation ends."""


class Handle:
    """A scheduled callback: ``asyncio.TimerHandle`` without the debugging support."""

    __slots__ = ("_when", "args", "callback", "context", "loop")

    def __init__(
        self,
        when: float,
        callback: Callable[..., Any],
        args: tuple[Any, ...],
        context: contextvars.Context,
        loop: "Loop",
    ) -> None:
        self._when = when
        self.callback: Callable[..., Any] | None = callback
        self.args = args
        self.context = context
        self.loop = loop

    def when(self) -> float:
        return self._when

    def cancel(self) -> None:
        self.callback = None
        self.args = ()

    def cancelled(self) -> bool:
        return self.callback is None


class World:
    """The virtual clock, the random number generator and the event queue."""

    unfinished: ClassVar[set["World"]] = set()

    def __init__(self, seed: int) -> None:
        self.unfinished.add(self)
        self.random = random.Random(seed)
        self.now = 0.0
        self.slowness = 0.0  # probability that a thread pool job or ZooKeeper message is delayed
        self.delays_completions = False  # whether time passes between a job's effect and its end
        self.violations: list[str] = []
        self.trace: list[str] = []
        # Futures that complete on the next cluster change, or when a client next sends records.
        self.changes: list[asyncio.Future[None]] = []
        self.sendings: list[asyncio.Future[None]] = []
        self.last_change = 0.0
        self.loops: list[Loop] = []
        """Includes dead processes, whose coroutines would run cleanup code if collected."""
        self.ready: deque[Handle] = deque()  # callbacks due now
        self.timers: list[tuple[float, int, Handle]] = []  # a heap of later callbacks
        self.numbers = itertools.count()  # tie-breaker for timers with the same time

    def note(self, text: str) -> None:
        self.trace.append(f"{self.now:9.4f} {text}")

    def changed(self, what: str = "") -> None:
        """Signal a change of leader, session or ISR, after which faults are most dangerous."""
        if what:
            self.note(what)
        self.last_change = self.now
        wake(self.changes)

    def sending(self) -> None:
        """Signal that a client is sending records."""
        wake(self.sendings)

    def drag(self) -> float:
        """Return a random extra delay in seconds, which is usually zero."""
        if self.slowness and self.random.random() < self.slowness:
            return self.random.choice((0.05, 0.5)) * self.random.random()
        return 0.0

    def completion_delay(self) -> float:
        """Return the seconds between a thread's work and the moment when its loop learns of it."""
        return self.random.choice((0.001, 0.005, 0.02)) * self.random.random() + self.drag()

    def violation(self, text: str) -> None:
        self.note(f"VIOLATION {text}")
        self.violations.append(text)

    def run(self, until: float, stop: Callable[[], bool] = lambda: False) -> bool:
        """Run until time ``until`` or until ``stop()`` is true, and return whether it is.

        ``stop`` is only called periodically, because it costs more than most events.
        """
        ready, timers, pop = self.ready, self.timers, heapq.heappop
        running: Loop | None = None
        calls = 0  # callbacks run at the current time
        next_check = self.now
        try:
            while ready or (timers and timers[0][0] <= until):
                handle = ready.popleft() if ready else pop(timers)[2]
                loop = handle.loop
                callback = handle.callback
                if callback is None or loop.dead:
                    continue
                when = handle._when
                if when > self.now:
                    self.now = when
                    calls = 0
                    while timers and timers[0][0] == when:
                        ready.append(pop(timers)[2])
                calls += 1
                if calls > CALLS_AT_ONE_MOMENT:
                    raise InvariantViolation(f"livelock at {when}: {callback!r}")
                if loop.paused:
                    loop.backlog.append(handle)
                    continue
                if loop is not running:
                    running = loop
                    events._set_running_loop(loop)
                try:
                    handle.context.run(callback, *handle.args)
                except Exception as error:
                    self.violation(f"{loop.name}: {callback!r} failed: {_describe(error)}")
                if self.violations:
                    raise InvariantViolation(self.violations[0])
                if when >= next_check:
                    next_check = when + STOP_CHECK_INTERVAL
                    if stop():
                        return True
        finally:
            events._set_running_loop(None)
        self.now = max(self.now, until)
        return stop()

    def end(self) -> None:
        """End the simulation and close all unfinished coroutines."""
        self.unfinished.discard(self)
        for loop in self.loops:
            loop.kill()
            loop.drop()


def wake(waiting: "list[asyncio.Future[None]]") -> None:
    """Complete all futures in ``waiting`` and clear the list."""
    for future in waiting:
        if not future.done():
            future.set_result(None)
    waiting.clear()


def _describe(error: BaseException) -> str:
    return f"{error!r}\n{''.join(traceback.format_exception(error)[-3:])}"


class LoopClock:
    """A broker ``Clock`` that reads the virtual time."""

    def __init__(self, world: World) -> None:
        self._world = world

    def wall_ms(self) -> int:
        return START_MS + int(self._world.now * 1000)

    def monotonic(self) -> float:
        return self._world.now


class Loop(asyncio.AbstractEventLoop):
    """The event loop of one simulated process."""

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.dead = False
        self.paused = False
        self.backlog: list[Handle] = []  # callbacks deferred while paused
        self.outbox: list[Callable[[], object]] | None = None  # set while a thread's job runs
        world.loops.append(self)
        # strong references, to prevent garbage collection
        self._tasks: list[asyncio.Task[Any]] = []

    # -- lifecycle ------------------------------------------------------------------------

    def kill(self) -> None:
        """Drop all pending and future callbacks of this loop."""
        self.dead = True
        self.backlog.clear()

    def drop(self) -> None:
        """Close all unfinished coroutines, even those that await again during cleanup."""
        for task in self._tasks:
            coro = task.get_coro()
            for _ in range(0 if task.done() else 100):
                try:
                    # close() would abandon an inner coroutine that awaits during its cleanup.
                    coro.throw(SimulationEnded())
                except BaseException:  # cleanup can fail or be cancelled at an arbitrary point
                    break

    def pause(self) -> None:
        self.paused = True

    def resume(self) -> None:
        self.paused = False
        backlog, self.backlog = self.backlog, []
        for handle in backlog:
            handle._when = self.world.now
        self.world.ready.extend(backlog)

    # -- asyncio event loop interface -------------------------------------------------------

    def time(self) -> float:
        return self.world.now

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:
        return self._call(when, callback, args, context)

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:
        return self._call(0.0, callback, args, context)

    def call_soon_threadsafe(self, callback: Any, *args: Any, context: Any = None) -> Any:
        if self.outbox is None:
            return self._call(0.0, callback, args, context)
        context = context or contextvars.copy_context()
        return self.outbox.append(partial(self._call, 0.0, callback, args, context))

    def call_later(self, delay: float, callback: Any, *args: Any, context: Any = None) -> Any:
        return self._call(self.world.now + delay, callback, args, context)

    def _call(self, when: float, callback: Any, args: tuple[Any, ...], context: Any) -> Handle:
        world = self.world
        if context is None:
            context = contextvars.copy_context()
        if when > world.now:
            handle = Handle(when, callback, args, context, self)
            heapq.heappush(world.timers, (when, next(world.numbers), handle))
        else:
            handle = Handle(world.now, callback, args, context, self)
            world.ready.append(handle)
        return handle

    def create_future(self) -> "asyncio.Future[Any]":
        return asyncio.Future(loop=self)

    def create_task(
        self, coro: Coroutine[Any, Any, Any], *, name: str | None = None, context: Any = None
    ) -> "asyncio.Task[Any]":
        task = asyncio.Task(coro, loop=self, name=name, context=context)
        self._tasks.append(task)
        if len(self._tasks) > 1000:
            self._tasks = [each for each in self._tasks if not each.done()]
        return task

    def run_in_executor(  # type: ignore[override]
        self, executor: object, func: Callable[..., Any], *args: Any
    ) -> "asyncio.Future[Any]":
        """Simulate a thread by running ``func`` atomically after a short random delay."""
        future = self.create_future()

        def work() -> None:
            if future.cancelled():
                return
            try:
                set_outcome = partial(future.set_result, func(*args))
            except Exception as error:
                set_outcome = partial(future.set_exception, error)
            if self.world.delays_completions:
                self.call_later(self.world.completion_delay(), complete, set_outcome)
            else:
                set_outcome()

        def complete(set_outcome: Callable[[], None]) -> None:
            if not future.cancelled():
                set_outcome()

        self.call_later(self.world.random.uniform(0.0001, 0.005) + self.world.drag(), work)
        return future

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self.dead:
            return
        error = context.get("exception")
        self.world.violation(f"{self.name}: {context.get('message')}: {error!r}")

    def start(self, coro: Coroutine[Any, Any, Any]) -> "asyncio.Task[Any]":
        """Start a task from outside the loop. An exception in it fails the simulation."""
        task = contextvars.Context().run(self.create_task, coro)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: "asyncio.Task[Any]") -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self.world.violation(f"{self.name} failed: {_describe(error)}")


class SimWorkers:
    """A thread pool (``kavka.runtime.thread_pool``) that runs its jobs in virtual time."""

    def __init__(self, name: str, limit: int) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, Loop)
        self._loop = loop
        self._ordered = limit == 1
        self._jobs: list[Callable[[], None]] = []
        # For each job that has had its effect, the callbacks that have yet to reach the loop.
        self._outboxes: dict[object, list[Callable[[], object]]] = {}

    def submit(self, job: Callable[[], None]) -> None:
        self._jobs.append(job)
        delay = self._loop.world.random.uniform(0.0002, 0.004)
        if self._loop.world.random.random() < 0.02:
            delay += 0.1  # a slow disk
        self._loop.call_later(delay + self._loop.world.drag(), self._run, job)

    def _run(self, job: Callable[[], None]) -> None:
        if job not in self._jobs:
            return
        if self._ordered:
            while self._jobs:
                first = self._jobs.pop(0)
                self._work(first)
                if first is job:
                    return
        else:
            self._jobs.remove(job)
            self._work(job)

    def _work(self, job: Callable[[], None]) -> None:
        loop = self._loop
        if not loop.world.delays_completions:
            job()
            return
        key = object()
        loop.outbox = self._outboxes[key] = []
        try:
            job()
        finally:
            loop.outbox = None
        loop.call_later(loop.world.completion_delay(), self._complete, key)

    def _complete(self, key: object) -> None:
        """Pass a job's callbacks to the loop. A single thread ends its earlier jobs first."""
        while key in self._outboxes:
            for post in self._outboxes.pop(next(iter(self._outboxes)) if self._ordered else key):
                post()

    def wait(self, timeout: float | None = None) -> None:
        for key in [*self._outboxes]:
            self._complete(key)
        while self._jobs:
            self._jobs.pop(0)()

    stop = wait
