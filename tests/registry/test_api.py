"""The REST API's routes, rules and error codes, in the fixture and in a broker process."""

import hashlib
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from uuid import UUID

import pytest

from kavka.management.registry import limits
from kavka.management.registry import parsing as registry_parsing
from kavka.schemas import parsing
from kavka.schemas.limits import MAX_REFERENCE_DEPTH, MAX_SCHEMA_BYTES
from kavka.testing import Kavka
from tests.support.broker_process import free_port, running_broker
from tests.support.registry_client import RegistryClient, avro, basic, versions

V1, V2, V3 = avro("a"), avro("a", "b"), avro("a", "b", "c")
REQUIRED = avro("a", {"name": "required", "type": "int"})
LINE = avro("n", name="Line")
WITH_LINE = avro({"name": "line", "type": "Line"})
PROTO = 'syntax = "proto3"; message Order { int32 id = 1; }'


def serving(directory):
    """Yield a client of the registry of a new broker process."""
    address = f"127.0.0.1:{free_port()}"
    with running_broker(directory / "data", {"schema.registry.listener": address}):
        yield RegistryClient(f"http://{address}")


@pytest.fixture
def new_server(tmp_path):
    yield from serving(tmp_path)


@pytest.fixture(scope="module")
def used_server(tmp_path_factory):
    yield from serving(tmp_path_factory.mktemp("registry"))


@pytest.fixture
def in_process(k):
    """The fixture's registry, which a test can patch."""
    return RegistryClient(k.schema_registry_url)


@pytest.fixture(params=["in_process", pytest.param("new_server", marks=pytest.mark.long)])
def registry(request):
    """An empty registry. A server never reuses an id, so each test needs a new one."""
    return request.getfixturevalue(request.param)


@pytest.fixture(params=["in_process", "used_server"])
def used(request):
    """A registry whose only schema is V1, in the subject ``a``."""
    client = request.getfixturevalue(request.param)
    client.register("a", V1)
    return client


def reference(subject, version=1, name="Line"):
    return [{"name": name, "subject": subject, "version": version}]


def test_versions_count_per_subject_and_ids_per_schema(registry):
    assert [registry.register("a", each) for each in (V1, V2, V1)] == [1, 2, 1]
    assert registry.register("dir/b ü", json.dumps(json.loads(V2), indent=2)) == 2
    assert registry.get("/subjects") == ["a", "dir/b ü"]
    assert registry.get("/subjects?offset=1&limit=1") == ["dir/b ü"]
    assert registry.get("/subjects?subjectPrefix=dir") == ["dir/b ü"]
    assert registry.get("/subjects/a/versions") == [1, 2]
    assert registry.get("/schemas/ids/2/subjects") == ["a", "dir/b ü"]
    assert registry.get("/schemas/ids/2/versions")[1] == {"subject": "dir/b ü", "version": 1}
    assert registry.get("/schemas/ids/1?fetchMaxId=True")["maxId"] == 2
    assert [each["id"] for each in registry.get("/schemas?latestOnly=true")] == [2, 2]
    latest = registry.get("/subjects/a/versions/latest")
    assert (latest["version"], latest["id"], latest["schema"]) == (2, 2, V2)
    assert latest == registry.get("/subjects/a/versions/-1")
    assert latest == registry.call("POST", "/subjects/a", {"schema": V2, "unknown": 1})
    assert registry.send("GET", "/schemas/ids/1/schema").data.decode() == V1
    assert registry.send("GET", "/subjects/a/versions/2/schema").data.decode() == V2


def test_the_guid_is_the_md5_of_the_text_and_the_references(registry):
    registry.register("line", LINE)
    registry.register("order", WITH_LINE, references=reference("line", -1))
    guid = UUID(hashlib.md5(WITH_LINE.encode() + b"Lineline\0\0\0\1").hexdigest())
    assert registry.get(f"/schemas/guids/{guid}")["references"] == reference("line")
    assert registry.get(f"/schemas/guids/{guid}/ids") == [{"context": ".", "id": 2}]


