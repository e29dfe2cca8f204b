"""The cluster of ``examples/compose.yaml``, with a client on the host."""

import pytest
from confluent_kafka.admin import AdminClient

from tests.containers import clients
from tests.containers.podman import CHECKOUT, run

pytestmark = pytest.mark.long

CLIENT = {"bootstrap.servers": "localhost:9092,localhost:9093,localhost:9094"}


def test_records_and_offsets_survive_a_stopped_broker_and_down_and_up(compose_program, engine):
    def compose(command, **options):
        arguments = ("-f", "examples/compose.yaml", *command.split())
        return run(compose_program, *arguments, cwd=CHECKOUT, **options).stdout

    try:
        compose("up --wait")
        compose("exec -T kavka-1 kavka users set manager", input=clients.PASSWORD)
        clients.create_topic(CLIENT)
        metadata = AdminClient(CLIENT).list_topics(timeout=60)
        assert sorted(each.port for each in metadata.brokers.values()) == [9092, 9093, 9094]
        clients.produce(CLIENT, b"first")
        assert clients.consume_one(CLIENT) == b"first"
        compose("exec -T kavka-1 kavka doctor --bootstrap-server kavka-2:9192")
        clients.check_console("localhost")

        topic = AdminClient(CLIENT).list_topics(timeout=60).topics[clients.TOPIC]
        compose(f"stop kavka-{topic.partitions[0].leader}")
        clients.produce(CLIENT, b"second")

        compose("down")
        compose("up --wait")
        assert clients.consume_one(CLIENT) == b"second"
    finally:
        print(compose("logs"))
