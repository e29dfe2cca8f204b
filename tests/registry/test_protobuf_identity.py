"""Which Protobuf schemas count as the same version of a subject."""

from tests.support.registry_client import versions

PROTOBUF = {"schemaType": "PROTOBUF"}


def row(members):
    return f'syntax = "proto3"; message Row {{ {members} }}'


def test_a_new_option_makes_a_new_version(registry):
    options = ("", '[(confluent.field_meta).tags = "PII"]', '[(acme.tags) = "PII"]')
    for number, option in enumerate(options, 1):
        assert registry.register("s", row(f"string email = 1 {option};"), **PROTOBUF) == number
        assert ("PII" in registry.get(f"/schemas/ids/{number}")["schema"]) == bool(option)


def test_a_schema_is_found_in_the_order_in_which_java_clients_print_it(registry):
    registry.register("s", row("oneof o { string s = 2; } int32 n = 1;"), **PROTOBUF)
    body = {"schema": row("int32 n = 1; oneof o { string s = 2; }"), **PROTOBUF}
    assert registry.call("POST", "/subjects/s", body)["id"] == 1


def test_schemas_with_different_message_indexes_never_share_an_id(registry):
    nested, field = "message B {} message C {}", "map<string, int32> m = 1;"
    assert registry.register("s", row(f"{field} {nested}"), **PROTOBUF) == 1
    assert registry.register("s", row(f"{nested} {field}"), **PROTOBUF) == 2


def test_a_schema_without_a_descriptor_is_served_as_text(registry):
    columns = "int32 user_id = 1; int32 userId = 2;"
    assert registry.register("s", row(columns), **PROTOBUF) == 1
    assert registry.register("s", row(f"{columns} bool more = 3;"), **PROTOBUF) == 2
    assert registry.code("POST", versions("s"), {"schema": row("bytes a = 1;"), **PROTOBUF}) == 409
    assert "userId" in registry.get("/schemas/ids/1")["schema"]
    assert "JSON name" in registry.error("GET", "/schemas/ids/1?format=serialized")[1]


def test_a_text_that_an_earlier_release_printed_is_kept_and_found(registry):
    stored = 'syntax = "proto2";\n\nmessage Row {\n  optional float f = 1 [default = 1e+06];\n}\n'
    registry.call("PUT", "/mode/s", {"mode": "IMPORT"})
    registry.register("s", stored, id=7, **PROTOBUF)
    registry.call("DELETE", "/mode/s")
    sent = "message Row { optional float f = 1 [default = 1000000]; }"
    assert registry.register("s", sent, **PROTOBUF) == 7
    assert registry.get("/schemas/ids/7")["schema"] == stored
