"""The requests that find a stored version, and those that must add one."""

import asyncio
import json

import fastavro
import pytest

from kavka.client.registry.client import Definition
from kavka.client.registry.client import RegistryClient as OwnClient
from kavka.client.registry.transport import URL, HttpTransport
from tests.support.registry_client import avro, versions

V1, V2 = avro("a"), avro("a", "b")
RULES = {"domainRules": [{"name": "hide", "kind": "TRANSFORM", "type": "ENCRYPT", "mode": "WRITE"}]}
OWNER = {"properties": {"owner": "billing"}}


def record(name, /, **fields):
    listed = [{"name": key, "type": kind} for key, kind in fields.items()]
    return {"type": "record", "name": name, "namespace": "shop", "fields": listed}


def referring(schema, *names, version=1):
    references = [{"name": f"shop.{each}", "subject": each, "version": version} for each in names]
    return {"schema": json.dumps(schema), "references": references}


CITY = record("City", name="string")
ADDRESS = record("Address", city="shop.City")
BY_REFERENCE = referring(record("Order", to="shop.Address", via="shop.City"), "Address", "City")
INLINED = {"schema": json.dumps(record("Order", to=record("Address", city=CITY), via="shop.City"))}


@pytest.fixture
def parts(registry):
    registry.register("City", json.dumps(CITY))
    registry.register("Address", **referring(ADDRESS, "City"))


def post(registry, subject, body, query=""):
    found = registry.call("POST", versions(subject) + query, body)
    return found["version"], found["id"], found["isNew"]


@pytest.mark.parametrize("query", ["", "?normalize=true"])
def test_a_schema_with_its_references_written_out_is_the_same(registry, parts, query):
    assert post(registry, "s", BY_REFERENCE) == (1, 3, True)
    assert registry.call("POST", f"/subjects/s{query}", INLINED)["id"] == 3
    assert post(registry, "s", INLINED, query) == (1, 3, False)
    other = {"schema": INLINED["schema"].replace("string", "bytes")}
    assert registry.code("POST", f"/subjects/s{query}", other) == 40403


@pytest.mark.parametrize("forms", [(BY_REFERENCE, INLINED), (INLINED, BY_REFERENCE)])
def test_each_form_keeps_its_id_in_a_subject_that_has_both(registry, parts, forms):
    registry.call("PUT", "/mode/s", {"mode": "IMPORT"})  # stores the texts with their spaces
    for number, form in enumerate(forms, 1):
        assert post(registry, "s", {**form, "id": 10 + number}) == (number, 10 + number, True)
    registry.call("DELETE", "/mode/s")
    for number, form in enumerate(forms, 1):
        respelled = {**form, "schema": json.dumps(json.loads(form["schema"]), indent=1)}
        for body in (form, respelled):
            assert post(registry, "s", body) == (number, 10 + number, False)
            assert registry.call("POST", "/subjects/s", body)["id"] == 10 + number


def test_the_resolved_format_needs_no_references(registry, parts):
    added = registry.call("POST", versions("s") + "?format=resolved", BY_REFERENCE)
    paths = ("/schemas/ids/3", f"/schemas/guids/{added['guid']}", "/subjects/s/versions/latest")
    texts = {registry.get(f"{path}?format=resolved")["schema"] for path in paths}
    assert texts == {added["schema"]}
    text = registry.get("/subjects/s/versions/1/schema?format=RESOLVED")
    assert fastavro.parse_schema(text) == fastavro.parse_schema(json.loads(INLINED["schema"]))
    assert "string" not in registry.get("/schemas/ids/3")["schema"]


def test_a_name_with_two_definitions_is_not_resolved(registry, parts):
    registry.call("PUT", "/config", {"compatibility": "NONE"})
    registry.register("City", json.dumps(record("City", code="int")))
    newer = {"name": "shop.City", "subject": "City", "version": 2}
    body = {**BY_REFERENCE, "references": [BY_REFERENCE["references"][0], newer]}
    registry.register("s", **body)
    _, message = registry.error("GET", "/subjects/s/versions/1?format=resolved")
    assert "'shop.City' has two different definitions" in message
    assert registry.code("POST", "/subjects/s", INLINED) == 40403


