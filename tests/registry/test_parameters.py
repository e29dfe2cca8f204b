"""The query parameters of Confluent's API, and the reads that search other contexts."""

import pytest

from kavka.testing import Kavka
from tests.registry.samples import LINE, ORDER
from tests.support.registry_client import RegistryClient, avro, versions

V1, V2 = avro("a"), avro("a", "b")
REFERENCES = [{"name": "shop.Line", "subject": "line", "version": 1}]


@pytest.fixture
def site(registry):
    registry.register(":.site:line", LINE)
    registry.register(":.site:orders-value", ORDER, references=REFERENCES)


def test_an_unqualified_subject_is_searched_in_other_contexts(registry, site):
    assert registry.get("/schemas/ids/2?subject=orders-value")["references"] == REFERENCES
    for version in ("1", "latest", "1?deleted=true"):
        assert registry.get(f"/subjects/line/versions/{version}")["subject"] == ":.site:line"
    assert registry.get("/subjects/line/versions/1/schema")["name"] == "Line"
    assert registry.get("/subjects/line/versions/1/referencedby") == [2]
    body = {"schema": ORDER, "references": REFERENCES}
    assert registry.call("POST", "/subjects/orders-value", body)["id"] == 2
    registry.register("orders-value", V1)  # here, the request's reference does not exist
    assert registry.call("POST", "/subjects/orders-value", body)["id"] == 2


def test_the_default_context_comes_first_and_other_requests_stay_in_it(registry, site):
    for path in (versions(":.other:line") + "/1", "/contexts/.other/subjects/line/versions/1"):
        assert registry.code("GET", path) == 40401
    assert registry.code("GET", "/subjects/line/versions") == 40401
    assert registry.code("DELETE", "/subjects/line/versions/1") == 40401
    assert registry.code("POST", "/subjects/line", {"schema": V1}) == 40401
    assert registry.call("POST", versions("line"), {"schema": LINE})["isNew"]
    assert registry.get("/subjects/line/versions/1")["subject"] == "line"
    registry.register(":.site:line", LINE.replace("string", "bytes"))
    assert registry.get("/subjects/line/versions/latest")["subject"] == "line"
    assert registry.get("/subjects/line/versions/2")["subject"] == ":.site:line"
    assert registry.code("GET", "/subjects/line/versions/3") == 40402


def test_an_id_means_the_schema_that_its_subject_has(registry, site):
    """Otherwise a record with the id of a lookup would be decoded with an unrelated schema."""
    assert registry.register("unrelated", V1) == 1
    assert registry.call("POST", "/subjects/line", {"schema": LINE})["id"] == 1
    registry.call("PUT", "/config/row", {"alias": "line"})
    for subject in ("line", "row"):
        assert registry.get(f"/schemas/ids/1?subject={subject}")["subject"] == ":.site:line"
    for query in ("", "?subject=unrelated", "?subject=orders-value"):
        assert registry.get(f"/schemas/ids/1{query}")["schema"] == V1


def test_a_writer_gets_no_id_that_readers_would_take_for_another_schema(registry):
    assert [registry.register(*each) for each in (("s", V1), (":.site:s", V2))] == [1, 1]
    assert registry.code("POST", "/subjects/s", {"schema": V2}) == 40403
    registry.call("DELETE", "/subjects/s")  # its id still means V1
    assert registry.code("GET", "/subjects/s/versions/latest") == 40401
    assert registry.get("/subjects/s/versions/1")["schema"] == V2  # a reference needs no id
    registry.call("DELETE", "/subjects/s?permanent=true")
    assert registry.call("POST", "/subjects/s", {"schema": V2})["id"] == 1
    assert registry.get("/subjects/s/versions/latest")["schema"] == V2


def test_a_deleted_namesake_is_not_found(registry):
    registry.register(":.site:s", V1)
    registry.call("DELETE", "/subjects/:.site:s")
    assert registry.code("GET", "/subjects/s/versions/1") == 40401
    assert registry.get("/subjects/s/versions/latest?deleted=true")["deleted"]
    registry.call("DELETE", "/subjects/:.site:s?permanent=true")
    assert registry.code("GET", "/subjects/s/versions/1?deleted=true") == 40401


@pytest.mark.parametrize("name", ["referenceFormat", "reference_format"])
def test_qualified_references(registry, site, name):
    for path in ("/schemas/ids/2?subject=:.site:&", versions(":.site:orders-value") + "/1?"):
        [reference] = registry.get(f"{path}{name}=qualified")["references"]
        assert reference == {**REFERENCES[0], "subject": ":.site:line"}


