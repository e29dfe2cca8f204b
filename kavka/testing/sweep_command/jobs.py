"""Runs of a command that take place side by side."""

from collections.abc import Callable, Generator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed


def side_by_side[T](
    jobs: int, names: Sequence[str], work: Callable[[str], T], abort: Callable[[], None]
) -> Generator[tuple[str, T]]:
    """Do the work for each name in ``jobs`` threads, and yield the results as they come.

    If that is cut short, as by Ctrl-C, ``abort`` must end the work that has begun.
    """
    with ThreadPoolExecutor(jobs, "kavka-sweep") as pool:
        futures = {}
        try:
            for name in names:
                futures[pool.submit(work, name)] = name
            for future in as_completed(futures):
                yield futures[future], future.result()
        except BaseException:
            pool.shutdown(wait=False, cancel_futures=True)
            abort()
            raise
