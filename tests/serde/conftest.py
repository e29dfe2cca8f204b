"""A secured broker with the built-in registry, and confluent-kafka's serializers for it."""

import json
import re
from decimal import Decimal
from typing import NamedTuple

import pytest
from confluent_kafka import schema_registry as confluent
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from kavka.client.producer import ProducerRecord
from tests.support import secured
from tests.support.broker_process import free_port, running_broker
from tests.support.browser import Browser
from tests.support.protoc import message_class, new_pool, run_protoc
from tests.support.record_samples import write

ADMIN = f"{secured.ADMIN}:{secured.secret(secured.ADMIN)}"


def settings(**more):
    """Return the settings of a broker on which alice has no permissions yet."""
    base = {**secured.settings(["alice"]), "management.listener": "127.0.0.1:0"}
    base["super.users"] += ";User:ANONYMOUS"  # lets tests set up data without authenticating
    return base | {name.replace("_", "."): value for name, value in more.items()}


def submit(browser, path, **fields):
    token = re.search(r'name="form_token" value="([^"]+)"', browser.get("/schemas:new").text)
    return browser.form(path, {"form_token": token[1], **fields})


def log_in(broker, name):
    browser = Browser(broker.console)
    given = {"name": name, "password": secured.secret(name)}
    assert browser.send("POST", "/api/v1/session", given).status == 204
    return browser


def new_client(broker):
    config = {"url": broker.registry_url, "basic.auth.user.info": ADMIN, "timeout": 120}
    return confluent.SchemaRegistryClient(config)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    address = f"127.0.0.1:{free_port()}"
    given = settings(schema_registry_listener=address, schema_registry_anonymous_access="false")
    with running_broker(tmp_path_factory.mktemp("serde") / "data", given) as running:
        running.registry_url = f"http://{address}"
        yield running


@pytest.fixture(scope="module")
def admin(broker):
    return log_in(broker, secured.ADMIN)


@pytest.fixture(scope="module")
def registry(broker):
    return new_client(broker)


class Sample(NamedTuple):
    """A topic with one value twice: with a prefix id, and then with a GUID header."""

    topic: str
    value: object
    as_json: dict
    deserializer: object
    message: str = ""

    def read(self, record):
        context = SerializationContext(self.topic, MessageField.VALUE, list(record.headers))
        return self.deserializer(record.value, context)


@pytest.fixture(scope="module")
def samples(broker, registry, tmp_path_factory):
    """The samples by topic, whose name is that of the format. Each schema has a reference."""

    def referring(type, name, referenced, schema):
        registry.register_schema(name, confluent.Schema(json.dumps(referenced), type))
        return confluent.Schema(
            json.dumps(schema), type, [confluent.SchemaReference(name, name, 1)]
        )

    price = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
    line = {"type": "record", "name": "Line", "fields": [{"name": "price", "type": price}]}
    fields = [{"name": "city", "type": ["null", "string"]}, {"name": "line", "type": "Line"}]
    avro = referring("AVRO", "Line", line, {"type": "record", "name": "Order", "fields": fields})
    order = {"title": "Order", "properties": {"city": {"$ref": "city.json"}}}
    json_schema = referring("JSON", "city.json", {"type": "string"}, order)
    sources = {
        "shop/line.proto": 'syntax = "proto3"; message Line { sint64 n = 1; }',
        "order.proto": """syntax = "proto3"; import "shop/line.proto";
            message First {} message Order { string city = 1; Line line = 2; }""",
    }
    files = run_protoc(tmp_path_factory.mktemp("proto"), sources)
    message = message_class(new_pool(files.values()), "Order")
    reader = new_client(broker)  # without the schemas that the serializers have cached
    city = {"city": "Köln <b>"}
    by_serializer = [
        (
            lambda conf: AvroSerializer(registry, avro, conf=conf),
            Sample(
                "avro",
                {**city, "line": {"price": Decimal("19.99")}},
                {**city, "line": {"price": "19.99"}},
                AvroDeserializer(reader),
            ),
        ),
        (
            lambda conf: JSONSerializer(json_schema, registry, conf=conf),
            Sample(
                "json-schema", city, city, JSONDeserializer(None, schema_registry_client=reader)
            ),
        ),
        (
            lambda conf: ProtobufSerializer(message, registry, conf),
            Sample(
                "protobuf",
                message(**city, line={"n": -3}),
                {**city, "line": {"n": -3}},
                ProtobufDeserializer(message, {}, reader),
                "Order",
            ),
        ),
    ]
    for serializer, sample in by_serializer:
        records = []
        for where in (confluent.prefix_schema_id_serializer, confluent.header_schema_id_serializer):
            context = SerializationContext(sample.topic, MessageField.VALUE, [])
            data = serializer({"schema.id.serializer": where})(sample.value, context)
            records.append(ProducerRecord(data, b"k", tuple(context.headers)))
        write(broker, sample.topic, records)
    return {sample.topic: sample for _, sample in by_serializer}


@pytest.fixture(params=["avro", "json-schema", "protobuf"])
def sample(samples, request):
    return samples[request.param]
