"""The registry clients of Python, Go and Node each read what the others have written."""

import base64
import json
import shutil
import subprocess
from pathlib import Path

import pytest
from confluent_kafka import schema_registry as confluent
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from tests.registry.samples import LINE, ORDER, PROTO_SOURCES, VALUE
from tests.support.prerequisites import require_programs
from tests.support.protoc import message_class, new_pool, run_protoc

pytestmark = pytest.mark.long

PROTO_LINE = PROTO_SOURCES["shop/line.proto"]
PROTO_ORDER = """syntax = "proto3"; package shop; import "shop/line.proto";
    message Order { int32 id = 1; Line line = 2; }"""
JSON_LINE = json.dumps({"$id": "https://example.org/line.json", "required": ["name"]})
JSON_ORDER = json.dumps(
    {"title": "Order", "properties": {"line": {"$ref": "https://example.org/line.json"}}}
)
SCHEMAS = {
    "AVRO": ("shop.Line", LINE, ORDER),
    "JSON": ("https://example.org/line.json", JSON_LINE, JSON_ORDER),
    "PROTOBUF": ("shop/line.proto", PROTO_LINE, PROTO_ORDER),
}
CONTEXT = SerializationContext("python", MessageField.VALUE)


class Program:
    """A program that registers, encodes and decodes with another language's client."""

    def __init__(self, name, build, command, directory, url):
        require_programs(build[0])
        self._name, self._command, self._url = name, command, url
        self._directory = shutil.copytree(Path(__file__).parent / name, directory / name)
        self._run(build, "")

    def write(self):
        samples = [
            {
                "type": kind,
                "subject": f"{self._name}-{kind}-value",
                "schema": schema,
                "imported": {"name": name, "subject": f"{kind}-line", "schema": imported},
                "value": VALUE,
            }
            for kind, (name, imported, schema) in SCHEMAS.items()
        ]
        return list(map(base64.b64decode, self._job(samples, [])["written"]))

    def read(self, records):
        return self._job([], [base64.b64encode(each).decode() for each in records])["read"]

    def _job(self, write, read):
        job = json.dumps({"url": self._url, "write": write, "read": read})
        return json.loads(self._run(self._command, job))

    def _run(self, command, stdin):
        result = subprocess.run(
            command, cwd=self._directory, input=stdin, capture_output=True, text=True, timeout=600
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout


class Python:
    """The same with confluent-kafka."""

    def __init__(self, directory, url):
        self.client = confluent.SchemaRegistryClient({"url": url})
        self._order = compile_order(directory, PROTO_ORDER)

    def write(self):
        def schema(kind):
            name, imported, text = SCHEMAS[kind]
            self.client.register_schema(f"{kind}-line", confluent.Schema(imported, kind))
            return confluent.Schema(
                text, kind, [confluent.SchemaReference(name, f"{kind}-line", 1)]
            )

        serializers = (
            (AvroSerializer(self.client, schema("AVRO")), VALUE),
            (JSONSerializer(schema("JSON"), self.client), VALUE),
            (ProtobufSerializer(self._order, self.client), self._order(**VALUE)),
        )
        return [
            serializer(value, SerializationContext(f"python-{kind}", MessageField.VALUE))
            for kind, (serializer, value) in zip(SCHEMAS, serializers, strict=True)
        ]

    def read(self, records):
        avro, as_json, protobuf = records
        message = ProtobufDeserializer(self._order, {}, self.client)(protobuf, CONTEXT)
        return [
            AvroDeserializer(self.client)(avro, CONTEXT),
            JSONDeserializer(None, schema_registry_client=self.client)(as_json, CONTEXT),
            {"id": message.id, "line": {"name": message.line.name}},
        ]


def compile_order(directory, text):
    directory.mkdir()
    files = run_protoc(directory, {"shop/line.proto": PROTO_LINE, "order.proto": text})
    return message_class(new_pool(files.values()), "shop.Order")


def test_each_client_reads_what_the_others_wrote(k, tmp_path):
    url = k.schema_registry_url
    go = Program("go", ["go", "build", "-o", "main"], ["./main"], tmp_path, url)
    install = ["npm", "install", "--silent", "--prefer-offline"]
    node = Program("node", install, ["node", "main.js"], tmp_path, url)
    python = Python(tmp_path / "python", url)
    written = {writer: writer.write() for writer in (go, node, python)}
    assert node.read(written[node]) == [VALUE] * 3
    k.seed({"all": [each for records in written.values() for each in records]})
    assert [each.value for each in k.records("all", decode=True)] == [VALUE] * 9

    # The Node client omits Protobuf's message indexes, which the other clients require.
    without_indexes = written[node][2]
    assert without_indexes[5:] == written[python][2][6:]
    written[node][2] = without_indexes[:5] + b"\0" + without_indexes[5:]
    for records in written.values():
        assert [each[:5] for each in records[:2]] == [each[:5] for each in written[go][:2]]
        for reader in written:
            assert reader.read(records) == [VALUE] * 3

    timed = compile_order(tmp_path / "timed", PROTO_SOURCES["order.proto"])
    data = ProtobufSerializer(timed, python.client)(timed(id=7, at={"seconds": 60}), CONTEXT)
    assert go.read([data]) == [{"id": 7, "at": "1970-01-01T00:01:00Z"}]