@pytest.mark.parametrize(
    ("method", "path", "body", "code"),
    [
        ("GET", "/subjects/b/versions", None, 40401),
        ("POST", "/subjects/b", {"schema": V1}, 40401),
        ("DELETE", "/subjects/b", None, 40401),
        ("GET", "/subjects/a/versions/2", None, 40402),
        ("POST", "/compatibility/subjects/a/versions/2", {"schema": V1}, 40402),
        ("POST", "/subjects/a", {"schema": V2}, 40403),
        ("GET", "/schemas/ids/2", None, 40403),
        ("GET", "/schemas/ids/" + "9" * 5000, None, 40403),
        ("GET", "/schemas/guids/nonsense", None, 40403),
        ("DELETE", "/subjects/a?permanent=true", None, 40405),
        ("DELETE", "/subjects/a/versions/1?permanent=true", None, 40407),
        ("GET", "/config/a", None, 40408),
        ("DELETE", "/config/a", None, 40401),
        ("GET", "/mode/a", None, 40409),
        ("POST", versions("a"), {"schema": REQUIRED}, 409),
        ("POST", versions("a"), {"schema": "{}", "schemaType": "JSON"}, 409),
        ("POST", versions("a"), {}, 42201),
        ("POST", versions("a"), {"schema": V2, "schemaType": "XML"}, 42201),
        ("POST", versions("a"), {"schema": V2, "version": 5}, 42201),
        ("POST", versions("b"), {"schema": WITH_LINE, "references": reference("line")}, 42201),
        ("GET", "/subjects/a/versions/0", None, 42202),
        ("GET", "/subjects/a/versions/2147483648", None, 42202),
        ("PUT", "/config", {"compatibility": "SIDEWAYS"}, 42203),
        ("PUT", "/config", {"compatibilityPolicy": "LENIENT"}, 42203),
        ("PUT", "/config", {"validateRules": True}, 42203),
        ("PUT", "/config", {"compatibilty": "NONE"}, 42203),
        ("POST", versions("a"), {"schema": V2, "schemaTagsToAdd": [{"tags": ["PII"]}]}, 42201),
        ("PUT", "/mode", {"mode": "FORWARD"}, 42204),
        ("PUT", "/mode", {"mode": "IMPORT"}, 42205),
        ("POST", versions("a"), {"schema": V2, "id": 7}, 42205),
        ("POST", versions("a\n"), {"schema": V1}, 42208),
        ("POST", versions("__GLOBAL"), {"schema": V1}, 42208),
        ("POST", versions(":.context:"), {"schema": V1}, 42208),
        ("POST", versions("s" * 513), {"schema": V1}, 42208),
        ("POST", versions("a"), {"schema": {"type": "int"}}, 422),
        ("POST", versions("a"), b"{", 400),
        ("POST", versions("a"), b'{"schema": "\xff"}', 400),
        ("POST", versions("a"), b'{"schema": "\\ud800"}', 400),
        ("POST", versions("a"), b'{"other": ' + b"[" * 200_000, 400),
        ("GET", "/subjects?limit=many", None, 400),
        ("GET", "/subjects/%ff/versions", None, 400),
        ("GET", "/exporters", None, 404),
        ("PATCH", "/config", None, 405),
    ],
    ids=lambda value: str(value)[:30],
)
def test_errors_have_confluents_codes_and_change_nothing(used, method, path, body, code):
    before = used.get("/schemas?deleted=true")
    assert used.code(method, path, body) == code
    assert used.get("/schemas?deleted=true") == before


@pytest.mark.parametrize(
    ("method", "path", "body", "opening"),
    [
        ("GET", "/schemas/ids/2", None, "Schema 2 not found"),
        ("GET", "/subjects/a/versions/0", None, "The specified version '0' is not a valid version"),
        ("GET", "/config/a", None, "Subject 'a' does not have subject-level compatibility"),
        ("DELETE", "/subjects/a?permanent=true", None, "Subject 'a' was not deleted first"),
        ("PUT", "/config", {"compatibility": "SIDEWAYS"}, "Invalid compatibility level"),
        ("POST", versions("a"), {"schema": REQUIRED}, "Schema being registered is incompatible"),
    ],
)
def test_errors_open_with_the_phrases_that_clients_match(used, method, path, body, opening):
    assert used.error(method, path, body)[1].startswith(opening)


