"""The registry of ``kavka.testing`` and of ``kavka serve --ephemeral``."""

import json
import socket
import subprocess
import sys
from datetime import UTC, datetime
from decimal import Decimal
from urllib.parse import urlsplit

import pytest

from kavka.testing import Kavka, KavkaCluster
from tests.simulated_os import environment
from tests.support.registry_client import RegistryClient, avro

AT = datetime(2024, 5, 6, tzinfo=UTC)
SAMPLES = {
    "AVRO": avro({"name": "id", "type": "int"}),
    "JSON": {"properties": {"id": {"type": "integer"}}},
    "PROTOBUF": 'syntax = "proto3"; message Order { int32 id = 1; }',
}


@pytest.mark.parametrize("kind", SAMPLES)
def test_seeded_records_are_encoded_and_decoded(k, kind):
    assert k.register_schema("orders-value", SAMPLES[kind], kind) == 1
    k.seed({"orders": [("plain", {"id": 7}), ("gone", None)]}, encode=True)
    assert k.records("orders")[0].value.startswith(b"\0\0\0\0\1")
    decoded = [(each.key, each.value, each.error) for each in k.records("orders", decode=True)]
    assert decoded == [(b"plain", {"id": 7}, None), (b"gone", None, None)]
    with pytest.raises(ValueError, match=r"schema of orders-value: .*id"):
        k.seed({"orders": [{"id": 8}, {"id": "nine"}]}, encode=True)
    assert len(k.records("orders")) == 2


def test_keys_references_and_logical_types(k):
    at = {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}}
    k.register_schema("shop/line", avro(at, name="Line"))
    order = avro({"name": "line", "type": "Line"})
    k.register_schema("orders-value", order, references={"Line": "shop/line"})
    k.register_schema("orders-key", '"long"')
    k.seed({"orders": [(7, {"line": {"at": AT}})]}, encode=True)
    (record,) = k.records("orders", decode=True)
    assert (record.key, record.value) == (7, {"line": {"at": AT}})


def test_a_record_that_cannot_be_decoded_stays_bytes_with_the_reason(k):
    k.register_schema("orders-value", SAMPLES["AVRO"])
    values = [b"\0\0\0\0\1\xff", b"\0\0\0\0\2data", b"text"]
    k.seed({"orders": values}, encode=True)
    damaged, unknown, plain = records = k.records("orders", decode=True)
    assert [each.value for each in records] == values
    assert damaged.error.startswith("value: ")
    assert "not found" in unknown.error
    assert plain.error is None


@pytest.mark.parametrize("key", [7, 1_700_000_000_000 >> 16, -1])
def test_a_plain_long_key_is_not_taken_for_a_schema_id(k, key):
    k.seed({"orders": [(data := key.to_bytes(8, signed=True), b"text")]})
    (record,) = k.records("orders", decode=True)
    assert (record.key, record.error) == (data, None)


def test_numbers_keep_their_digits(k):
    value = {"amount": Decimal("1234.123456789012345678"), "rate": 0.1}
    k.register_schema(
        "typed-value", {"properties": {"amount": {"maximum": value["amount"]}}}, "JSON"
    )
    k.seed({"typed": [value]}, encode=True)
    k.seed({"plain": [value]})
    assert k.records("typed", decode=True)[0].value == k.records("plain")[0].json() == value
    with pytest.raises(ValueError, match="greater than the maximum"):
        k.seed({"typed": [{"amount": Decimal("1234.123456789012345679")}]}, encode=True)


def test_protobuf_without_message_indexes_is_decoded_as_the_first_message(k):
    k.register_schema("orders-value", SAMPLES["PROTOBUF"], "PROTOBUF")
    k.seed({"orders": [b"\0\0\0\0\1\x08\x07"]})
    assert k.records("orders", decode=True)[0].value == {"id": 7}


def test_mistakes_name_their_cause(k):
    with pytest.raises(ValueError, match="'orders-value' not found"):
        k.seed({"orders": [{"id": 7}]}, encode=True)
    with pytest.raises(ValueError, match="Invalid schema"):
        k.register_schema("orders-value", "{")


def test_reset_empties_the_registry_and_keeps_its_url(k, registry):
    k.register_schema("a", avro("a"))
    registry.call("PUT", "/mode", {"mode": "READONLY"})
    k.reset()
    assert registry.get("/subjects?deleted=true") == []
    assert k.register_schema("b", avro("b")) == 1


def test_a_clusters_registry_outlasts_an_outage_and_stops_with_the_cluster():
    with KavkaCluster(1) as cluster:
        url = urlsplit(cluster.schema_registry_url)
        with cluster.outage():
            assert cluster.register_schema("a", avro("a")) == 1
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((url.hostname, url.port))


def test_an_ephemeral_broker_prints_the_url_on_a_system_without_optional_facilities():
    command = [sys.executable, "-m", "kavka", "serve", "--ephemeral", "--schema-registry"]
    with subprocess.Popen(command, env=environment("bare"), stdout=subprocess.PIPE) as process:
        try:
            ready = json.loads(process.stdout.readline())
            control, registry = map(
                RegistryClient, (ready["control"], ready["schema_registry_url"])
            )
            assert control.call("POST", "/schema-registry") == {"url": registry.url}
            assert registry.register("a", avro("a")) == 1
            control.call("POST", "/reset")
            assert registry.get("/subjects") == []
        finally:
            process.terminate()
    assert process.returncode == 0


@pytest.mark.long
def test_a_broker_in_a_child_process_has_a_registry():
    with Kavka(process=True) as k:
        k.register_schema("orders-value", SAMPLES["AVRO"])
        k.seed({"orders": [{"id": 7}]}, encode=True)
        assert k.records("orders", decode=True)[0].value == {"id": 7}


@pytest.mark.long
def test_an_unused_registry_is_not_imported():
    code = (
        "import sys; from kavka.testing import Kavka\n"
        "with Kavka(seed={'t': ['v']}) as k: k.records('t'); k.reset()\n"
        "print([m for m in sys.modules if 'management.registry' in m or 'schemas' in m])"
    )
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "[]\n"


def test_a_float_printed_with_17_digits_stays_a_float(k):
    k.seed({"floats": ["[0.10000000000000001, 0.100000000000000001]"]})
    assert k.records("floats")[0].json() == [0.1, Decimal("0.100000000000000001")]
