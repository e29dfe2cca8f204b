"""confluent-kafka's serializers and registry client. Readers share no client with writers."""

import json
from datetime import UTC, datetime

import pytest
from confluent_kafka import Producer
from confluent_kafka import schema_registry as confluent
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.schema_registry.rule_registry import RuleRegistry
from confluent_kafka.schema_registry.serde import RuleExecutor
from confluent_kafka.serialization import MessageField, SerializationContext

from tests.registry.samples import LINE, ORDER, PROTO_SOURCES, VALUE
from tests.support.protoc import message_class, new_pool, run_protoc
from tests.support.registry_client import avro, versions

CONFIGS = {
    "auto-register": {},
    "header": {"schema.id.serializer": confluent.header_schema_id_serializer},
    "look-up": {"auto.register.schemas": False},
    "latest": {"auto.register.schemas": False, "use.latest.version": True},
    "normalized": {"normalize.schemas": True},
}


@pytest.fixture(scope="module")
def order_class(tmp_path_factory):
    files = run_protoc(tmp_path_factory.mktemp("proto"), PROTO_SOURCES)
    return message_class(new_pool(files.values()), "shop.Order")


@pytest.fixture(scope="module")
def clients(shared_broker):
    """A writer's and a reader's client. Creating one loads the system's CA certificates."""
    config = {"url": shared_broker.schema_registry_url}
    return confluent.SchemaRegistryClient(config), confluent.SchemaRegistryClient(config)


@pytest.fixture
def writer(k, clients):
    for each in clients:
        each.clear_caches()
    return clients[0]


@pytest.fixture
def reader(writer, clients):
    return clients[1]


def exchange(k, serializer, deserializer, value, decoded):
    """Check that the deserializer and the fixture read a record, and the fixture writes one."""
    context = SerializationContext("orders", MessageField.VALUE, [])
    data = serializer(value, context)
    producer = Producer(k.client_config())
    producer.produce("orders", data, headers=context.headers)
    assert producer.flush(60) == 0
    k.seed({"orders": [value]}, encode=True)
    for record in k.records("orders", at_least=2):
        context = SerializationContext("orders", MessageField.VALUE, list(record.headers))
        assert deserializer(record.value, context) == value
    assert [each.value for each in k.records("orders", decode=True)] == [decoded, decoded]


def prepare(k, config, kind, name, imported, text):
    """Register the imported schema, and the main one unless the serializer will."""
    k.register_schema(name, imported, kind)
    if not CONFIGS[config].get("auto.register.schemas", True):
        k.register_schema("orders-value", text, kind, references={name: name})
    return confluent.Schema(text, kind, [confluent.SchemaReference(name, name, 1)])


@pytest.mark.parametrize("config", CONFIGS)
def test_avro(k, writer, reader, config):
    schema = prepare(k, config, "AVRO", "shop.Line", LINE, ORDER)
    serializer = AvroSerializer(writer, schema, conf=CONFIGS[config])
    exchange(k, serializer, AvroDeserializer(reader), VALUE, VALUE)


@pytest.mark.parametrize("config", CONFIGS)
def test_json(k, writer, reader, config):
    order = json.dumps({"title": "Order", "properties": {"line": {"$ref": "line.json"}}})
    schema = prepare(k, config, "JSON", "line.json", '{"required": ["name"]}', order)
    serializer = JSONSerializer(schema, writer, conf=CONFIGS[config])
    exchange(k, serializer, JSONDeserializer(None, schema_registry_client=reader), VALUE, VALUE)


@pytest.mark.parametrize("config", CONFIGS)
def test_protobuf_descriptors_match_schemas_registered_as_text(
    k, writer, reader, order_class, config
):
    prepare(k, config, "PROTOBUF", "shop/line.proto", *PROTO_SOURCES.values())
    serializer = ProtobufSerializer(order_class, writer, CONFIGS[config])
    value = order_class(**VALUE, at={"seconds": 60})
    decoded = {**VALUE, "at": datetime(1970, 1, 1, 0, 1, tzinfo=UTC)}
    exchange(k, serializer, ProtobufDeserializer(order_class, {}, reader), value, decoded)
    assert reader.get_versions("shop/line.proto") == reader.get_versions("orders-value") == [1]


