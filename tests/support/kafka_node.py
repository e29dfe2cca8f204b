"""A real Apache Kafka for tests: a single KRaft node, run from the jars that Maven fetches."""

import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path

from confluent_kafka.admin import AdminClient

from tests import java
from tests.support.broker_process import free_port, wait_for

RELEASE = "4.3"
_CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"  # any 16 bytes


class KafkaNode:
    """A combined broker and controller whose data directory survives restarts."""

    def __init__(
        self, directory: Path, settings: Mapping[str, str], release: str = RELEASE
    ) -> None:
        """Format a data directory under ``directory``. ``settings`` override the base settings."""
        directory.mkdir(parents=True, exist_ok=True)
        self._release = release
        self.data_dir = directory / "data"
        self.port = free_port()
        controller = free_port()
        self._log_path = directory / "kafka.log"
        self._config = directory / "server.properties"
        all_settings = {
            "process.roles": "broker,controller",
            "node.id": "1",
            "controller.quorum.voters": f"1@127.0.0.1:{controller}",
            "listeners": f"PLAINTEXT://127.0.0.1:{self.port},CONTROLLER://127.0.0.1:{controller}",
            "advertised.listeners": f"PLAINTEXT://127.0.0.1:{self.port}",
            "controller.listener.names": "CONTROLLER",
            "log.dirs": str(self.data_dir),
            "offsets.topic.replication.factor": "1",
            "transaction.state.log.replication.factor": "1",
            "transaction.state.log.min.isr": "1",
            "group.initial.rebalance.delay.ms": "0",
            **settings,
        }
        self._config.write_text("".join(f"{key}={value}\n" for key, value in all_settings.items()))
        java.run_tool(
            release, "kafka.tools.StorageTool", "format",
            "-t", _CLUSTER_ID, "-c", str(self._config),
            alone=release == "4.4",  # where the tool exits the JVM
        )  # fmt: skip
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def bootstrap(self) -> str:
        return f"127.0.0.1:{self.port}"

    def start(self) -> "KafkaNode":
        """Start the node and wait until it responds to Metadata requests."""
        with self._log_path.open("ab") as log:
            self._process = subprocess.Popen(
                java.command(self._release, "kafka.Kafka", str(self._config)),
                stdout=log,
                stderr=subprocess.STDOUT,
            )
        admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})
        wait_for("Kafka to respond", lambda: self._is_responding(admin), timeout=60)
        return self

    def _is_responding(self, admin: AdminClient) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, self._log_path.read_text()[-4000:]
        try:
            return bool(admin.list_topics(timeout=1).brokers)
        except Exception:  # not up yet
            return False

    def stop(self) -> None:
        """Shut the node down cleanly if it is running."""
        process, self._process = self._process, None
        if process is not None:
            process.send_signal(signal.SIGTERM)
            try:
                process.wait(timeout=60)
            finally:
                process.kill()