@pytest.mark.parametrize(
    "headers", [basic("", ""), basic("key", "secret"), {"Authorization": "Bearer elsewhere"}]
)
def test_a_registry_without_users_ignores_credentials(used, headers):
    for _ in range(6):  # more than the login throttle allows
        assert used.send("GET", "/subjects", headers=headers).status == 200


def test_an_invalid_schema_is_reported_with_the_place(registry):
    body = {"schema": avro({"name": "a", "type": "integer"})}
    assert "#/fields/0/type" in registry.error("POST", versions("a"), body)[1]
    body = {"schema": 'syntax = "proto3";\nmessage {', "schemaType": "PROTOBUF"}
    assert "line 2" in registry.error("POST", versions("a"), body)[1]


def test_a_missing_library_is_named(in_process, monkeypatch):
    registry = in_process
    monkeypatch.setattr(parsing, "find_spec", lambda name: None)
    body = {"schema": '{"title": "not cached"}', "schemaType": "JSON"}
    assert "pip install 'kavka[registry]'" in registry.error("POST", versions("a"), body)[1]
    assert registry.register("a", V1) == 1


def test_compatibility_follows_the_level(registry):
    without_a, other_a = avro("b"), avro({"name": "a", "type": "string", "default": ""})
    for each in (V1, without_a):
        registry.register("s", each)
    check, body = "/compatibility/subjects/s/versions", {"schema": other_a}
    assert registry.call("POST", check, body) == {"is_compatible": True}
    assert registry.call("POST", f"{check}/1", body) == {"is_compatible": False}
    assert registry.call("POST", "/compatibility/subjects/new/versions/latest", body)[
        "is_compatible"
    ]

    level = {"compatibility": "FULL_TRANSITIVE"}
    assert registry.call("PUT", "/config", level) == level
    assert registry.get("/config/s?defaultToGlobal=true") == {
        "compatibilityLevel": "FULL_TRANSITIVE"
    }
    (reason, *_) = registry.call("POST", f"{check}?verbose=true", body)["messages"]
    assert "version 1" in reason
    assert reason in registry.error("POST", versions("s"), body)[1]
    assert not registry.call("POST", f"{check}?verbose=true", {"schema": "?"})["is_compatible"]

    registry.call("PUT", "/config/s", {"compatibility": "none"})
    assert registry.register("s", other_a) == 3
    assert registry.call("DELETE", "/config/s") == {"compatibilityLevel": "NONE"}
    registry.call("DELETE", "/config")
    assert registry.get("/config") == {"compatibilityLevel": "BACKWARD"}


def test_normalization_merges_equivalent_schemas(registry):
    first, second = '{"type":"string","title":"a"}', '{"title":"a","type":"string"}'
    assert registry.register("plain", first, schemaType="JSON") == 1
    body = {"schema": second, "schemaType": "JSON"}
    assert registry.code("POST", "/subjects/plain", body) == 40403
    assert registry.call("POST", "/subjects/plain?normalize=true", body)["id"] == 1
    registry.call("PUT", "/config/normal", {"normalize": True})
    assert {registry.register("normal", each, schemaType="JSON") for each in (first, second)} == {2}
    assert registry.get("/config/normal") == {"compatibilityLevel": "BACKWARD", "normalize": True}


def test_protobuf_text_and_descriptor_are_one_schema(registry):
    registry.register("a", PROTO, schemaType="PROTOBUF")
    descriptor = registry.get("/schemas/ids/1?format=serialized")["schema"]
    assert "message" not in descriptor
    assert registry.register("b", descriptor, schemaType="PROTOBUF") == 1


