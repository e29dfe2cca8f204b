"""The console's message and schema pages, with the built-in registry and with an external one."""

import html
import http.client
import json
import re
from urllib.parse import urlencode

import pytest
from confluent_kafka.schema_registry import Schema

from kavka.client.producer import ProducerRecord
from tests.serde.conftest import ADMIN, log_in, settings, submit
from tests.support.broker_process import running_broker, wait_for
from tests.support.cli import kavka
from tests.support.record_samples import read, write
from tests.support.registry_client import avro


def decoded(browser, topic, deserializer="auto", **query):
    query = urlencode({"values": "true", "value_deserializer": deserializer, **query})
    response = browser.get(f"/api/v1/topics/{topic}/records?{query}")
    assert response.status == 200, response.text
    return [each["value"]["decoded"] for each in response.json["records"]]


def text_of(response):
    return html.unescape(re.sub(r"<[^>]+>", "", response.text))


def allow_alice(broker, *arguments):
    done = kavka(broker, "acls", "--add", "--allow-principal", "User:alice", *arguments)
    assert done.returncode == 0, done.stderr


def test_searches_decode_and_filter(admin, sample):
    found = decoded(admin, sample.topic, where="city ~ Köln", limit=2)
    assert [(each["format"], json.loads(each["text"])) for each in found] == [
        (sample.topic, sample.as_json)
    ] * 2
    assert [type(each["schema_id"]) for each in found] == [int, str]
    assert not decoded(admin, sample.topic, where="city = Bonn")
    assert "Köln &lt;b&gt;" in admin.get(f"/topics/{sample.topic}/messages").text


@pytest.mark.parametrize("offset", [0, 1])
def test_a_message_links_to_its_schema(admin, samples, offset):
    page = admin.get(f"/topics/protobuf/messages/0/{offset}").text
    link = html.unescape(re.search(r'href="(/schemas:find[^"]+)"', page)[1])
    target = admin.get(link).headers["location"]
    assert target == "/schemas/protobuf-value?version=1"
    schema = admin.get(target)
    assert "string city = 1;" in text_of(schema)
    assert 'href="/schemas/shop%2Fline.proto?version=1"' in schema.text
    assert "sint64 n = 1;" in text_of(admin.get("/schemas/shop%2Fline.proto?version=1"))


def test_undecodable_data_is_shown_as_bytes_with_the_reason(broker, admin, samples):
    valid = read(broker, "avro")[0].value
    long = (1_700_000_000_000).to_bytes(8)
    values = [valid[:-1], b"\0\0\1\0\0payload", long, b"text"]
    write(broker, "damaged", [ProducerRecord(each) for each in values])
    truncated, unknown, number, text = decoded(admin, "damaged")
    assert (truncated["format"], truncated["text"]) == ("bytes", valid[:-1].hex())
    assert "does not match schema" in truncated["error"]
    assert "not found" in unknown["error"]
    assert (number["format"], number["error"], text["format"]) == ("bytes", None, "string")
    assert decoded(admin, "damaged", "schema")[3]["error"] == "The data has no schema id"


def test_the_form_encodes(broker, admin, sample):
    fields = {"value_format": "schema", "value_message": sample.message}
    path, headers = f"/topics/{sample.topic}/messages", "__value_schema_id: stale"
    sent = submit(admin, path, value=json.dumps(sample.as_json), headers=headers, **fields)
    assert sent.status == 303, text_of(sent)
    assert sample.read(read(broker, sample.topic)[-1]) == sample.value
    rejected = submit(admin, path, value='{"city": 7}', **fields)
    assert "does not match schema" in text_of(rejected)
    assert '{"city": 7}' in text_of(rejected)


def test_the_live_tail_decodes(broker, admin, samples):
    write(broker, "tailed", [])
    connection = http.client.HTTPConnection(admin.url.netloc, timeout=120)
    cookie = "; ".join(f"{name}={value}" for name, value in admin.cookies.items())
    path = "/topics/tailed/messages:stream?where=line.price>19"
    connection.request("GET", path, headers={"cookie": cookie})
    with connection.getresponse() as events:
        fields = {"value_format": "schema", "value_subject": "avro-value"}
        value = json.dumps(samples["avro"].as_json)
        assert submit(admin, "/topics/tailed/messages", value=value, **fields).status == 303
        event = next(line for line in events if line.startswith(b"data:"))
    connection.close()
    assert "Köln &lt;b&gt;" in json.loads(event[5:])["rows"]


