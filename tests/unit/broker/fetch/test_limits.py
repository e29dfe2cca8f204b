"""The byte limits of a Fetch: what fits a response, and when ``min_bytes`` is satisfied."""

from collections.abc import Iterator, Sequence

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.config.limits import CONVERTED_FETCH_BYTES_MAX, FETCH_BYTES_MAX, MIB
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k01_fetch import (
    FetchRequest,
    FetchResponse,
)
from kavka.protocol.records.batch import iter_batches
from tests import encryption
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient
from tests.unit.broker.fetch.harness import (
    FOREVER_MS,
    UNLIMITED,
    batch,
    batch_counts,
    connect,
    fill,
    request,
)
from tests.unit.broker.quotas.clients import limit

STORAGE = pytest.mark.parametrize("encrypted", ["false", "true"], ids=["plain", "encrypted"])


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker({"log.encryption.key.location": encryption.ONE}) as broker:
        yield broker


@pytest.fixture
def client(broker: EmbeddedBroker) -> Iterator[WireClient]:
    with connect(broker) as client:
        yield client


@pytest.fixture
def topic(request: pytest.FixtureRequest) -> str:
    return "".join(c if c.isalnum() else "-" for c in request.node.name)


def fetch(client: WireClient, fetch_request: FetchRequest, version: int = 12) -> list[int]:
    return batch_counts(client.call(fetch_request, FetchResponse, version))


@STORAGE
@pytest.mark.parametrize("version", [3, 4, 12])
def test_a_first_batch_over_a_limit_is_left_out(client, topic, version, encrypted) -> None:
    fill(client, topic, [2000], [2000], [100], encryption_enable=encrypted)
    assert fetch(client, request(topic, [0, 0, 0], each=1000), version) == [1, 0, 1]
    assert fetch(client, request(topic, [1, 0, 0], each=1000), version) == [0, 1, 1]
    # The partition that is left out does not use up the rest of the response.
    assert fetch(client, request(topic, [0, 0, 0], max_bytes=3000), version) == [1, 0, 1]
    assert fetch(client, request(topic, [0, 0, 0], max_bytes=0), version) == [1, 0, 0]


def test_a_first_batch_that_fits_exactly_is_returned(client, topic) -> None:
    fill(client, topic, [500], [500, 500])
    size = len(batch(500))
    for spare, count in ((-1, 0), (0, 1), (1, 1), (size, 2)):
        assert fetch(client, request(topic, [0, 0], each=size + spare)) == [1, count]
        assert fetch(client, request(topic, [0, 0], max_bytes=2 * size + spare)) == [1, count]


@STORAGE
@pytest.mark.parametrize("version", [0, 2])
def test_before_v3_an_oversized_message_is_cut(client, topic, version, encrypted) -> None:
    """Those clients recognize an oversized message by its beginning, and raise their limit."""
    fill(client, topic, [2000], [2000], [100], encryption_enable=encrypted)
    response = client.call(request(topic, [0, 0, 0], each=1000), FetchResponse, version)
    first, second, third = (each.records for each in response.responses[0].partitions)
    assert (len(first), len(second), len(list(iter_batches(third)))) == (1000, 1000, 1)


def test_the_response_cap_leaves_out_what_does_not_fit(client, topic) -> None:
    size = 5_000_000
    fitting = FETCH_BYTES_MAX // size
    fill(client, topic, *[[size]] * (fitting + 2))
    everything = request(topic, [0] * (fitting + 2), each=UNLIMITED)
    assert fetch(client, everything) == [1] * fitting + [0, 0]
    assert fetch(client, everything, 2) == [1] * (fitting + 1) + [0]


def test_the_cap_on_decrypted_bytes_does_not_cut_a_plain_partition(client, topic) -> None:
    size = 4_000_000
    count = CONVERTED_FETCH_BYTES_MAX // size
    fill(client, topic, *[[size]] * count, encryption_enable="true")
    fill(client, f"{topic}-plain", [size])
    both = request(topic, [0] * count, each=UNLIMITED)
    both.topics += request(f"{topic}-plain", [0], each=UNLIMITED).topics
    response = client.call(both, FetchResponse, 12)
    assert batch_counts(response) == [1] * count
    assert len(response.responses[1].partitions[0].records) == 0


