"""Every response with a throttle time field gets it set, in every version and representation."""

import pytest

from kavka.broker.fetch.encoding import encode_response
from kavka.broker.quotas.quotas import with_throttle
from kavka.broker.requests.apis import HANDLERS
from kavka.broker.requests.request import Raw
from kavka.protocol import codec, keys
from kavka.protocol.messages.k00_produce import (
    PartitionProduceResponse,
    ProduceResponse,
    TopicProduceResponse,
)
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.messages.k18_api_versions import ApiVersion, ApiVersionsResponse

VERSIONS = [
    (key, version)
    for key, entry in HANDLERS.items()
    for version in range(entry.min_version, entry.max_version + 1)
]
MS = 4_711


def throttle_time_of(key: int, version: int, body: bytes) -> int | None:
    """Return the throttle time in a response body, or None if the version has none."""
    message = codec.decode(keys.message_classes(key)[1], body, version)
    assert codec.encode(message, version) == body
    fields = {field.name: field for field in message.FIELDS}
    field = fields.get("throttle_time_ms")
    if field is None or not field.present(version):
        return None
    value = message.throttle_time_ms  # type: ignore[attr-defined]
    assert isinstance(value, int)
    return value


@pytest.mark.parametrize("key", sorted(HANDLERS))
def test_throttle_time_is_set_in_messages_and_encoded_bodies(key: int) -> None:
    response_class = keys.message_classes(key)[1]
    for version in range(HANDLERS[key].min_version, HANDLERS[key].max_version + 1):
        body = codec.encode(response_class(), version)
        before = throttle_time_of(key, version, body)
        expected = None if before is None else MS
        patched = with_throttle(key, version, body, MS)
        assert isinstance(patched, bytes)
        assert throttle_time_of(key, version, patched) == expected
        message = with_throttle(key, version, response_class(), MS)
        assert isinstance(message, response_class)
        assert throttle_time_of(key, version, codec.encode(message, version)) == expected


def test_every_throttled_api_reports_the_throttle_time() -> None:
    """Only exempt APIs may lack the field."""
    silent = {
        key
        for key, version in VERSIONS
        if version == HANDLERS[key].max_version
        and throttle_time_of(key, version, codec.encode(keys.message_classes(key)[1](), version))
        is None
    }
    assert silent <= {4, 5, 6, 7, 17, 27, 36, *range(83, 88)}  # inter-broker and SASL APIs


@pytest.mark.parametrize("version", range(3, 12))
def test_an_encoded_produce_response_gets_the_throttle_time(version: int) -> None:
    result = PartitionProduceResponse(index=3, base_offset=17, log_start_offset=5)
    topic = TopicProduceResponse(name="orders", partition_responses=[result])
    body = codec.encode(ProduceResponse(responses=[topic]), version)
    patched = with_throttle(0, version, body, MS)
    assert isinstance(patched, bytes)
    response = codec.decode(ProduceResponse, patched, version)
    assert response.throttle_time_ms == MS
    response.throttle_time_ms = 0
    assert codec.encode(response, version) == body


@pytest.mark.parametrize("version", range(18))
def test_throttle_time_is_set_in_a_multipart_fetch_response(version: int) -> None:
    parts = encode_response(version, 0, 0, ())
    patched = with_throttle(1, version, Raw([*parts, b"records"]), MS)
    assert isinstance(patched, Raw)
    *head, records = patched.parts
    assert records == b"records"
    response = codec.decode(FetchResponse, b"".join(map(bytes, head)), version)  # type: ignore[arg-type]
    assert response.throttle_time_ms == (MS if version >= 1 else 0)


def test_a_shared_response_is_not_modified() -> None:
    shared = codec.encode(ApiVersionsResponse(api_keys=[ApiVersion(api_key=1)]), 3)
    copy = bytes(shared)
    with_throttle(18, 3, shared, MS)
    assert shared == copy


def test_the_longer_throttle_time_wins() -> None:
    response = ProduceResponse(throttle_time_ms=9_000)
    assert with_throttle(0, 7, response, MS) is response
    assert response.throttle_time_ms == 9_000
    assert with_throttle(0, 7, None, MS) is None
