import sys
import threading
from itertools import count
from types import SimpleNamespace

import pytest

from kavka.runtime import pacer
from kavka.runtime.pacer import Pacer


@pytest.fixture
def rests(monkeypatch):
    """The threads that have rested, under a clock on which every slice is over at once."""
    threads = []
    clock = SimpleNamespace(
        perf_counter=count(1).__next__, sleep=lambda _: threads.append(threading.get_ident())
    )
    monkeypatch.setattr(pacer, "time", clock)
    return threads


def step():
    return "result"


def test_the_work_rests_between_its_calls_and_not_afterwards(rests):
    assert Pacer().run(lambda: [step(), step()]) == ["result", "result"]
    assert len(rests) >= 3  # a finalizer may add calls
    rests.clear()
    step()
    assert not rests


def test_other_threads_do_not_rest_or_affect_the_next_run(rests):
    def work():
        other = threading.Thread(target=step)
        other.start()
        other.join()

    Pacer().run(work)
    assert set(rests) == {threading.get_ident()}
    rests.clear()
    Pacer().run(step)
    assert rests


def test_hurried_work_does_not_rest(rests):
    def work():
        paced.hurry()
        rests.clear()
        step()

    paced = Pacer()
    paced.run(work)
    assert not rests


def test_a_failure_ends_the_monitoring():
    with pytest.raises(ZeroDivisionError):
        Pacer().run(lambda: 1 / 0)
    assert sys.monitoring.get_tool(pacer._TOOL_ID) is None