def test_deleted_versions_and_referrers(registry):
    registry.register("line", LINE)
    registry.register("s", ORDER, references=REFERENCES)
    registry.call("DELETE", "/subjects/s/versions/1")
    registry.register("s", V1)
    assert registry.get("/subjects/s/versions?deletedAsNegative=true") == [-1, 2]
    assert registry.get("/subjects/s/versions?deleted_only=True") == [1]
    registry.call("DELETE", "/subjects/line")
    assert registry.get("/subjects/line/versions/1/referencedby") == []
    assert registry.get("/subjects/line/versions/1/referencedby?deleted=true") == [2]


def test_filters_of_listings(registry, site):
    def listed(query):
        return [
            (each["subject"], each.get("aliases")) for each in registry.get(f"/schemas?{query}")
        ]

    registry.register("plain", V1)
    registry.register("secret", V1, ruleSet={"domainRules": [{"name": "a", "type": "ENCRYPT"}]})
    registry.call("PUT", "/config/short", {"alias": "plain"})
    assert listed("ruleType=ENCRYPT") == listed("subjectPrefix=s") == [("secret", None)]
    assert listed("subjectPrefix=s&aliases=true") == [("plain", ["short"]), ("secret", None)]
    for query in ("ruleType=CEL", "resourceType=topic", "associationType=key", "lifecycle=WEAK"):
        assert listed(query) == []
    assert listed("lifecycle=WEAK&lifecycle=NONE") == listed("") != []
    assert registry.get("/contexts?contextPrefix=.s") == [".site"]


def test_force_skips_only_the_compatibility_check(registry):
    registry.register("s", V1)
    assert registry.code("POST", versions("s"), {"schema": '"int"'}) == 409
    assert registry.call("POST", versions("s") + "?force=true", {"schema": '"int"'})["version"] == 2
    wrong_default = avro({"name": "a", "type": "int", "default": "x"})
    assert registry.code("POST", versions("s") + "?force=true", {"schema": wrong_default}) == 42201


def test_modes_are_deleted_recursively_within_one_context(registry):
    scopes = ["a", ":.site:", ":.site:a", ":.sites:a"]
    for scope in scopes:
        registry.call("PUT", f"/mode/{scope}", {"mode": "READONLY"})

    def read_only():
        modes = {each: registry.get(f"/mode/{each}?defaultToGlobal=true") for each in scopes}
        return [each for each in scopes if modes[each]["mode"] == "READONLY"]

    registry.call("DELETE", "/mode/:.site:?recursive=true")
    assert read_only() == ["a", ":.sites:a"]
    registry.call("DELETE", "/mode?recursive=true")
    assert read_only() == [":.sites:a"]


def test_protobuf_without_extensions(registry):
    text = """syntax = "proto2"; import "google/protobuf/descriptor.proto";
        import "confluent/meta.proto";
        extend google.protobuf.FieldOptions { optional string unit = 50000; }
        message M {
          optional int32 a = 1 [(unit) = "kg", deprecated = true, (confluent.field_meta).doc = "x"];
          extensions 100 to 199;
          extend M { optional int32 b = 100; }
        }"""
    registry.register("s", text, schemaType="PROTOBUF")
    plain = registry.get("/schemas/ids/1?format=ignore_extensions")["schema"]
    assert not any(word in plain for word in ("exten", "unit"))
    assert "deprecated = true" in plain and "(confluent.field_meta)" in plain
    assert registry.register("t", plain, schemaType="PROTOBUF") == 2


def test_unsupported_parameters_are_refused(registry):
    assert (
        "'logical'" in registry.error("POST", versions("s") + "?format=logical", {"schema": V1})[1]
    )
    assert registry.get("/subjects") == []
    registry.register("s", V1)
    for query in ("format=logical", "format=reslved", "findTags=PII"):
        for path in ("/schemas/ids/1", "/subjects/s/versions/1"):
            assert registry.code("GET", f"{path}?{query}") == 400
    for query in ("format=", "format=default", "format=serialized", "findTags="):
        assert registry.get(f"/schemas/ids/1?{query}")["schema"] == V1


def test_the_fixture_takes_the_registrys_settings():
    settings = {
        "schema.registry.compatibility.level": "FULL",
        "schema.registry.access.control.allow.origin": "*",
    }
    with Kavka(settings=settings) as broker:
        registry = RegistryClient(broker.schema_registry_url)
        broker.reset()
        assert registry.get("/config") == {"compatibilityLevel": "FULL"}
        page = {"Origin": "http://localhost:8000"}
        response = registry.send("POST", versions("s"), {"schema": V2}, page)
        assert response.status == 200
        assert response.headers["access-control-allow-origin"] == page["Origin"]
        assert "access-control-allow-credentials" not in response.headers
        assert registry.code("DELETE", "/subjects/s", None, page) == 403
