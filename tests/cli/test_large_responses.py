"""Commands whose responses have more elements than a request may have."""

import json
from pathlib import Path

import pytest

from kavka.config.limits import ELEMENTS_PER_MESSAGE_MAX
from kavka.protocol import codec
from kavka.protocol.messages.k16_list_groups import ListedGroup, ListGroupsResponse
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from tests.support.broker_process import running_broker
from tests.support.cli import kavka
from tests.support.wire import WireClient, produce_request


def test_a_response_is_not_bound_by_the_element_limit_of_requests() -> None:
    groups = [ListedGroup(group_id="g")] * (ELEMENTS_PER_MESSAGE_MAX + 1)
    data = codec.encode(ListGroupsResponse(groups=groups), 0)
    assert len(codec.decode(ListGroupsResponse, data, 0).groups) == len(groups)


@pytest.mark.long
def test_100_000_producers_are_described(tmp_path: Path) -> None:
    with running_broker(tmp_path / "data") as broker, WireClient(broker.port) as client:
        client.create_topics("orders")
        for first in range(0, 100_000, 100):
            for producer in range(first, first + 100):
                ids = {"producer_id": producer, "producer_epoch": 0, "base_sequence": 0}
                batch = build_batch([Record(0, -1, None, b"v", ())], base_offset=0, **ids)
                client.send(produce_request("orders", batch, 0, 1), 7)
            for _ in range(100):
                client.receive_frame()
        partition = ("--topic", "orders", "--partition", "0")
        table = kavka(broker, "transactions describe-producers", *partition)
        assert len(table.stdout.splitlines()) == 1 + 100_000, table.stderr
        listed = kavka(broker, "transactions describe-producers", *partition, "--json")
        assert len(json.loads(listed.stdout)) == 100_000
        assert kavka(broker, "transactions find-hanging", *partition).returncode == 0
