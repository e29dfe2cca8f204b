"""A single KRaft node of Apache Kafka, on free ports."""

import contextlib
from collections.abc import Mapping
from pathlib import Path
from typing import Self

from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from tests.support.broker_process import free_port
from tests.support.kafka_process import KafkaProcess
from tests.support.wire import WireClient

RELEASE = "4.3"


class KafkaNode(KafkaProcess):
    """A combined broker and controller."""

    def __init__(
        self, directory: Path, settings: Mapping[str, str], release: str = RELEASE
    ) -> None:
        self.host = "127.0.0.1"
        self.port = free_port()
        controller = f"127.0.0.1:{free_port()}"
        roles = {
            "process.roles": "broker,controller",
            "node.id": "1",
            "controller.quorum.voters": f"1@{controller}",
            "listeners": f"PLAINTEXT://{self.bootstrap},CONTROLLER://{controller}",
            "advertised.listeners": f"PLAINTEXT://{self.bootstrap}",
            "controller.listener.names": "CONTROLLER",
        }
        super().__init__(release, directory, {**roles, **settings})

    @property
    def bootstrap(self) -> str:
        return f"{self.host}:{self.port}"

    def start(self) -> Self:
        """Start the node and wait until it responds."""
        self.launch()
        self.wait_for("Kafka to respond", self.is_responding)
        return self

    def is_responding(self) -> bool:
        """Return whether a Metadata response names a broker."""
        with (
            contextlib.suppress(OSError),
            WireClient(self.port, host=self.host, timeout=5) as client,
        ):
            return bool(client.call(MetadataRequest(topics=[]), MetadataResponse, 4).brokers)
        return False
