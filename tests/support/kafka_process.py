"""A broker of an old, ZooKeeper-based Kafka release, as a reference for Kavka."""

import os
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from kazoo.client import KazooClient

from kavka.management.instances.zookeeper import java_command
from tests.java import command, run_tool
from tests.support.broker_process import wait_for

SETTINGS: Mapping[str, str] = {
    "broker.id": "1",
    "offsets.topic.replication.factor": "1",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "transaction.state.log.num.partitions": "3",
    "group.initial.rebalance.delay.ms": "0",
}


def installed_zookeeper() -> str:
    """Return the class path of the installed ZooKeeper client.

    The client bundled with old Kafka releases cannot parse the address format of newer Java
    versions (ZOOKEEPER-3779).
    """
    server = java_command(os.environ)
    return server[server.index("-cp") + 1]


def zookeeper_tool(release: str, main_class: str, *arguments: str) -> str:
    """Run an old Kafka tool that writes to ZooKeeper directly, and return its output."""
    return run_tool(release, main_class, *arguments, ahead=installed_zookeeper()).stdout


class KafkaProcess:
    """A running Kafka broker."""

    def __init__(
        self, settings: Mapping[str, str], log_path: Path, process: subprocess.Popen[bytes]
    ) -> None:
        self.settings = dict(settings)
        self._log_path = log_path
        self._process = process

    def log(self) -> str:
        return self._log_path.read_text()

    def wait_for(self, what: str, condition: Callable[[], object]) -> None:
        """Wait for a condition, failing with Kafka's log if the process exits first."""

        def is_met() -> object:
            assert self._process.poll() is None, f"Kafka has ended:\n{self.log()}"
            return condition()

        wait_for(what, is_met, timeout=90)

    def stop(self) -> None:
        """Shut Kafka down gracefully. By default it is killed, which is faster."""
        self._process.send_signal(signal.SIGTERM)
        self._process.wait(timeout=60)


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
    """Start a Kafka broker without waiting for it to become ready."""
    whole = {**SETTINGS, "log.dirs": str(directory / "data"), **settings}
    _await_free_id(whole)
    directory.mkdir(parents=True, exist_ok=True)
    file = directory / "server.properties"
    file.write_text("".join(f"{name}={value}\n" for name, value in whole.items()))
    with_log = installed_zookeeper().replace("slf4j-nop", "slf4j-simple")
    java, *rest = command(release, "kafka.Kafka", str(file), ahead=with_log)
    start = [java, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", *rest]
    log_path = directory / "kafka.log"
    with log_path.open("w") as log:
        process = subprocess.Popen(start, stdout=log, stderr=log)
    try:
        yield KafkaProcess(whole, log_path, process)
    finally:
        process.send_signal(signal.SIGKILL)
        process.wait()
