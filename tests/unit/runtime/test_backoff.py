"""The shared exponential backoff."""

from kavka.runtime.backoff import backoff


def test_delay_doubles_up_to_the_maximum():
    assert [backoff(failures, 0.5, 3) for failures in range(-1, 6)] == [0, 0, 0.5, 1, 2, 3, 3]


def test_many_failures_do_not_overflow():
    assert backoff(10**9, 0.5, 30) == 30