def exported(browser, topic):
    task = browser.send("POST", "/api/v1/exports", {"topic": topic, "value_deserializer": "schema"})
    path = f"/api/v1/exports/{task.json['id']}/file"
    wait_for("the export", lambda: browser.request("HEAD", path).status == 200, 120)
    return [json.loads(line) for line in browser.get(path).text.splitlines()]


def test_an_export_decodes(admin, samples):
    first = exported(admin, "avro")[0]
    assert json.loads(first["decoded_value"]["text"]) == samples["avro"].as_json


@pytest.mark.long
def test_an_export_of_records_that_grow_when_decoded_is_complete(broker, admin, registry):
    schema = {"type": "enum", "name": "Long", "symbols": ["A" * 1000]}
    array = Schema(json.dumps({"type": "array", "items": schema}), "AVRO")
    prefix = b"\0" + registry.register_schema("growing-value", array).to_bytes(4)
    symbols = b"\xd0\x0f" + bytes(1000) + b"\0"  # one block of 1,000 items, or 1 MB as JSON
    write(broker, "growing", [ProducerRecord(prefix + symbols)] * 20)
    rows = exported(admin, "growing")
    assert [(each["offset"], each["decoded_value"]["format"]) for each in rows] == [
        (offset, "avro") for offset in range(20)
    ]


def test_a_subject_from_registration_to_permanent_deletion(admin):
    subject, path = "a/<b>", "/schemas/a%2F%3Cb%3E"

    def send(schema, do):
        return submit(admin, "/schemas:new", subject=subject, schema=schema, do=do)

    required = avro("a", {"name": "b", "type": "int"})
    assert "line 1, column 2" in text_of(send("{", "register"))
    assert send(avro("a"), "register").headers["location"].startswith(f"{path}?version=1")
    assert "cannot read data of version 1" in text_of(send(required, "check"))
    assert "This schema is compatible" in text_of(send(avro("a", "b"), "check"))
    assert "cannot read data of version 1" in text_of(send(required, "register"))
    assert submit(admin, path, do="level", level="NONE").status == 303
    assert send(required, "register").status == 303
    assert re.search(
        r'class="added">\+ +&#34;name&#34;: &#34;b&#34;', admin.get(f"{path}/diff").text
    )
    assert f'href="{path}">a/&lt;b&gt;' in admin.get("/schemas").text

    assert submit(admin, f"{path}?version=2", do="delete").status == 200  # asks for confirmation
    assert "This version is deleted" not in admin.get(f"{path}?version=2").text
    assert submit(admin, f"{path}?version=2", do="delete", sure="yes").status == 303
    assert "This version is deleted" in admin.get(f"{path}?version=2").text
    assert submit(admin, path, do="delete", sure="yes").status == 303
    assert path not in admin.get("/schemas").text
    assert path in admin.get("/schemas?deleted=true").text
    assert "Delete permanently" in admin.get(path).text
    assert submit(admin, path, do="purge", sure="yes").status == 303
    assert admin.get(path).status == 404


def test_the_cache_does_not_bypass_acls(broker, admin, samples):
    write(broker, "copied", [ProducerRecord(read(broker, "avro")[0].value)])
    allow_alice(broker, "--topic", "copied", "--operation", "Read")
    alice = log_in(broker, "alice")
    assert decoded(admin, "copied")[0]["format"] == "avro"
    assert "Not authorized" in decoded(alice, "copied")[0]["error"]
    assert "avro-value" not in alice.get("/schemas").text
    assert alice.get("/schemas/avro-value").status == 403


@pytest.mark.long
def test_an_external_registry_decodes_and_requires_roles(broker, samples, tmp_path):
    external = settings(
        management_schema_registry_url=broker.registry_url,
        management_schema_registry_basic_auth_user_info=ADMIN,
    )
    with running_broker(tmp_path / "data", external) as other:
        write(other, "avro", [ProducerRecord(read(broker, "avro")[0].value)])
        allow_alice(other, "--topic", "avro", "--operation", "Read")
        alice = log_in(other, "alice")
        assert json.loads(decoded(alice, "avro")[0]["text"]) == samples["avro"].as_json
        assert alice.get("/schemas").status == 403

        allow_alice(other, "--cluster", "--operation", "Describe", "--operation", "DescribeConfigs")
        assert "avro-value" in alice.get("/schemas").text
        denied = submit(alice, "/schemas/avro-value", do="delete", sure="yes")
        assert "requires the operator role" in denied.text
        denied = submit(alice, "/schemas:new", subject="s", schema='"int"', do="register")
        assert "requires the operator role" in denied.text
        assert "requires the admin role" in submit(alice, "/schemas:level", level="NONE").text