def test_soft_deletion_keeps_ids_and_permanent_deletion_never_reuses_them(registry):
    for each in (V1, V2):
        registry.register("s", each)
    registry.call("PUT", "/config/s", {"compatibility": "FULL"})
    assert registry.call("DELETE", "/subjects/s/versions/latest") == 2
    assert registry.code("DELETE", "/subjects/s/versions/2") == 40406
    assert registry.get("/subjects/s/versions") == [1]
    assert registry.get("/subjects/s/versions?deletedOnly=true") == [2]
    assert registry.get("/subjects/s/versions/2?deleted=true")["deleted"]
    assert registry.get("/schemas/ids/2")["schema"] == V2

    assert registry.register("s", V2) == 2
    assert registry.get("/subjects/s/versions?deleted=true") == [1, 3]
    assert registry.call("DELETE", "/subjects/s") == [1, 3]
    assert registry.code("DELETE", "/subjects/s") == 40404
    assert (registry.get("/subjects"), registry.get("/subjects?deleted=true")) == ([], ["s"])
    assert registry.call("DELETE", "/subjects/s?permanent=true") == [1, 3]
    assert registry.code("GET", "/schemas/ids/2") == 40403
    assert registry.code("GET", "/config/s") == 40408
    assert registry.register("s", V3) == 3
    assert registry.get("/subjects/s/versions") == [1]


def test_a_referenced_version_cannot_be_deleted(registry):
    registry.register("line", LINE)
    registry.register("order", WITH_LINE, references=reference("line"))
    assert registry.get("/subjects/line/versions/1/referencedby") == [2]
    assert registry.code("DELETE", "/subjects/line") == 42206
    assert registry.code("DELETE", "/subjects/line/versions/1") == 42206
    registry.call("DELETE", "/subjects/order")
    registry.call("DELETE", "/subjects/line")
    assert registry.code("DELETE", "/subjects/line?permanent=true") == 42206
    body = {"schema": WITH_LINE, "references": reference("line")}
    assert registry.code("POST", versions("other"), body) == 42201


def test_read_only_mode_still_returns_known_schemas(registry):
    registry.register("s", V1)
    assert registry.call("PUT", "/mode", {"mode": "READONLY"}) == {"mode": "READONLY"}
    assert registry.register("s", V1) == 1
    assert registry.code("POST", versions("s"), {"schema": V2}) == 42205
    assert registry.code("DELETE", "/subjects/s") == 42205
    assert registry.code("PUT", "/config/s", {"compatibility": "NONE"}) == 42205
    registry.call("PUT", "/mode/s", {"mode": "READWRITE"})
    assert registry.register("s", V2) == 2


def test_import_keeps_ids_versions_guids_and_texts(registry):
    legacy = json.dumps(json.loads(avro({"name": "a", "type": "int", "default": None})), indent=1)
    guid = str(UUID(int=5))
    registry.call("PUT", "/mode", {"mode": "IMPORT"})
    assert registry.register("s", legacy, id=40, version=3, guid=guid) == 40
    assert registry.register("s", legacy, id=40, version=3) == 40
    assert registry.register("s", '"int"', id=20, version=1) == 20
    assert registry.register("p", PROTO, id=30, schemaType="PROTOBUF") == 30
    assert registry.code("POST", versions("t"), {"schema": V1, "id": 40}) == 42207
    assert registry.code("POST", versions("t"), {"schema": V1, "id": 41, "guid": guid}) == 42207
    assert registry.code("POST", versions("s"), {"schema": V1, "id": 41, "version": 3}) == 42205
    assert registry.code("POST", versions("t"), {"schema": V1}) == 42205

    registry.call("PUT", "/mode", {"mode": "READWRITE"})
    assert registry.get(f"/schemas/guids/{guid}")["schema"] == legacy
    assert registry.register("s", json.dumps(json.loads(legacy))) == 40
    descriptor = registry.get("/schemas/ids/30?format=serialized")["schema"]
    assert registry.register("p", descriptor, schemaType="PROTOBUF") == 30
    assert registry.register("s", V2) == 41
    assert registry.get("/subjects/s/versions") == [1, 3, 4]


def test_import_keeps_the_id_of_a_schema_that_cannot_be_parsed(registry):
    odd = avro({"name": "a", "type": "Missing"})
    registry.call("PUT", "/mode", {"mode": "IMPORT"})
    assert registry.register("s", odd, id=7) == 7
    for body in ({"schema": " "}, {"schema": V1, "schemaType": "XML"}):
        assert registry.code("POST", versions("t"), {**body, "id": 8}) == 42201
    registry.call("PUT", "/mode", {"mode": "READWRITE"})
    assert registry.get("/schemas/ids/7")["schema"] == odd
    assert registry.register("s", odd) == 7
    assert "level to NONE" in registry.error("POST", versions("s"), {"schema": V1})[1]


