"""A standalone broker and a managed instance on a simulated clock. Only their ports are set."""

import os
import ssl
import subprocess
import time
from abc import ABC, abstractmethod
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

from kavka.config.properties import parse
from kavka.management.instances.home import Home
from kavka.management.instances.process import find
from kavka.runtime.children import python_command
from tests.instances.samples import PASSWORD
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser, HttpResponse
from tests.year.clock import SimulatedClock

_PID_FILES = ".kavka/instances/orders/*.pid"
_IDLE_CHECKS = 2
_IDLE_CHECK_SECONDS = 0.025  # longer than an event loop takes to notice a skip


def _is_busy(pid: int) -> bool:
    """Return whether a thread of a process runs, or waits for a core or a disk."""
    try:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            state = (thread / "stat").read_text().rpartition(") ")[2][0]
            if state in "RD":
                return True
    except FileNotFoundError, ProcessLookupError:  # a thread has just ended
        return True
    return False


class Deployment(ABC):
    """Real Kavka processes, which keep all their files in :attr:`directory`."""

    client_settings: dict[str, str]
    console: Browser

    def __init__(self, directory: Path, clock: SimulatedClock) -> None:
        directory.mkdir()
        self.directory = directory
        self._environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("KAVKA_")},
            **clock.environment,
            "HOME": str(directory),
            "TZ": "Europe/Prague",  # has daylight saving time
        }
        self._headers: dict[str, str] = {}

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def restart(self) -> None: ...

    @abstractmethod
    def stop(self) -> None: ...

    @abstractmethod
    def renew_token(self) -> None:
        """Replace the API token, if the console needs a token."""

    @abstractmethod
    def _servers(self) -> dict[str, psutil.Process]: ...

    def processes(self) -> dict[str, psutil.Process]:
        """Return the processes that should run all year, by name."""
        found = self._servers()
        for name, server in list(found.items()):
            for child in server.children():
                with suppress(psutil.NoSuchProcess):  # a log cleaner
                    if "kavka.management" in child.cmdline():
                        found[f"{name} console"] = child
        return found

    def await_idle(self) -> None:
        """Wait until no thread of a Kavka process has work to do."""
        pids = [each.pid for name, each in self.processes().items() if name != "zookeeper"]

        def stays_idle() -> bool:
            for _ in range(_IDLE_CHECKS):
                time.sleep(_IDLE_CHECK_SECONDS)
                if any(map(_is_busy, pids)):
                    return False
            return True

        wait_for("idle processes", stays_idle, timeout=120)

    def get(self, path: str) -> HttpResponse:
        response = self.console.get(path, **self._headers)
        assert response.status == 200, (path, response.text)
        return response

    def send(self, method: str, path: str, body: Any) -> None:
        response = self.console.send(method, path, body, **self._headers)
        assert response.status < 300, (path, response.text)

    def _kavka(self, *arguments: str, stdin: str = "") -> None:
        subprocess.run(
            python_command("kavka", *arguments),
            cwd=self.directory,
            env=self._environment,
            input=stdin.encode(),
            check=True,
        )


class Standalone(Deployment):
    """``kavka serve``."""

    def start(self) -> None:
        self.client_settings = {"bootstrap.servers": f"127.0.0.1:{free_port()}"}
        self.console = Browser(f"http://127.0.0.1:{free_port()}")
        self._launch()

    def _launch(self) -> None:
        command = python_command(
            "kavka",
            "serve",
            f"--set=listeners=PLAINTEXT://{self.client_settings['bootstrap.servers']}",
            f"--set=management.listener={self.console.url.netloc}",
        )
        with (self.directory / "broker.log").open("ab") as log:
            self._broker = subprocess.Popen(
                command,
                cwd=self.directory,
                env=self._environment,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        assert b"kavka is ready" in self._broker.stdout.readline()

    def restart(self) -> None:
        self.stop()
        self._launch()

    def stop(self) -> None:
        self._broker.terminate()
        self._broker.communicate(timeout=120)

    def renew_token(self) -> None:
        pass

    def _servers(self) -> dict[str, psutil.Process]:
        return {"broker": psutil.Process(self._broker.pid)}


class Managed(Deployment):
    """An instance with the managed profile: three brokers with SASL_SSL, and ZooKeeper."""

    def start(self) -> None:
        port = free_port(-82, -2, 2, 200, 201, 202, 300)
        options = ("--profile=managed", "--user=alice", f"--port={port}")
        self._kavka("instance", "create", "orders", *options, stdin=PASSWORD)
        folder = Home(self.directory / ".kavka/instances").folder("orders")
        certs = folder.path / "certs"
        settings = parse((certs / f"clients/librdkafka-{port}.conf").read_text())
        self.client_settings = {each.name: each.value for each in settings}
        trust = ssl.create_default_context(cafile=certs / "ca.crt")
        self.console = Browser(folder.read().consoles[0], trust)

    def restart(self) -> None:
        self._kavka("instance", "restart", "orders")

    def stop(self) -> None:
        if supervisor := self._servers().get("supervisor"):
            supervisor.terminate()
            paths = list(self.directory.glob(_PID_FILES))
            wait_for("the instance to stop", lambda: not any(map(find, paths)), timeout=180)

    def renew_token(self) -> None:
        user = Browser(self.console.url.geturl(), self.console.context)
        user.send("POST", "/api/v1/session", {"name": "alice", "password": PASSWORD})
        for old in user.get("/api/v1/tokens").json["tokens"]:
            assert user.request("DELETE", f"/api/v1/tokens/{old['id']}").status < 300
        token = user.send("POST", "/api/v1/tokens", {"label": "monitoring"}).json["token"]
        self._headers = {"authorization": f"Bearer {token}"}

    def _servers(self) -> dict[str, psutil.Process]:
        found = {path.stem: find(path) for path in sorted(self.directory.glob(_PID_FILES))}
        return {name: psutil.Process(each.pid) for name, each in found.items() if each}
