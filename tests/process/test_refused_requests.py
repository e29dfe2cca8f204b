"""Refused requests with long names leave nothing in the broker's memory."""

import gc
import logging
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.requests.apis import HANDLERS
from kavka.protocol.messages.k00_produce import ProduceRequest
from kavka.protocol.messages.k03_metadata import MetadataRequest
from kavka.protocol.messages.k10_find_coordinator import FindCoordinatorRequest
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.records.batch import Record, build_batch
from tests.support import secured
from tests.support.large_requests import large_request, new_name
from tests.support.memory import MIB
from tests.support.wire import WireClient

NAME = 30_000
DENY_ALL = {"authorizer.class.name": secured.AUTHORIZER}
FROM_BROKERS = {4, 5, 6, 7, 64}  # an open broker would obey them


@contextmanager
def traced_broker(settings: dict[str, str]) -> Iterator[int]:
    """Run a broker without garbage collections or log records, and yield its port."""
    partitions = ("offsets.topic", "transaction.state.log", "share.coordinator.state.topic")
    with EmbeddedBroker(
        {f"{each}.num.partitions": "1" for each in partitions} | settings
    ) as broker:
        logging.disable()  # pytest would keep the records
        gc.freeze()
        gc.disable()
        try:
            yield int(broker.bootstrap.rpartition(":")[2])
        finally:
            tracemalloc.stop()
            gc.enable()
            gc.unfreeze()
            logging.disable(logging.NOTSET)


def send(port: int, key: int, count: int, version: int | None = None) -> None:
    """Send requests, and wait until the broker has finished with them."""
    version = version or HANDLERS[key].max_version
    fields = {"acks": 1} if key == ProduceRequest.API_KEY else {}
    for _ in range(count):
        with WireClient(port, client_id=new_name(NAME)) as client, suppress(ConnectionError):
            client.send(large_request(key, version, NAME, **fields), version)
            client.receive_frame()
    with WireClient(port) as client:
        client.call(ApiVersionsRequest(), ApiVersionsResponse, 0)


@pytest.mark.parametrize("settings", [DENY_ALL, {}], ids=["denied", "invalid"])
def test_no_request_waits_for_the_garbage_collector(settings: dict[str, str]) -> None:
    count, kept = 4, {}
    with traced_broker(settings) as port:
        for key, handler in HANDLERS.items():
            if key in FROM_BROKERS and not settings:
                continue
            version = 12 if key == ProduceRequest.API_KEY else None  # the last with topic names
            send(port, key, 1, version)  # imports the handler
            tracemalloc.start()
            send(port, key, count, version)
            before, _ = tracemalloc.get_traced_memory()
            gc.collect()
            kept[handler.module] = before - tracemalloc.get_traced_memory()[0]
            tracemalloc.stop()
            gc.freeze()
    assert {name: size for name, size in kept.items() if size >= count * NAME} == {}


@pytest.mark.parametrize(
    ("settings", "key", "limit"),
    [
        (DENY_ALL, MetadataRequest.API_KEY, 16 * MIB),
        ({}, FindCoordinatorRequest.API_KEY, 2 * MIB),
    ],
    ids=["ACL decisions", "coordinators"],
)
def test_caches_are_bounded_in_bytes(
    settings: dict[str, str], key: int, limit: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kavka.broker.coordination.ownership.string_hash", len)  # slow if traced
    with traced_broker(settings) as port:
        send(port, key, 1)
        tracemalloc.start()
        for _ in range(3 * limit // 2 // NAME // 10):
            send(port, key, 10)
            assert tracemalloc.get_traced_memory()[0] < limit


def test_the_produce_fast_path_keeps_few_copies_of_a_client_id() -> None:
    partitions = 150
    batch = build_batch([Record(0, -1, None, b"v", ())], base_offset=0)
    with traced_broker({}) as port, WireClient(port, client_id=new_name(NAME)) as client:
        client.create_topics("orders", partitions=partitions)
        client.produce("orders", batch)
        tracemalloc.start()
        for index in range(partitions):
            response = client.produce("orders", batch, partition=index)
            assert response.responses[0].partition_responses[0].error_code == 0
        assert tracemalloc.get_traced_memory()[0] < 3 * MIB
