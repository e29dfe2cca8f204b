"""An executor that still works in an ``atexit`` handler."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

from kavka.runtime.thread_pool import ThreadPool


class DaemonExecutor(ThreadPoolExecutor):
    """An executor with the threads of a :class:`ThreadPool`.

    Python shuts its own executors down before it calls ``atexit`` handlers, in which a program may
    stop a broker. The base class is there only because asyncio requires it of a default executor.
    """

    def __init__(self, name: str, limit: int) -> None:
        super().__init__(limit)
        self._pool = ThreadPool(name, limit)

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        self._pool.submit(partial(complete, future, partial(fn, *args, **kwargs)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """With ``wait``, finish the submitted calls and stop the threads. *Blocks.*"""
        if wait:
            self._pool.stop()


def complete[T](future: Future[T], function: Callable[[], T]) -> None:
    """Call ``function`` and store its outcome in ``future``, unless that has been cancelled."""
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:  # raised again in the caller
            future.set_exception(error)
