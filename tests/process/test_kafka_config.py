"""A configuration written for Apache Kafka starts a broker that serves clients."""

import socket
from pathlib import Path

import pytest
from kafka import KafkaConsumer, KafkaProducer

from tests.support.broker_process import free_port, running_broker


@pytest.mark.clients
def test_a_kafka_4_single_node_configuration_serves_clients(tmp_path: Path) -> None:
    port, controllers = free_port(), free_port()
    settings = {
        "process.roles": "broker,controller",
        "node.id": "7",
        "controller.quorum.voters": f"7@127.0.0.1:{controllers}",
        "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controllers}",
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
        "confluent.support.metrics.enable": "false",
        "delete.topic.enble": "true",
    }
    with running_broker(tmp_path / "data", settings) as broker:
        producer = KafkaProducer(bootstrap_servers=broker.bootstrap)
        producer.send("greetings", b"hello").get(timeout=30)
        producer.close()
        consumer = KafkaConsumer(
            "greetings", bootstrap_servers=broker.bootstrap, auto_offset_reset="earliest"
        )
        assert next(consumer).value == b"hello"
        consumer.close()
        with pytest.raises(ConnectionRefusedError):  # the KRaft controller listener is not opened
            socket.create_connection(("127.0.0.1", controllers), timeout=30)
        assert "delete.topic.enble (--set): did you mean delete.topic.enable?" in broker.log()
        assert "broker=7" in broker.log()
