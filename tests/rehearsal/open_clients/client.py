"""One client in a process of its own, and the application that uses it."""

import contextlib
import itertools
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path

from tests import java
from tests.rehearsal.open_clients import driver

PARTITIONS = 3
_PAUSE = 0.5  # seconds after an error, and between looks for work
_WRITE_PAUSE = 2  # seconds between a producer's rounds


class ClientError(Exception):
    """An error that a library has reported to its application."""


class Client:
    """An application that repeats :meth:`work` with the same client, whatever errors it gets."""

    def __init__(self, library: str, role: str, directory: Path) -> None:
        self.library = library
        self.role = role
        self.name = f"{library}-{role}"
        self.process: subprocess.Popen[str] | None = None
        self.successes = 0  # since the last resume()
        self.errors: list[str] = []  # likewise
        self._log = directory / f"{self.name}.log"
        self._log.touch()
        self._log_size = 0  # at the launch, or after the last round without an error
        self._is_paused = False
        self._busy = threading.Lock()
        self._stopping = threading.Event()
        self._thread = threading.Thread()

    def launch(self, connection: Sequence[str]) -> None:
        program = [sys.executable, "-P", driver.__file__, self.library]
        if self.library == "java":
            program = java.own_command("OpenClients")
        self._log_size = self._log.stat().st_size
        with self._log.open("a") as log:
            self.process = subprocess.Popen(
                [*program, self.role, *connection],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        self._stopping.clear()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def resume(self) -> None:
        self.successes = 0
        self.errors = []
        self._is_paused = False

    @property
    def has_dropped_request(self) -> bool:
        return driver.DROPPED_REQUEST.encode() in self._log.read_bytes()[self._log_size :]

    def pause(self) -> None:
        """Let the current round be the last for now."""
        self._is_paused = True

    @property
    def is_idle(self) -> bool:
        return not self._busy.locked()

    def begin_stop(self) -> None:
        self._stopping.set()

    def stop(self, deadline: float) -> None:
        """Close the client, and kill its process at the ``deadline`` if that hangs."""
        if self.process is None:
            return
        self.begin_stop()
        self._thread.join(max(0, deadline - time.monotonic()))
        self.process.kill()
        self._thread.join()
        with contextlib.suppress(BrokenPipeError):
            self.process.communicate()
        self.process = None

    def call(self, *words: object) -> list[str]:
        """Run one command of the driver, and return its values. Raises ClientError."""
        with contextlib.suppress(BrokenPipeError):
            print(*words, file=self.process.stdin, flush=True)
        status, *values = (self.process.stdout.readline() or "error the process ended").split()
        if status != "ok":
            text = f"{words[0]}: {' '.join(values)}"
            with self._log.open("a") as log:
                print(time.strftime("%X"), "The application got an error in", text, file=log)
            raise ClientError(text)
        return values

    def _run(self) -> None:
        is_open = False
        pause = 0.0
        while not self._stopping.wait(pause):
            pause = _PAUSE
            try:
                with self._busy:
                    if not is_open:
                        self.open()
                        is_open = True
                    if not self._is_paused:
                        pause = self.work()
                        self._log_size = self._log.stat().st_size
            except ClientError as error:
                self.errors.append(str(error))
        with contextlib.suppress(ClientError):
            self.call("close")

    def open(self) -> None:
        self.call("open", self.name)

    def work(self) -> float:
        """Do one round, count it if it succeeds, and return the seconds until the next round."""
        raise NotImplementedError


class Producer(Client):
    """A producer that writes a unique value to every partition in each round."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.acknowledged: list[str] = []
        self._numbers = itertools.count()

    def send(self, partition: int) -> str:
        value = f"{self.name}/{next(self._numbers)}"
        self.call("send", partition, value)
        return value

    def work(self) -> float:
        self.write()
        self.successes += 1
        return _WRITE_PAUSE

    def write(self) -> None:
        for partition in range(PARTITIONS):
            self.acknowledged.append(self.send(partition))


class TransactionalProducer(Producer):
    """A producer whose rounds are transactions. It aborts after an error."""

    def open(self) -> None:
        super().open()
        self.call("init")

    def write(self) -> None:
        try:
            self.call("begin")
            values = [self.send(partition) for partition in range(PARTITIONS)]
            self.call("commit")
        except ClientError:
            with contextlib.suppress(ClientError):  # the first error says more
                self.call("abort")
            raise
        self.acknowledged += values


class Consumer(Client):
    """The only member of a group."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.received: set[str] = set()

    def work(self) -> float:
        values = self.call("poll")
        self.received.update(values)
        self.successes += bool(values)
        return 0


class Admin(Client):
    """An admin client that runs one command at a time, and repeats it after an error."""

    command: tuple[str, ...] = ()

    def work(self) -> float:
        if self.command:
            self.call(*self.command)
            self.command = ()
            self.successes += 1
        return _PAUSE