def test_validate_new_schemas_decides_only_about_new_texts(registry):
    legacy = avro({"name": "a", "type": "int", "default": None})
    assert registry.code("POST", versions("s"), {"schema": legacy}) == 42201
    registry.call("PUT", "/config/s", {"validateNewSchemas": False, "validateRules": None})
    assert registry.get("/config/s")["validateNewSchemas"] is False
    assert registry.register("s", legacy) == 1
    registry.call("DELETE", "/config/s")
    assert registry.register("s", legacy, metadata={"properties": {"owner": "billing"}}) == 2


def test_large_schemas_do_not_hold_up_small_ones(in_process, monkeypatch):
    started, release, parse = threading.Event(), threading.Event(), registry_parsing.parse_schema

    def slow_if_large(kind, text, references, strict):
        if len(text) > 100_000:
            started.set()
            release.wait()
        return parse(kind, text, references, strict=strict)

    monkeypatch.setattr(registry_parsing, "parse_schema", slow_if_large)
    with ThreadPoolExecutor(3) as clients:
        large = [clients.submit(in_process.register, name, V2 + " " * 100_000) for name in "xyz"]
        try:
            assert started.wait(60)
            for number in range(10):  # by then, all large requests have arrived
                in_process.register(f"s{number}", avro(f"field{number}"))
        finally:
            release.set()
    assert {each.result() for each in large} == {11}


def test_entering_import_mode_frees_the_ids_of_deleted_subjects(registry):
    registry.register("s", V1)
    registry.call("DELETE", "/subjects/s")
    registry.call("PUT", "/mode", {"mode": "IMPORT"})
    assert registry.register("s", V2, id=1, version=1) == 1


def test_contexts_have_their_own_ids_and_settings(registry):
    registry.register("s", V1)
    registry.call("PUT", "/config", {"compatibility": "NONE"})
    assert registry.call("POST", "/contexts/.test" + versions("line"), {"schema": LINE})["id"] == 1
    assert registry.register(":.test:s", WITH_LINE, references=reference("line")) == 2
    assert registry.get("/contexts") == [".", ".test"]
    assert registry.get("/contexts/test/subjects") == [":.test:line", ":.test:s"]
    assert registry.get("/subjects?subjectPrefix=:*:s") == [":.test:s", "s"]
    assert registry.get("/subjects/:.:s/versions/1")["subject"] == "s"
    assert registry.get("/contexts/.test/schemas/ids/1")["schema"] == LINE
    assert registry.get("/schemas/ids/1?subject=:.test:")["schema"] == LINE
    assert registry.get("/schemas/ids/2?subject=s")["schema"] == WITH_LINE
    assert registry.code("GET", "/schemas/ids/2") == 40403

    assert registry.get("/contexts/.test/config") == {"compatibilityLevel": "BACKWARD"}
    registry.call("PUT", "/config/:.__GLOBAL:", {"compatibility": "FULL"})
    assert registry.get("/config/:.test:") == {"compatibilityLevel": "FULL"}
    assert registry.code("DELETE", "/contexts/.test") == 42211
    for subject in ("s", "line"):
        for permanent in ("false", "true"):
            registry.call("DELETE", f"/subjects/:.test:{subject}?permanent={permanent}")
    registry.call("DELETE", "/contexts/.test")
    assert registry.get("/contexts") == ["."]


def test_an_alias_stands_for_its_subject(registry):
    registry.call("PUT", "/config/alias", {"alias": "real"})
    registry.register("alias", V1)
    assert registry.get("/subjects") == ["real"]
    assert registry.get("/subjects/alias/versions/1")["subject"] == "real"


