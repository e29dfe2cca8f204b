"""Computations that a large group runs in slices, and a small group at once."""

from collections.abc import Generator

type Steps[T] = Generator[int, None, T]
"""A computation that yields the cost of each step, as a ``WorkQueue`` counts it."""


def at_once[T](steps: Steps[T]) -> T:
    """Run all steps, and return the result."""
    try:
        while True:
            next(steps)
    except StopIteration as finished:
        result: T = finished.value
        return result
