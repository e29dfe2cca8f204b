"""The brokers to benchmark, each in its own process."""

import contextlib
import os
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, Protocol

from bench.measure import until
from tests import java
from tests.support.broker_process import free_port
from tests.support.kafka_node import KafkaNode

DELETE_DELAY: Final = {"log.segment.delete.delay.ms": "200"}  # see erase()
READY: Final = re.compile(r"PLAINTEXT://(\S+?:\d+)")
START_SECONDS: Final = 300
KAFKA_RELEASE: Final = "4.4"
# The heap and performance options of Kafka's bin/kafka-server-start.sh and kafka-run-class.sh.
KAFKA_JVM: Final = (
    "-Xmx1G", "-Xms1G", "-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35", "-XX:+ExplicitGCInvokesConcurrent",
    "-XX:MaxInlineLevel=15", "-Djava.awt.headless=true",
)  # fmt: skip

DATA_DIRS: Final[deque[Path]] = deque()  # from --data-dirs


def _new_directory(prefix: str) -> Path:
    """Create a broker's directory, in each of the data directories in turn."""
    DATA_DIRS.rotate(-1)
    return Path(tempfile.mkdtemp(prefix=prefix, dir=DATA_DIRS[-1] if DATA_DIRS else None))


class Broker(Protocol):
    """A broker that can be started and measured."""

    name: str
    bootstrap: str
    pid: int
    directory: Path
    settings: dict[str, str]  # may be changed before the start

    def prepare(self) -> None:
        """Do any one-time setup before the first start."""

    def start(self, timeout: float = START_SECONDS) -> None:
        """Start the broker and return as soon as it is ready. Raises TimeoutError."""

    def stop(self) -> None:
        """Shut the broker down cleanly, keeping its data until :meth:`remove`."""

    def kill(self) -> None:
        """End the broker with SIGKILL, keeping its data."""

    def remove(self) -> None:
        """Stop the broker and delete its data."""


class BrokerFactory(Protocol):
    """Creates a broker with ``settings`` overriding its defaults."""

    name: str

    def __call__(self, settings: Mapping[str, str] | None = None) -> Broker: ...


