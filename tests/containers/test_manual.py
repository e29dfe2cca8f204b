"""The examples of ``docs/containers.md``, run as they are written."""

import pytest
from confluent_kafka.admin import AdminClient, ConfigResource

from tests.containers.podman import run
from tests.manual.blocks import ROOT, blocks

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("engine")]


def test_the_topics_exist_once_the_container_is_healthy():
    page = blocks(ROOT / "docs/containers.md", "sh")
    [example] = [each for each in page if "KAFKA_CREATE_TOPICS" in each.text]
    printed = run("bash", "-ec", example.text, timeout=300).stdout
    assert example.is_output(printed), printed

    admin = AdminClient({"bootstrap.servers": "localhost:9092"})
    topics = admin.list_topics(timeout=60).topics
    assert [len(topics[name].partitions) for name in ("orders", "prices")] == [6, 1]
    prices = ConfigResource("topic", "prices")
    configs = admin.describe_configs([prices])[prices].result(60)
    assert configs["cleanup.policy"].value == "compact"
