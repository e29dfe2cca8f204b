"""``kavka schemas``, and ``consume``, ``records find`` and ``produce`` with schemas."""

import json

import pytest

from kavka.client.admin import schema_registry
from kavka.client.registry import transport
from tests.serde.conftest import ADMIN
from tests.support import secured
from tests.support.broker_process import free_port
from tests.support.cli import kavka, run
from tests.support.record_samples import read, write
from tests.support.registry_client import avro

FIRST_TWO = ("--from-beginning", "--max-messages", "2")
CREDENTIALS = ("--property", f"basic.auth.user.info={ADMIN}")

AMOUNT = "1234.123456789012345678"
DECIMAL = {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 18}


@pytest.fixture
def as_admin(broker, tmp_path):
    """A function that runs a command whose only configuration is for the broker."""
    file = secured.client_file(secured.ADMIN, tmp_path / "client.properties")
    connection = ("--bootstrap-server", secured.sasl_address(broker), "--command-config", str(file))
    return lambda *line: run(*map(str, line), *connection)


def lines_of(done):
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def test_consume_and_find_discover_the_registry(as_admin, sample):
    options = ("--topic", sample.topic, "--value-deserializer", "schema")
    assert lines_of(as_admin("consume", *options, *FIRST_TWO)) == [sample.as_json] * 2
    found = as_admin("records", "find", *options, "--where", "city ~ Köln", "--limit", 2, "--json")
    texts = [each["decoded_value"]["text"] for each in json.loads(found.stdout)]
    assert list(map(json.loads, texts)) == [sample.as_json] * 2


def test_consume_takes_confluents_options(broker, samples, registry):
    options = ("--topic", "avro", "--from-beginning", "--max-messages", "1", *CREDENTIALS)
    options += ("--property", f"schema.registry.url={broker.registry_url}")
    raw = read(broker, "avro")[0].value + b"\n"
    assert kavka(broker, "consume", *options).stdout.encode(errors="surrogateescape") == raw

    name = "io.confluent.kafka.serializers.KafkaAvroDeserializer"
    done = kavka(broker, "consume", *options, "--property", f"value.deserializer={name}")
    assert lines_of(done) == [samples["avro"].as_json]

    options += ("--formatter", "io.confluent.kafka.formatter.AvroMessageFormatter")
    for each in ("print.key=true", "key.deserializer=StringDeserializer", "print.schema.ids=true"):
        options += ("--property", each)
    key, value, id = kavka(broker, "consume", *options).stdout.split("\t")
    assert (key, json.loads(value)["city"]) == ("k", {"string": "Köln <b>"})
    assert int(id) == registry.get_latest_version("avro-value").schema_id


def test_consume_prints_bytes_if_the_registry_is_unusable(broker, samples):
    for url, reason in (
        (f"http://me:hidden@127.0.0.1:{free_port()}", "Cannot reach the schema registry"),
        (broker.registry_url, "status 401"),
    ):
        done = kavka(broker, "consume", "--topic", "avro", *FIRST_TWO, "--schema-registry-url", url)
        assert done.stdout.split() == [each.value.hex() for each in read(broker, "avro")[:2]]
        assert reason in done.stderr
        assert "hidden" not in done.stderr


@pytest.mark.parametrize(
    ("url", "sends_password"),
    [
        ("http://127.0.0.1:8081", True),
        ("https://broker.example:8081", True),
        ("http://broker.example:8081", False),
    ],
)
def test_a_discovered_registry_gets_the_password_only_in_private(
    url, sends_password, tmp_path, monkeypatch
):
    properties = {}

    async def registry_urls(cluster):
        return [url]

    async def respond(method, target, body):
        return 200, b"[]"

    def fake_transport(given):
        properties.update(given)
        return respond

    monkeypatch.setattr(schema_registry, "registry_urls", registry_urls)
    monkeypatch.setattr("kavka.cli.rest.registry_options.HttpTransport", fake_transport)
    monkeypatch.setattr(transport, "HttpTransport", fake_transport)
    file = secured.client_file(secured.ADMIN, tmp_path / "client.properties")
    unused = ("--bootstrap-server", f"127.0.0.1:{free_port()}")
    assert run("schemas", "list", "--command-config", str(file), *unused).returncode == 0
    assert (properties.get(transport.USER_INFO) == ADMIN) == sends_password


def test_confluent_kafka_reads_what_produce_wrote(broker, sample):
    options = ["--topic", sample.topic, "--value-schema", *CREDENTIALS]
    if sample.message:
        options += ["--property", f"value.schema.full.name={sample.message}"]
        options += ["--property", "value.schema.id.serializer=HeaderSchemaIdSerializer"]
    before = len(read(broker, sample.topic))
    done = kavka(
        broker, "produce", *options, stdin=f'{json.dumps(sample.as_json)}\n{{"city": 7}}\n'
    )
    assert "Line 2: Value: the data does not match schema" in done.stderr
    [record] = read(broker, sample.topic)[before:]
    assert sample.read(record) == sample.value
    assert bool(record.headers) == bool(sample.message)


@pytest.mark.parametrize(
    ("name", "text", "error", "count"),
    [
        ("end", '{"a":1}\r\n{"a":2}\r\n\r\n \r\n', "", 2),
        ("middle", '{"a":1}\n\n\n{"a":2}\n', "Line 2: Value: invalid JSON", 1),
    ],
)
def test_produce_skips_only_final_blank_lines(broker, name, text, error, count):
    topic = f"blank-{name}"
    write(broker, topic, [])
    options = ("--topic", topic, "--value-schema", "--property", f"value.schema={avro('a')}")
    done = kavka(broker, "produce", *options, *CREDENTIALS, stdin=text)
    assert done.returncode == bool(error) and error in done.stderr
    assert len(read(broker, topic)) == count


