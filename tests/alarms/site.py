"""An installation with the default rules, one channel and a heartbeat."""

import os
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from pathlib import Path

from kavka.management.instances.home import Folder, Home
from kavka.management.instances.instance import Instance
from kavka.management.instances.process import find
from tests.instances.conftest import free_ports
from tests.support.broker_process import BrokerProcess, free_port, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.console_api import log_in
from tests.support.receivers import Hook, running_hook

ROOT = Path(__file__).parents[2]
NAME = "shop"
# These depend on what else the machine is doing.
HOST_RULES = {
    "cpu-core-load", "memory-usage", "disk-usage", "volume-usage", "slow-disk", "broker-saturated",
}  # fmt: skip
_STARTING = threading.Lock()  # simultaneous starts would time out on a small machine


class Site:
    """A broker or an instance, and the receivers of its notifications."""

    browser: Browser
    bootstrap: str
    folder: Folder

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.stack = stack
        self.hook = stack.enter_context(running_hook())
        self.heartbeat = stack.enter_context(running_hook())
        self.environment = {**os.environ, "KAVKA_INSTANCES": str(directory / "instances")}

    def serve(self, settings: dict[str, str] | None = None) -> BrokerProcess:
        """Start a standalone broker."""
        console = {"management.listener": f"127.0.0.1:{free_port()}"}
        broker = BrokerProcess(self.directory / "data", console | (settings or {}))
        broker.fork_console = False
        self.stack.callback(lambda: broker.process and broker.kill())
        with _STARTING:
            broker.start()
            self._connect(broker.bootstrap, Browser(broker.console))
        return broker

    def create(self, brokers: int) -> None:
        """Create an instance with the topic ``orders``."""
        with _STARTING:
            instance = self._create(f"--brokers={brokers}")
            self._connect(instance.addresses, Browser(instance.consoles[0]))
            for console in instance.consoles:
                assert Browser(console).get("/api/v1/alarms").status == 200
            self.command("topics", "create", "orders", "--partitions=3")

    def create_secured(self, user: str, password: str) -> None:
        """Create an instance with one broker that requires a login."""
        with _STARTING:
            instance = self._create("--brokers=1", f"--user={user}", stdin=f"{password}\n")
            trust = ssl.create_default_context(cafile=self.folder.path / "certs/ca.crt")
            browser = Browser(instance.consoles[0], trust)
            assert log_in(browser, user, password) < 300
            self._connect(instance.addresses, browser)

    def _create(self, *options: str, stdin: str = "") -> Instance:
        self.stack.callback(self.signal, "*", signal.SIGKILL)
        self.stack.callback(self.signal, "supervisor", signal.SIGKILL)
        self.instance("create", f"--port={free_ports(4)}", *options, stdin=stdin)
        self.folder = Home(Path(self.environment["KAVKA_INSTANCES"])).folder(NAME)
        return self.folder.read()

    def _connect(self, bootstrap: str, browser: Browser) -> None:
        """Set up the channel and the heartbeat."""
        self.bootstrap = bootstrap
        self.browser = browser
        self.add_channel("on-call", self.hook)
        self.api("PUT", "heartbeat", {"url": self.heartbeat.url})

    def install_copy(self) -> Path:
        """Let commands and instances run a copy of the package, and return its directory."""
        package = self.directory / "lib" / "kavka"
        shutil.copytree(ROOT / "kavka", package)
        for name in ("broker", "config", "protocol", "replication", "storage"):
            shutil.copytree(ROOT / name, package / name)
        self.environment["PYTHONPATH"] = str(package.parent)
        return package

    def run(self, *line: str, stdin: str = "", status: int = 0) -> str:
        done = subprocess.run(
            [sys.executable, "-P", "-m", "kavka", *line],
            env=self.environment, cwd=self.directory, input=stdin, text=True, capture_output=True,
        )  # fmt: skip
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    def command(self, *line: str, **options) -> str:
        return self.run(*line, "--bootstrap-server", self.bootstrap, **options)

    def instance(self, verb: str, *options: str, stdin: str = "") -> None:
        self.run("instance", verb, NAME, *options, stdin=stdin)

    def signal(self, name: str, number: signal.Signals) -> None:
        """Signal the instance's processes that match the pattern ``name``."""
        for path in Path(self.environment["KAVKA_INSTANCES"], NAME).glob(f"{name}.pid"):
            if process := find(path):
                process.signal(number)

    def api(self, method: str, path: str, body: object = None):
        if body is None:
            response = self.browser.request(method, f"/api/v1/{path}")
        else:
            response = self.browser.send(method, f"/api/v1/{path}", body)
        assert response.status < 300, response.text
        return response.json if response.text else None

    def add_channel(self, name: str, hook: Hook, **fields: object) -> None:
        target = {"kind": "webhook", "url": hook.url}
        self.api("PUT", f"channels/{name}", {"name": name, "target": target, **fields})

    def messages(self, rule: str) -> list[dict]:
        return [each for each in self.hook.accepted if each["rule"] == rule]

    def expect(self, rule: str, *words: str, since: float | None = None) -> dict:
        """Wait for an alarm, which one of the next three evaluations must raise."""
        minute = (since or time.time()) // 60
        message = wait_for(rule, lambda: self.messages(rule), 100)[0]
        assert message["raised_ms"] // 60_000 - minute <= 3, message
        assert message["cluster_name"] in self.browser.get("/alarms").text
        assert all(each in message["text"] for each in (*words, message["cluster_name"])), message
        return message

    def expect_end(self, rule: str) -> dict:
        """Wait for an alarm's resolution, and check that each event was sent once."""
        wait_for(f"the end of {rule}", lambda: self.messages(rule)[1:], 240)
        self.await_evaluations(2)
        assert [each["event"] for each in self.messages(rule)] == ["raised", "cleared"]
        return self.messages(rule)[1]

    def await_evaluations(self, count: int) -> None:
        wanted = len(self.heartbeat.requests) + count
        wait_for("the heartbeat", lambda: len(self.heartbeat.requests) >= wanted, 60 * count)

    def expect_no_heartbeat(self) -> None:
        """Let two evaluations' times pass, and check that no heartbeat arrives."""
        before = len(self.heartbeat.requests)
        time.sleep(130)
        assert len(self.heartbeat.requests) == before


def until_second(second: int) -> None:
    """Sleep until a second of the minute. Rules are evaluated at second 0."""
    time.sleep((second - time.time()) % 60)


def doctor(broker, status: int) -> str:
    done = kavka(broker, "doctor")
    assert done.returncode == status, done.stdout
    return done.stdout
