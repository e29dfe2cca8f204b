"""Fixtures shared by the broker's unit tests."""

import pytest

from kavka.broker.fetch.delayed_fetch import DelayedFetch
from kavka.broker.produce.fast_path import ProduceFastPath


@pytest.fixture
def runs(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The number of requests in each run of a produce fast path."""
    sizes: list[int] = []
    run = ProduceFastPath.run

    def counted(self: ProduceFastPath) -> None:
        sizes.append(len(self.taken))
        run(self)

    monkeypatch.setattr(ProduceFastPath, "run", counted)
    return sizes


@pytest.fixture
def repeats(monkeypatch: pytest.MonkeyPatch) -> list[DelayedFetch]:
    """The delayed fetches that were parked again by the fast path, once per repeat."""
    seen: list[DelayedFetch] = []
    repeat = DelayedFetch._repeat

    def counted(self: DelayedFetch, correlation_id: int, size: int) -> None:
        seen.append(self)
        repeat(self, correlation_id, size)

    monkeypatch.setattr(DelayedFetch, "_repeat", counted)
    return seen