def test_produce_registers_key_and_value_schemas(broker, as_admin, tmp_path):
    write(broker, "registered", [])
    (tmp_path / "value.avsc").write_text(avro("a"), "utf-8-sig")
    options = ["--topic", "registered", *CREDENTIALS]
    options += ["--line-reader", "io.confluent.kafka.formatter.AvroMessageReader"]
    for each in ('key.schema="long"', f"value.schema.file={tmp_path}/value.avsc", "parse.key=true"):
        options += ["--property", each]
    done = kavka(
        broker, "produce", *options, "--property", "null.marker=-", stdin='7\t{"a":1}\n8\t-'
    )
    assert done.returncode == 0, done.stderr
    decoders = ("--key-deserializer", "avro", "--value-deserializer", "auto")
    done = as_admin("consume", "--topic", "registered", *FIRST_TWO, *decoders)
    assert done.stdout == '7\t{"a":1}\n8\tnull\n'


@pytest.mark.parametrize(
    ("topic", "schema", "shown"),
    [
        ("digits-json", '{"properties": {"amount": {"type": "number"}}}', AMOUNT),
        ("digits-avro", avro({"name": "amount", "type": DECIMAL}), f'"{AMOUNT}"'),
    ],
    ids=["json", "avro"],
)
def test_numbers_keep_their_digits(broker, admin, as_admin, tmp_path, topic, schema, shown):
    copy, file = f"{topic}-copy", tmp_path / "records.jsonl"
    write(broker, topic, [])
    write(broker, copy, [])
    options = ("--topic", topic, *CREDENTIALS, "--property", f"value.schema={schema}")
    lines = f'{{"amount":{AMOUNT}}}\n{{"amount":{AMOUNT[:-1]}9}}\n'
    assert kavka(broker, "produce", *options, stdin=lines).returncode == 0
    decoded = ("--value-deserializer", "schema")
    file.write_text(as_admin("consume", "--topic", topic, *FIRST_TWO, *decoded, "--json").stdout)
    assert as_admin("import", "--topic", copy, "--input", file).returncode == 0
    where = ("--where", f"amount = {AMOUNT}", "--json")
    (found,) = json.loads(as_admin("records", "find", "--topic", copy, *decoded, *where).stdout)
    assert found["decoded_value"]["text"] == f'{{"amount":{shown}}}'
    token = tmp_path / "token"
    token.write_text(admin.send("POST", "/api/v1/tokens", {"label": topic}).json["token"])
    console = ("--console", broker.console, "--token-file", str(token))
    done = run("export", "--topic", copy, *decoded, "--output", str(file), "--overwrite", *console)
    assert done.returncode == 0, done.stderr
    exported = json.loads(file.read_text().splitlines()[0])
    assert exported["decoded_value"]["text"] == f'{{"amount":{shown}}}'


def test_schemas_commands(as_admin, tmp_path):
    def schemas(*line, status=0):
        done = as_admin("schemas", *line)
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    def file(name, text, encoding="utf-8"):
        (tmp_path / name).write_text(text, encoding)
        return tmp_path / name

    required = file("2.txt", avro("a", {"name": "b", "type": "int"}))
    assert "version 1 of c/d" in schemas("register", "c/d", file("1.avsc", avro("a"), "utf-8-sig"))
    assert "cannot read data of version 1" in schemas("check", "c/d", required, status=1)
    assert "line 1, column 2" in schemas("register", "c/d", file("3.json", "{"), status=1)
    assert schemas("config", "c/d", "--compatibility", "forward") == "FORWARD\n"
    assert "is compatible" in schemas("check", "c/d", required)
    assert schemas("mode", "c/d", "--set", "READONLY") == "READONLY\n"
    schemas("register", "c/d", required, status=1)
    assert schemas("mode", "c/d", "--reset") == "READWRITE\n"
    second = json.loads(schemas("register", "c/d", required, "--json"))
    assert schemas("config", "c/d", "--reset") == "BACKWARD\n"
    assert json.loads(schemas("show", "--id", second["id"])) == json.loads(schemas("show", "c/d"))
    assert '+      "name": "b",' in schemas("diff", "c/d")
    assert ["c/d", "2", str(second["id"]), "AVRO"] in map(str.split, schemas("list").splitlines())

    outer = file("4.avsc", avro({"name": "order", "type": "Order"}, name="Outer"))
    schemas("register", "outer", outer, "--reference", "Order=c/d:1")
    assert "Reference: Order=c/d:1" in schemas("show", "outer")

    assert schemas("delete", "c/d", "--version", 2) == "Deleted version 2 of c/d\n"
    listed = json.loads(schemas("list", "c/d", "--deleted", "--json"))
    assert [(each["version"], each["deleted"]) for each in listed] == [(1, False), (2, True)]
    schemas("delete", "c/d", "--version", 2, "--permanent")
    assert "not found" in schemas("show", "c/d", "--version", 2, status=1)
    assert "not found" in schemas("list", "missing", status=1)
    assert "not a valid subject" in schemas("config", "", "--compatibility", "NONE", status=1)