def test_a_schema_that_is_too_deep_to_resolve_stays_usable(registry):
    previous = []
    for level in range(4):
        kind = f"shop.L{level - 1}" if previous else "int"
        for _ in range(40):
            kind = {"type": "array", "items": kind}
        body = referring(record(f"L{level}", items=kind), *previous)
        registry.register(f"L{level}", **body)
        previous = [f"L{level}"]
    assert "too complex" in registry.error("GET", "/schemas/ids/4?format=resolved")[1]
    assert registry.register("L3", **body) == 4
    assert registry.code("POST", "/subjects/L3", {"schema": V1}) == 40403


def test_version_minus_one_makes_a_schema_the_latest(registry):
    assert [registry.register("s", each) for each in (V1, V2, V1)] == [1, 2, 1]
    rollback = {"schema": V1, "version": -1}
    assert post(registry, "s", rollback) == (3, 1, True)
    assert post(registry, "s", rollback) == (3, 1, False)
    assert registry.get("/subjects/s/versions/latest")["schema"] == V1
    assert post(registry, "s", {"schema": V2, "version": 0}) == (2, 2, False)
    assert post(registry, "new", rollback) == (1, 1, True)


def test_a_rollback_is_checked_like_any_new_version(registry):
    required = avro("a", {"name": "b", "type": "int"})
    registry.register("s", required)
    registry.register("s", V1)
    assert registry.code("POST", versions("s"), {"schema": required, "version": -1}) == 409


@pytest.mark.parametrize("kind", ["default", "override"])
@pytest.mark.parametrize(("field", "value"), [("RuleSet", RULES), ("Metadata", OWNER)])
def test_a_version_must_have_what_the_config_demands(registry, kind, field, value):
    assert post(registry, "s", {"schema": V1}) == (1, 1, True)
    registry.call("PUT", "/config", {kind + field: value})
    assert post(registry, "s", {"schema": V1}) == (2, 2, True)
    assert value in registry.get("/schemas/ids/2").values()
    # A producer with an older schema adds nothing, even after the contract has grown.
    more = {"metadata": {"properties": {"team": "a"}}}
    assert post(registry, "s", {"schema": V2, **more}) == (3, 3, True)
    assert post(registry, "s", {"schema": V1}) == (2, 2, False)


def test_confluents_version_property_follows_the_version(registry):
    def numbered(number):
        return {"properties": {**OWNER["properties"], "confluent:version": str(number)}}

    registry.register("s", V1, metadata=numbered(1))
    assert post(registry, "s", {"schema": V1, "metadata": OWNER}) == (1, 1, False)
    registry.register("s", V2)
    assert registry.get("/subjects/s/versions/2")["metadata"] == numbered(2)
    assert post(registry, "s", {"schema": V1, "metadata": numbered(3)}) == (3, 3, True)
    assert post(registry, "s", {"schema": V1, "metadata": numbered(1)}) == (1, 1, False)


def test_an_import_does_not_confirm_another_guid(registry):
    registry.call("PUT", "/mode", {"mode": "IMPORT"})
    body = {"schema": V1, "id": 7, "version": 1, "guid": "0" * 31 + "1"}
    assert [post(registry, "s", body)[2] for _ in range(2)] == [True, False]
    other = {**body, "guid": "0" * 31 + "2"}
    assert "already has the GUID" in registry.error("POST", versions("s"), other)[1]


def test_the_own_client_learns_whether_it_added_a_version(registry):
    async def register():
        client = OwnClient(HttpTransport({URL: registry.url}))
        return (await client.register("s", Definition(V1))).is_new

    assert [asyncio.run(register()) for _ in range(2)] == [True, False]
