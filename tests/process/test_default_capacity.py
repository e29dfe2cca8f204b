"""The capacity threshold on a real volume, with default segments."""

import shutil
from collections.abc import Iterator

import pytest
from confluent_kafka import KafkaError

from tests.process.disk_load import read, send
from tests.support import cli
from tests.support.broker_process import BrokerProcess, free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.confluent import create
from tests.support.volumes import mounted

WARNING = "instead of the oldest tenth"
SET_POLICY = "configs alter --broker-defaults --add-config capacity.policy=time_base"


@pytest.fixture
def broker(tmp_path) -> Iterator[BrokerProcess]:
    console = {"management.listener": f"127.0.0.1:{free_port()}"}
    with mounted("tmpfs", tmp_path) as volume, running_broker(volume / "data", console) as broker:
        yield broker


def test_a_full_volume_rejects_and_then_loses_only_its_oldest_records(broker) -> None:
    create(broker, "orders")
    sent = send(broker, "orders", 10_000)
    assert {error.code() for error in sent.errors} == {KafkaError.POLICY_VIOLATION}
    usage = shutil.disk_usage(broker.data_dir)
    assert 0.9 < usage.used / usage.total < 0.98
    broker.kill()
    broker.start()
    assert read(broker, "orders", commit=False) == sent.acknowledged

    done = cli.kavka(broker, SET_POLICY)
    assert (done.returncode, done.stderr) == (0, "")
    assert not send(broker, "orders", 300, first=10_000).errors
    wait_for("a deletion", lambda: "Oldest records deleted" in broker.log())
    first = min(read(broker, "orders", commit=False).values())
    assert 0.09 < first / len(sent.acknowledged) < 0.2


def test_large_segments_are_named_wherever_the_policy_is_set(broker) -> None:
    create(broker, "orders", **{"segment.ms": "604800001"})
    assert not send(broker, "orders", 3000).errors
    assert WARNING in Browser(broker.console).get("/capacity").text

    def capacity(line: str):
        return cli.run("capacity", *line.split(), "--console", broker.console)

    assert WARNING in capacity("show").stderr
    refused = capacity("policy time_base")
    assert refused.returncode == 1 and WARNING in refused.stderr
    assert "produce_reject" in capacity("show").stdout
    accepted = capacity("policy time_base --allow-loss")
    assert accepted.returncode == 0 and WARNING in accepted.stderr
    assert capacity("policy time_base").returncode == 0  # it changes nothing
    assert WARNING in cli.kavka(broker, SET_POLICY).stderr
    wait_for("the broker's warning", lambda: "far beyond the oldest tenth" in broker.log())
