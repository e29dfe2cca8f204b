"""Fixtures shared by the broker's unit tests."""

import pytest

from kavka.broker.fetch.empty_poll import EmptyPoll
from kavka.broker.fetch.repeats import RepeatedFetch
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
def repeats(monkeypatch: pytest.MonkeyPatch) -> list[type]:
    """The class that recognized each Fetch that was not decoded."""
    monkeypatch.setattr("kavka.broker.fetch.changes.FULL_READ_SECONDS", float("inf"))
    seen: list[type] = []
    for kind in (RepeatedFetch, EmptyPoll):

        def counted(self, *arguments, accept=kind.accept) -> bool:
            if accepted := accept(self, *arguments):
                seen.append(type(self))
            return accepted

        monkeypatch.setattr(kind, "accept", counted)
    return seen
