"""Reassignments that are interrupted or cancelled."""

import asyncio
import json
import signal
from types import SimpleNamespace

import pytest

from kavka.client.admin import reassignment
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerUnavailable
from tests.support import cli
from tests.support.broker_process import running_broker
from tests.support.confluent import create


def test_ctrl_c_prints_the_rollback_file_and_what_is_left_to_do(tmp_path, monkeypatch):
    async def interrupt(*_):
        signal.raise_signal(signal.SIGINT)
        await asyncio.Event().wait()

    monkeypatch.setattr(reassignment, "submit", interrupt)
    move = {"topic": "orders", "partition": 0, "replicas": [1]}
    plan = tmp_path / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [move]}))
    line = f"reassign --execute --throttle 1000 --reassignment-json-file {plan}"
    with running_broker(tmp_path, {}) as broker:
        create(broker, "orders")
        # A test run in the background inherits an ignored SIGINT.
        previous = signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            done = cli.run(*line.split(), "--bootstrap-server", broker.bootstrap)
        finally:
            signal.signal(signal.SIGINT, previous)
    (rollback,) = json.loads(done.stdout.splitlines()[2])["partitions"]
    assert done.returncode != 0 and move.items() <= rollback.items()
    assert "may have started" in done.stderr and "--verify" in done.stderr


def test_a_large_cancellation_reaches_the_controller_whole_although_no_response_arrives():
    received = []

    async def send(request, *_, **__):
        received.extend(each.replicas for each in request.topics[0].partitions)
        raise BrokerUnavailable("no response")

    cluster = SimpleNamespace(send_to_controller=send, with_retries=lambda attempt: attempt())
    partitions = [TopicPartition("orders", index) for index in range(1800)]
    with pytest.raises(BrokerUnavailable):
        asyncio.run(reassignment.cancel_reassignment(cluster, partitions))
    assert received == [None] * len(partitions)
