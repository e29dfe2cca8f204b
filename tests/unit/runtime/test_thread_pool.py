"""A job does not wait behind a blocked one while its pool may still grow."""

from queue import SimpleQueue
from threading import Event

from kavka.runtime import thread_pool


def test_a_thread_that_has_just_taken_a_job_is_not_idle(monkeypatch):
    taken, resumed, second_ran = Event(), Event(), Event()

    class PausingQueue(SimpleQueue):
        def get(self):
            job = super().get()
            if not taken.is_set():
                taken.set()
                resumed.wait()
            return job

    monkeypatch.setattr(thread_pool, "SimpleQueue", PausingQueue)
    pool = thread_pool.ThreadPool("test", 2)
    try:
        pool.submit(lambda: None)
        assert taken.wait(20)
        pool.submit(second_ran.set)
        assert second_ran.wait(20)
    finally:
        resumed.set()
        pool.stop()