def test_a_quota_leaves_out_what_does_not_fit(broker, client, topic) -> None:
    fill(client, topic, [100], [MIB // 2], [100])
    limit(broker, "limited", "consumer_byte_rate", 10_000)
    with connect(broker, "limited") as limited:
        assert fetch(limited, request(topic, [0, 0, 0])) == [1, 0, 1]


def test_a_session_serves_oversized_partitions_in_turn(client, topic) -> None:
    fill(client, topic, *[[2000, 2000]] * 3)
    response = client.call(request(topic, [0, 0, 0], each=1000, session_epoch=0), FetchResponse, 12)
    session, served = response.session_id, []
    for epoch in range(1, 7):
        served += [p.partition_index for p in response.responses[0].partitions if len(p.records)]
        following = FetchRequest(max_bytes=MIB, session_id=session, session_epoch=epoch)
        response = client.call(following, FetchResponse, 12)
    assert served == [0, 0, 1, 2, 0, 1], "as in Kafka, only incremental responses rotate"


def test_zstd_is_served_from_v4_and_cannot_be_down_converted(client, topic) -> None:
    fill(client, topic, [100], compression_type="zstd")
    assert fetch(client, request(topic, [0]), 4) == [1]
    old = client.call(request(topic, [0]), FetchResponse, 3).responses[0].partitions[0]
    assert old.error_code == ErrorCode.UNSUPPORTED_COMPRESSION_TYPE


# -- min_bytes ----------------------------------------------------------------------------------


def waiting_for(min_bytes: int, topic: str, offsets: Sequence[int], **fields: int) -> FetchRequest:
    return request(topic, offsets, min_bytes=min_bytes, max_wait_ms=FOREVER_MS, **fields)


def park(broker: EmbeddedBroker, client: WireClient, fetch_request: FetchRequest) -> None:
    client.send(fetch_request, 12)
    wait_for("the fetch to wait", lambda: len(broker.parts.purgatory) == 1, timeout=5)


@STORAGE
@pytest.mark.parametrize("isolation_level", [0, 1])
def test_an_older_segment_satisfies_min_bytes(client, topic, isolation_level, encrypted) -> None:
    fill(
        client, topic, [600_000, 100, 600_000], segment_bytes=str(MIB), encryption_enable=encrypted
    )
    assert fetch(client, waiting_for(MIB, topic, [1], isolation_level=isolation_level)) == [1]


@STORAGE
def test_bytes_that_do_not_fit_count_towards_min_bytes(client, topic, encrypted) -> None:
    fill(client, topic, [100], [2000], encryption_enable=encrypted)
    assert fetch(client, waiting_for(1100, topic, [0, 0], each=1000)) == [1, 0]
    assert fetch(client, waiting_for(1500, topic, [0, 0], max_bytes=1500)) == [1, 0]


def test_min_bytes_is_at_most_max_bytes(client, topic) -> None:
    fill(client, topic, [1000] * 3)
    assert fetch(client, waiting_for(MIB, topic, [0], max_bytes=2500)) == [2]


def test_a_partition_counts_with_at_most_its_own_limit(broker, client, topic) -> None:
    fill(client, topic, [900] * 5, [])
    with connect(broker) as consumer:
        park(broker, consumer, waiting_for(1500, topic, [0, 0], each=1000))
        client.produce(topic, batch(600), partition=1)
        assert batch_counts(consumer.receive(FetchResponse, 12)) == [1, 1]


def test_a_new_segment_completes_a_waiting_fetch(broker, client, topic) -> None:
    fill(client, topic, [600_000, 100], segment_bytes=str(MIB))
    with connect(broker) as consumer:
        park(broker, consumer, waiting_for(MIB, topic, [1]))
        client.produce(topic, batch(600_000))
        assert batch_counts(consumer.receive(FetchResponse, 12)) == [1]