def test_data_contracts_are_inherited_and_can_group_versions(registry):
    rules = {"domainRules": [{"name": "positive", "kind": "CONDITION", "expr": "message.a > 0"}]}
    registry.call(
        "PUT",
        "/config/s",
        {"compatibilityGroup": "major", "defaultMetadata": {"properties": {"owner": "shop"}}},
    )
    registry.register("s", V1, metadata={"properties": {"major": "1"}}, ruleSet=rules)
    assert registry.register("s", V1) == 1
    assert registry.register("s", V2) == 2
    second = registry.get("/subjects/s/metadata?key=major&value=1&key=owner&value=shop")
    assert (second["version"], second["ruleSet"]) == (2, rules)
    assert registry.code("POST", versions("s"), {"schema": REQUIRED}) == 409
    assert registry.register("s", REQUIRED, metadata={"properties": {"major": "2"}}) == 3
    only_rules = registry.call("POST", versions("s"), {"ruleSet": {}})
    assert (only_rules["id"], only_rules["schema"]) == (4, REQUIRED)
    assert "ruleSet" not in only_rules


def test_large_requests_are_refused(registry):
    for size in (MAX_SCHEMA_BYTES, limits.MAX_BODY_BYTES - 14):
        assert registry.code("POST", versions("s"), {"schema": " " * (size + 1)}) == 42209
    metadata = {"properties": {"a": "x" * limits.MAX_CONTRACT_BYTES}}
    assert registry.code("POST", versions("s"), {"schema": V1, "metadata": metadata}) == 42209
    assert registry.code("PUT", "/config", {"defaultMetadata": metadata}) == 42209


@pytest.mark.parametrize(
    ("limit", "value"), [("MAX_VERSIONS", 2), ("MAX_ENTRIES", 2), ("MAX_STORED_BYTES", 700)]
)
def test_a_full_registry_accepts_schemas_again_after_a_deletion(
    in_process, monkeypatch, limit, value
):
    registry = in_process
    monkeypatch.setattr(limits, limit, value)
    for each in (V1, V2):
        registry.register("s", each)
    assert registry.code("POST", versions("s"), {"schema": V3}) == 42209
    assert registry.register("s", V2) == 2
    for permanent in ("false", "true"):
        registry.call("DELETE", f"/subjects/s?permanent={permanent}")
    assert registry.register("s", V3) == 3


def test_the_depth_of_references_is_limited(registry):
    registry.register("0", LINE)
    for depth in range(1, MAX_REFERENCE_DEPTH + 2):
        body = {"schema": avro(name=f"R{depth}"), "references": reference(str(depth - 1))}
        status = registry.send("POST", versions(str(depth)), body).status
        assert status == (200 if depth <= MAX_REFERENCE_DEPTH else 422)


def test_requests_in_progress_are_limited(monkeypatch):
    monkeypatch.setattr(limits, "MAX_REQUESTS", 0)
    with Kavka() as k:
        assert RegistryClient(k.schema_registry_url).code("GET", "/subjects") == 429


def test_other_websites_cannot_use_the_registry(registry):
    body = {"schema": V1}
    assert registry.code("POST", versions("s"), body, {"Origin": "http://example.org"}) == 403
    assert registry.code("POST", versions("s"), body, {"Origin": "http://["}) == 403
    assert registry.code("GET", "/subjects", None, {"Host": "rebound.example.org"}) == 421
    assert registry.get("/subjects") == []


def test_a_shared_reference_is_parsed_once_even_if_the_cache_cannot_hold_it(monkeypatch):
    monkeypatch.setattr(registry_parsing, "_SCHEMA_CACHE_CHARACTERS", 0)
    parsed, parse = [], registry_parsing.parse_schema

    def counting(kind, text, references, strict):
        parsed.append(text)
        return parse(kind, text, references, strict=strict)

    monkeypatch.setattr(registry_parsing, "parse_schema", counting)
    with Kavka() as k:
        registry, references = RegistryClient(k.schema_registry_url), []
        for name in "ABCDE":  # each refers to all earlier ones
            parsed.clear()
            registry.register(name, avro("n", name=name), references=references)
            references += reference(name, name=name)
    # A registration parses to look the schema up and to check it, before and under the lock.
    assert parsed.count(avro("n", name="A")) <= 4