class Recorder(RuleExecutor):
    """The executor of a rule that only notes when it runs."""

    def __init__(self):
        self.modes = []

    def type(self):
        return "RECORD"

    def transform(self, context, message):
        self.modes.append(context.rule_mode.name)
        return message


@pytest.mark.parametrize("config", ["auto-register", "look-up", "latest"])
@pytest.mark.parametrize("kind", ["AVRO", "JSON", "PROTOBUF"])
def test_references_and_rules_in_a_context(k, registry, reader, order_class, kind, config):
    """The writer's URL has the context. The reader knows nothing of it, and its ids collide."""
    name, imported, text = {
        "AVRO": ("shop.Line", LINE, ORDER),
        "JSON": (
            "line.json",
            "{}",
            '{"title": "O", "properties": {"line": {"$ref": "line.json"}}}',
        ),
        "PROTOBUF": ("shop/line.proto", *PROTO_SOURCES.values()),
    }[kind]
    for field in "ab":
        registry.register("unrelated", avro(field))
    rule = {"name": "note", "kind": "TRANSFORM", "mode": "WRITEREAD", "type": "RECORD"}
    registry.call("PUT", "/config/:.site:orders-value", {"defaultRuleSet": {"domainRules": [rule]}})
    registry.register(f":.site:{name}", imported, schemaType=kind)
    references = [{"name": name, "subject": name, "version": 1}]
    registry.register(":.site:orders-value", text, schemaType=kind, references=references)

    recorder, rules = Recorder(), RuleRegistry()
    rules.register_executor(recorder)
    writer = confluent.SchemaRegistryClient({"url": f"{k.schema_registry_url}/contexts/.site"})
    schema = confluent.Schema(text, kind, [confluent.SchemaReference(name, name, 1)])
    options = {"conf": CONFIGS[config], "rule_registry": rules}
    value = order_class(**VALUE) if kind == "PROTOBUF" else VALUE
    if kind == "AVRO":
        serializer = AvroSerializer(writer, schema, **options)
        deserializer = AvroDeserializer(reader, rule_registry=rules)
    elif kind == "JSON":
        serializer = JSONSerializer(schema, writer, **options)
        deserializer = JSONDeserializer(None, schema_registry_client=reader, rule_registry=rules)
    else:
        serializer = ProtobufSerializer(order_class, writer, **options)
        deserializer = ProtobufDeserializer(order_class, {}, reader, rule_registry=rules)
    context = SerializationContext("orders", MessageField.VALUE)
    assert deserializer(serializer(value, context), context) == value
    # Only a serializer that fetches the latest version runs the rules that its own schema lacks.
    assert recorder.modes == (["WRITE", "READ"] if config == "latest" else ["READ"])
    assert registry.get(versions(":.site:orders-value")) == [1]


@pytest.mark.parametrize("config", ["auto-register", "look-up"])
def test_a_generated_avro_schema_finds_the_one_with_references(k, writer, reader, config):
    prepare(k, "look-up", "AVRO", "shop.Line", LINE, ORDER)
    serializer = AvroSerializer(writer, ORDER.replace('"shop.Line"', LINE), conf=CONFIGS[config])
    exchange(k, serializer, AvroDeserializer(reader), VALUE, VALUE)
    assert reader.get_versions("orders-value") == [1]


def test_one_client_can_write_and_read_protobuf(k, writer, order_class):
    context = SerializationContext("orders", MessageField.VALUE)
    data = ProtobufSerializer(order_class, writer)(order_class(id=7), context)
    assert ProtobufDeserializer(order_class, {}, writer)(data, context).id == 7


def test_administration(writer):
    first, required = (confluent.Schema(each, "AVRO") for each in (avro("a"), LINE))
    assert writer.register_schema("s", first) == writer.lookup_schema("s", first).schema_id == 1
    assert not writer.test_compatibility("s", required)
    with pytest.raises(confluent.SchemaRegistryError) as raised:
        writer.register_schema("s", required)
    assert (raised.value.http_status_code, raised.value.error_code) == (409, 409)
    writer.set_compatibility("s", "NONE")
    assert writer.get_compatibility("s") == "NONE"
    assert writer.register_schema("s", required) == 2
    assert writer.delete_version("s", 1) == 1
    assert writer.delete_subject("s") == [2]
    assert writer.get_subjects() == []
