"""Schema texts and payloads of confluent-kafka's serializers, over its in-memory client."""

import json
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pytest
from confluent_kafka import schema_registry as confluent
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from kavka.schemas import deserialize, parse_schema, schema_id_of, serialize
from tests.support.protoc import message_class, new_pool, run_protoc

pytestmark = pytest.mark.parametrize(
    "id_serializer", [confluent.prefix_schema_id_serializer, confluent.header_schema_id_serializer]
)


@pytest.fixture
def client():
    return confluent.SchemaRegistryClient.new_client({"url": "mock://"})


def load(client, stored):
    references = {
        each.name: load(client, client.get_version(each.subject, each.version).schema)
        for each in stored.references or ()
    }
    return parse_schema(stored.schema_type, stored.schema_str, references)


def exchange(client, serializer, deserializer, value, expected, message=None):
    """Check that each side reads what the other wrote; return the parsed schema."""
    context = SerializationContext("orders", MessageField.VALUE, [])
    data = serializer(value, context)
    schema_id = schema_id_of(data, context.headers)
    registered = client.get_latest_version("orders-value")
    assert schema_id == (UUID(registered.guid) if context.headers else registered.schema_id)
    schema = load(client, registered.schema)
    assert deserialize(schema, data, context.headers, native=True) == expected

    as_json = json.loads(json.dumps(deserialize(schema, data, context.headers)))
    ours, headers = serialize(schema, schema_id, as_json, message=message)
    assert headers == context.headers
    assert ours == data or schema.type == "JSON"
    assert deserializer(ours, SerializationContext("orders", MessageField.VALUE, headers)) == value
    return schema


def referring(client, type, name, referenced, schema):
    client.register_schema("other", confluent.Schema(json.dumps(referenced), type))
    return confluent.Schema(json.dumps(schema), type, [confluent.SchemaReference(name, "other", 1)])


def test_avro(client, id_serializer):
    price = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
    line = {"type": "record", "name": "shop.Line", "fields": [{"name": "price", "type": price}]}
    fields = [
        {"name": "lines", "type": {"type": "array", "items": "shop.Line"}},
        {"name": "at", "type": ["null", {"type": "long", "logicalType": "timestamp-micros"}]},
    ]
    order = {"type": "record", "name": "shop.Order", "fields": fields}
    source = referring(client, "AVRO", "shop.Line", line, order)
    serializer = AvroSerializer(client, source, conf={"schema.id.serializer": id_serializer})
    value = {"lines": [{"price": Decimal("19.99")}], "at": datetime(2024, 5, 6, tzinfo=UTC)}
    schema = exchange(client, serializer, AvroDeserializer(client), value, value)

    stored = confluent.Schema(schema.text, "AVRO", source.references)
    data = AvroSerializer(client, stored)(value, SerializationContext("b", MessageField.VALUE))
    assert deserialize(schema, data, native=True) == value


def test_avro_bytes(client, id_serializer):
    serializer = AvroSerializer(client, '"bytes"', conf={"schema.id.serializer": id_serializer})
    exchange(client, serializer, AvroDeserializer(client), b"\xff\0 bytes", b"\xff\0 bytes")


def test_json(client, id_serializer):
    order = {"title": "Order", "properties": {"name": {"$ref": "name.json"}}}
    source = referring(client, "JSON", "name.json", {"type": "string"}, order)
    serializer = JSONSerializer(source, client, conf={"schema.id.serializer": id_serializer})
    value = {"name": "Größe"}
    exchange(
        client, serializer, JSONDeserializer(None, schema_registry_client=client), value, value
    )


def test_protobuf(client, id_serializer, tmp_path):
    sources = {
        "shop/line.proto": 'syntax = "proto3"; package shop; message Line { sint64 n = 1; }',
        "order.proto": """syntax = "proto3"; package shop;
            import "shop/line.proto"; import "google/protobuf/timestamp.proto";
            message First {}
            message Outer {
              map<string, bool> flags = 1;
              message Order { repeated Line lines = 1; google.protobuf.Timestamp placed_at = 2; }
            }""",
    }
    order = message_class(new_pool(run_protoc(tmp_path, sources).values()), "shop.Outer.Order")
    serializer = ProtobufSerializer(order, client, {"schema.id.serializer": id_serializer})
    value = order(lines=[{"n": -3}], placed_at={"seconds": 60})
    expected = {"lines": [{"n": -3}], "placed_at": datetime(1970, 1, 1, 0, 1, tzinfo=UTC)}
    deserializer = ProtobufDeserializer(order, {}, client)
    schema = exchange(client, serializer, deserializer, value, expected, "Outer.Order")
    assert schema.text == parse_schema("PROTOBUF", sources["order.proto"], schema.references).text
    assert serialize(schema, 1, value, message="Outer.Order").data.endswith(
        value.SerializeToString()
    )

    serialized = schema.formatted("serialized")
    references = client.get_latest_version("orders-value").schema.references
    new_id = client.register_schema("b-value", confluent.Schema(serialized, "PROTOBUF", references))
    data, _ = serialize(schema, new_id, expected, message="Outer.Order")
    assert deserializer(data, SerializationContext("b", MessageField.VALUE)) == value
