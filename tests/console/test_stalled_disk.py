"""A standalone broker reports a stalled disk, although its alarms are stored on that disk."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.console_api import API

BROKER = """
import os, runpy, time
from kavka.replication.store.tree import Tree
from kavka.storage.directories.disk import Disk

def held(real):
    def call(self):
        while os.path.exists("stall"):
            time.sleep(0.05)
        real(self)
    return call

Tree.commit, Disk._write_probe = held(Tree.commit), held(Disk._write_probe)
runpy.run_module("kavka", run_name="__main__")
"""


@contextmanager
def console(folder: Path, *settings: str) -> Iterator[Browser]:
    """Run a broker whose disk hangs while ``folder`` has a file named stall."""
    address, log = f"127.0.0.1:{free_port()}", folder / "log"
    settings += (f"listeners=PLAINTEXT://127.0.0.1:{free_port()}", f"log.dirs={folder}/data")
    options = [f"--set={each}" for each in (*settings, f"management.listener={address}")]
    command = [sys.executable, "-c", BROKER, "serve", *options]
    with (
        log.open("w") as out,
        subprocess.Popen(command, cwd=folder, stdout=out, stderr=out) as broker,
    ):
        try:
            wait_for("the broker", lambda: "is ready" in log.read_text(), 180)
            yield Browser(f"http://{address}")
        finally:
            (folder / "stall").unlink(missing_ok=True)
            broker.terminate()


def test_the_alarm_needs_no_disk(tmp_path: Path) -> None:
    def is_raised() -> bool:
        assert browser.send("POST", f"{API}/alarms:evaluate", {}).status == 204
        return "slow-disk" in [each["rule"] for each in browser.get(f"{API}/alarms").json["open"]]

    def is_stalled() -> bool:
        browser.get(f"{API}/health")  # starts a probe
        log = (tmp_path / "log").read_text()
        return log.rfind("stopped responding") > log.rfind("responded again")

    with console(tmp_path, "log.dir.stall.timeout.ms=1000") as browser:
        rule = browser.get(f"{API}/alarm-rules").json["rules"]["slow-disk"]
        browser.send("PUT", f"{API}/alarm-rules/slow-disk", rule | {"periods": 1})
        wait_for("a fast disk", lambda: not is_raised())
        (tmp_path / "stall").touch()
        wait_for("the stall", is_stalled, 90)
        wait_for("the alarm", is_raised, 90)
        (tmp_path / "stall").unlink()
        wait_for("the end of the alarm", lambda: not is_raised())
