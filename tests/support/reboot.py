"""The signals of a reboot, for a test's own processes, and the evidence of a clean stop."""

import signal
from contextlib import suppress

import psutil

from tests.support.broker_process import wait_for

REBOOT = (signal.SIGTERM, signal.SIGHUP)


def family(pid):
    """Return a process and its descendants, parents first."""
    process = psutil.Process(pid)
    return [process, *process.children(recursive=True)]


def send(processes, *numbers):
    """Send each signal in turn to all ``processes``. psutil never signals a reused pid."""
    for number in numbers:
        for each in processes:
            with suppress(psutil.NoSuchProcess):
                each.send_signal(number)


def has_exited(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


def await_exit(processes):
    wait_for("the processes to exit", lambda: all(map(has_exited, processes)))


def clean_directories(folder):
    """Return the number of log directories below ``folder``, which must all be marked as clean."""
    directories = [each.parent for each in folder.rglob("meta.properties")]
    assert [each for each in directories if not (each / ".kafka_cleanshutdown").exists()] == []
    assert [each for each in directories if (each / ".kavka_running").exists()] == []
    return len(directories)


def as_in_a_terminal():
    """Undo what ``nohup`` or a background job passes on to the tests. Use as ``preexec_fn``."""
    for number in (signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_DFL)