class Kavka:
    """Kavka with its default settings, on a free port and an empty directory."""

    name = "kavka"
    python = sys.executable
    program = ("-m", "kavka")

    def __init__(self, settings: Mapping[str, str] | None = None) -> None:
        self.pid = 0
        self.directory = _new_directory("kavka-bench-")
        self.bootstrap = f"127.0.0.1:{free_port()}"
        self.settings = {
            "listeners": f"PLAINTEXT://{self.bootstrap}",
            "log.dirs": str(self.directory / "data"),
            "group.initial.rebalance.delay.ms": "0",
            "max.connections.per.ip": "100000",
            **DELETE_DELAY,
            **(settings or {}),
        }
        self._process: subprocess.Popen[str] | None = None

    def prepare(self) -> None:
        pass

    def start(self, timeout: float = START_SECONDS) -> None:
        command = [self.python, *self.program, "serve"]
        for key, value in self.settings.items():
            command += ["--set", f"{key}={value}"]
        with (self.directory / "log").open("a") as log:
            self._process = subprocess.Popen(
                command, stdout=subprocess.PIPE, stderr=log, text=True, cwd="/", env=environment()
            )
        self.pid = self._process.pid
        assert self._process.stdout is not None
        if not select.select([self._process.stdout], [], [], timeout)[0]:
            raise TimeoutError
        line = self._process.stdout.readline()
        assert READY.search(line), (self.directory / "log").read_text()[-4000:]

    def stop(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            process.send_signal(signal.SIGTERM)
            process.wait(120)
            assert process.stdout is not None
            process.stdout.close()

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
        self.stop()

    def remove(self) -> None:
        self.kill()  # a clean shutdown would flush data that is about to be deleted
        shutil.rmtree(self.directory, ignore_errors=True)


class Control(Kavka):
    """A second instance of this Kavka, whose ratio to the first shows the noise of a run."""

    name = "control"


class Interpreted(Kavka):
    """This Kavka as it runs without the extra ``fast``."""

    name = "interpreted"
    program = ("-c", "import sys, kavka.__main__ as m; sys.modules['numba'] = None; m.main()")


def installed_for(interpreter: Path) -> BrokerFactory:
    """Return a factory for the Kavka of another interpreter, to measure a change."""

    class Before(Kavka):
        name = "before"
        python = str(interpreter.absolute())

    return Before


def environment() -> dict[str, str]:
    """Return an environment that allows bytecode caching, as in a normal installation."""
    return {key: value for key, value in os.environ.items() if key != "PYTHONDONTWRITEBYTECODE"}


def java_command(*arguments: str, with_streams: bool = False) -> list[str]:
    """Return the command line of a JVM with Kafka's classes and Kafka's JVM options."""
    streams = java.class_path(f"streams-{KAFKA_RELEASE}") if with_streams else ""
    return java.command(KAFKA_RELEASE, *arguments, ahead=streams, flags=KAFKA_JVM)


class Kafka(KafkaNode):
    """One Apache Kafka KRaft node from Maven, with its default JVM flags."""

    name = "kafka"
    jvm_flags = KAFKA_JVM

    def __init__(self, settings: Mapping[str, str] | None = None) -> None:
        all_settings = {
            "log.initial.task.delay.ms": "1000",  # otherwise no topic is erased in the first 30 s
            **DELETE_DELAY,
            **(settings or {}),
        }
        super().__init__(_new_directory("kafka-bench-"), all_settings, KAFKA_RELEASE)

    @staticmethod
    def available() -> bool:
        """Return whether a JVM and Kafka's jars are available."""
        try:
            return shutil.which("java") is not None and bool(java.class_path(KAFKA_RELEASE))
        except BaseException as error:  # pytest's skip exception does not derive from Exception
            if isinstance(error, KeyboardInterrupt):
                raise
            return False

    def start(self, timeout: float = START_SECONDS) -> None:
        self.launch()
        until(self.is_responding, timeout, interval=0.02)  # a starting JVM needs the CPU

    def remove(self) -> None:
        self.kill()  # the last nodes of a cluster could not shut down without a quorum
        shutil.rmtree(self.directory, ignore_errors=True)


def jvms_of(brokers: Iterable[Broker]) -> list[int]:
    """Return the process ids of the brokers that run on a JVM."""
    return [broker.pid for broker in brokers if isinstance(broker, Kafka)]


@contextlib.contextmanager
def running(make: BrokerFactory, settings: Mapping[str, str] | None = None) -> Iterator[Broker]:
    """Run a broker for the duration of the block, then delete its data."""
    broker = make(settings or {})
    try:
        broker.start()
        yield broker
    finally:
        broker.remove()


def erase(topics: Sequence[str], brokers: Sequence[Broker]) -> None:
    """Delete topics on all brokers, and wait until their files are gone.

    The next topics can then reuse the freed page cache. In a virtual machine, the first write to a
    page costs several times as much as later ones, which would penalize the broker that writes
    most. Brokers without a data directory keep their topics.
    """
    from bench.wire import Client

    brokers = [broker for broker in brokers if broker.directory != Path()]
    for broker in brokers:
        with Client(broker.bootstrap) as client:
            for topic in topics:
                client.delete_topic(topic)
    await_removal(topics, [broker.directory / "data" for broker in brokers])


def await_removal(topics: Collection[str], directories: Iterable[Path]) -> None:
    """Wait until no log directory contains any partition of the deleted topics."""

    def is_left(path: Path) -> bool:
        return path.name.partition(".")[0].rpartition("-")[0] in topics  # "t-0.<id>-delete" too

    until(lambda: not any(is_left(path) for each in directories for path in each.iterdir()))
