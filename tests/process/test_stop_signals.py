"""A standalone broker's stop at a reboot, or when its terminal closes."""

import fcntl
import os
import pty
import signal
import subprocess
import sys
import termios
from contextlib import closing

import pytest

from tests.process.lifecycle import IN_RECOVERY, launched, serve_command
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.reboot import (
    REBOOT,
    as_in_a_terminal,
    await_exit,
    clean_directories,
    family,
    send,
)

DEFAULTS = """
import signal
signal.signal(signal.SIGHUP, signal.SIG_DFL)
signal.signal(signal.SIGINT, signal.default_int_handler)
"""
IN_SHUTDOWN = f"""{DEFAULTS}
from kavka.storage.manager import LogManager
LogManager.stop = held(LogManager.stop)
"""
AFTER_RECOVERY = """
from kavka.storage.maintenance import truncated
truncated.load_tails = held(truncated.load_tails)
"""


@pytest.mark.parametrize("order", [list, reversed], ids=["broker first", "console first"])
def test_a_reboot_stops_a_broker_and_its_console_cleanly(tmp_path, order):
    console = f"127.0.0.1:{free_port()}"
    settings = {"management.listener": console, "schema.registry.listener": "127.0.0.1:0"}
    with launched(tmp_path, serve_command(settings, DEFAULTS)) as running:
        running.await_output("is ready")
        assert Browser(f"http://{console}").get("/livez").status == 200
        processes = family(running.process.pid)
        assert len(processes) == 2
        send([*order(processes)], *REBOOT)
        assert running.process.wait(60) in (0, -signal.SIGHUP)
        await_exit(processes)
        assert "ERROR" not in running.output()
    assert clean_directories(tmp_path) == 1


@pytest.mark.parametrize(
    ("first", "later", "status"),
    [
        (signal.SIGTERM, signal.SIGHUP, 0),
        (signal.SIGHUP, signal.SIGTERM, 0),
        (signal.SIGHUP, signal.SIGHUP, -signal.SIGHUP),
    ],
)
def test_sighup_is_never_a_second_signal(tmp_path, first, later, status):
    with launched(tmp_path, serve_command(patch=IN_SHUTDOWN)) as running:
        running.await_output("is ready")
        running.process.send_signal(first)
        running.await_output("held")
        running.process.send_signal(later)
        running.release()
        assert running.process.wait(60) == status
    assert clean_directories(tmp_path) == 1


@pytest.mark.parametrize("numbers", [[signal.SIGTERM], [signal.SIGINT], REBOOT])
def test_an_operators_second_signal_ends_a_blocked_stop(tmp_path, numbers):
    with launched(tmp_path, serve_command(patch=IN_SHUTDOWN)) as running:
        running.await_output("is ready")
        send(family(running.process.pid), *numbers)
        running.await_output("held")
        running.process.send_signal(numbers[0])
        assert running.process.wait(60) != 0
    assert not (tmp_path / "data/.kafka_cleanshutdown").exists()


def test_nohup_keeps_a_broker_running(tmp_path):
    with launched(tmp_path, ["nohup", *serve_command()]) as running:
        running.await_output("is ready")
        send(family(running.process.pid), signal.SIGHUP, signal.SIGTERM)
        assert running.process.wait(60) == 0
        assert "SIGHUP" not in running.output()


@pytest.mark.parametrize("patch", [IN_RECOVERY, AFTER_RECOVERY], ids=["recovery", "after it"])
@pytest.mark.parametrize("number", REBOOT)
def test_a_stop_during_the_start_keeps_the_logs_clean(tmp_path, patch, number):
    (tmp_path / "data/t-0").mkdir(parents=True)
    with launched(tmp_path, serve_command()) as running:
        running.await_output("is ready")
        running.process.terminate()
        assert running.process.wait(60) == 0
    with launched(tmp_path, serve_command(patch=DEFAULTS + patch)) as running:
        running.await_output("held")
        running.process.send_signal(number)
        assert running.process.wait(60) == (-number if number == signal.SIGHUP else 0)
        assert "Received a stop signal" in running.output()
    assert clean_directories(tmp_path) == 1


def test_a_stopped_start_does_not_hide_an_absence_or_a_crash(tmp_path):
    def stop_a_start():
        with launched(tmp_path, serve_command(patch=AFTER_RECOVERY)) as running:
            running.await_output("held")
            running.process.terminate()
            assert running.process.wait(60) == 0

    (tmp_path / "data/t-0").mkdir(parents=True)
    with launched(tmp_path, serve_command()) as running:
        running.await_output("is ready")
        running.process.terminate()
        assert running.process.wait(60) == 0
    marker = tmp_path / "data/.kafka_cleanshutdown"
    stopped_at = 1_000_000_000
    for each in (marker, tmp_path / "data/replication-offset-checkpoint"):
        os.utime(each, (stopped_at, stopped_at))
    stop_a_start()
    assert marker.stat().st_mtime == stopped_at

    marker.unlink()
    stop_a_start()
    assert not marker.exists()


def test_a_closed_terminal_stops_a_broker_cleanly(tmp_path):
    def take_terminal():
        as_in_a_terminal()
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)

    window, terminal = pty.openpty()
    process = subprocess.Popen(
        serve_command({"log.level": "DEBUG"}),
        cwd=tmp_path,
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        start_new_session=True,
        preexec_fn=take_terminal,
    )
    os.close(terminal)
    try:
        with closing(os.fdopen(window, "rb")) as screen:
            assert any(b"is ready" in line for line in screen)
        assert process.wait(60) == -signal.SIGHUP
    finally:
        process.kill()
        process.wait()
    assert clean_directories(tmp_path) == 1


def test_the_log_cleaner_leaves_its_stop_to_the_broker():
    command = [sys.executable, "-m", "kavka.storage.compaction.process"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, preexec_fn=as_in_a_terminal) as process:
        [cleaner] = family(process.pid)
        wait_for("its reader", lambda: cleaner.num_threads() > 1)
        send([cleaner], *REBOOT)
    assert process.returncode == 0
