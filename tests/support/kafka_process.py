"""The launcher of Apache Kafka, with ZooKeeper or KRaft, from the jars that Maven fetches."""

import os
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from kazoo.client import KazooClient

from kavka.management.instances.zookeeper import java_command
from tests.java import class_path, command, run_tool
from tests.support.broker_process import wait_for
from tests.support.zookeeper import require_zookeeper

SINGLE_BROKER: Mapping[str, str] = {
    "offsets.topic.replication.factor": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "group.initial.rebalance.delay.ms": "0",
}
_WITH_ZOOKEEPER: Mapping[str, str] = {
    "broker.id": "1",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
}
_CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"  # any 16 bytes


def installed_zookeeper() -> str:
    """Return the class path of the installed ZooKeeper client.

    The client bundled with old Kafka releases cannot parse the address format of newer Java
    versions (ZOOKEEPER-3779).
    """
    require_zookeeper()
    server = java_command(os.environ)
    return server[server.index("-cp") + 1]


def zookeeper_tool(release: str, main_class: str, *arguments: str) -> str:
    """Run an old Kafka tool that writes to ZooKeeper directly, and return its output."""
    return run_tool(release, main_class, *arguments, ahead=installed_zookeeper()).stdout


def _uses_kraft(release: str) -> bool:
    return int(release.partition(".")[0]) >= 4


def format_storage(release: str, config: Path, *, alone: bool = False) -> None:
    """Format the log directories of a KRaft node, in a JVM of its own if ``alone``."""
    arguments = ("format", "-t", _CLUSTER_ID, "-c", str(config))
    exits_jvm = release == "4.4"
    run_tool(release, "kafka.tools.StorageTool", *arguments, alone=alone or exits_jvm)


def server_command(release: str, config: Path, jvm_flags: Sequence[str] = ()) -> list[str]:
    """Return the command line of a broker that logs its warnings to standard error."""
    ahead = ""
    if not _uses_kraft(release):
        # Debian's ZooKeeper brings a snappy-java whose native library only Debian's Java finds.
        snappy = [jar for jar in class_path(release).split(":") if "snappy-java" in jar]
        ahead = ":".join([*snappy, installed_zookeeper().replace("slf4j-nop", "slf4j-simple")])
    java, *rest = command(release, "kafka.Kafka", str(config), ahead=ahead, flags=jvm_flags)
    return [java, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", *rest]


class KafkaProcess:
    """A Kafka broker whose data directory survives restarts."""

    jvm_flags: Sequence[str] = ()

    def __init__(self, release: str, directory: Path, settings: Mapping[str, str]) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.data_dir = directory / "data"
        self.settings = {**SINGLE_BROKER, "log.dirs": str(self.data_dir), **settings}
        self.pid = 0
        self._release = release
        self._config = directory / "server.properties"
        self._log_path = directory / "kafka.log"
        self._is_prepared = False
        self._process: subprocess.Popen[bytes] | None = None

    def prepare(self) -> None:
        """Write the settings and format the storage, unless that has been done."""
        if self._is_prepared:
            return
        self._config.write_text("".join(f"{key}={value}\n" for key, value in self.settings.items()))
        self._log_path.write_text("")
        if _uses_kraft(self._release):
            format_storage(self._release, self._config)
        self._is_prepared = True

    def launch(self) -> None:
        """Start the broker without waiting for it to become ready."""
        self.prepare()
        line = server_command(self._release, self._config, self.jvm_flags)
        with self._log_path.open("ab") as log:
            self._process = subprocess.Popen(line, stdout=log, stderr=log)
        self.pid = self._process.pid

    def log(self) -> str:
        return self._log_path.read_text()

    def wait_for(self, what: str, condition: Callable[[], object], timeout: float = 90) -> None:
        """Wait for a condition, failing with Kafka's log if the process exits first."""

        def is_met() -> object:
            assert self._process is not None, "Kafka is not running"
            assert self._process.poll() is None, f"Kafka has ended:\n{self.log()}"
            return condition()

        wait_for(what, is_met, timeout=timeout)

    def stop(self) -> None:
        """Shut the broker down cleanly if it is running."""
        if self._process is not None:
            self._process.terminate()
            try:
                self._process.wait(timeout=120)
            finally:
                self.kill()

    def kill(self) -> None:
        """End the broker with SIGKILL if it is running."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None


def _await_free_id(settings: Mapping[str, str]) -> None:
    """Wait for a killed broker's session to expire. Kafka exits if its id is still taken."""
    address, _, path = settings["zookeeper.connect"].partition("/")
    node = f"/{path}/brokers/ids/{settings['broker.id']}"
    store = KazooClient(address)
    store.start()
    try:
        wait_for("a free id", lambda: not store.exists(node))
    finally:
        store.stop()
        store.close()


@contextmanager
def running_kafka(
    release: str, directory: Path, settings: Mapping[str, str]
) -> Iterator[KafkaProcess]:
    """Start a ZooKeeper-based broker without waiting for it, and kill it after the block."""
    kafka = KafkaProcess(release, directory, {**_WITH_ZOOKEEPER, **settings})
    _await_free_id(kafka.settings)
    kafka.launch()
    try:
        yield kafka
    finally:
        kafka.kill()
