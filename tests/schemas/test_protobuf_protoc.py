"""Protobuf text and descriptors, with protoc as the reference."""

import random
from importlib import import_module

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from kavka.schemas import parse_schema
from kavka.schemas.protobuf.standard_imports import STANDARD_IMPORTS, standard_import
from tests.schemas.random_protobuf import ProtoFile
from tests.support.protoc import WELL_KNOWN, as_base64, dump, new_pool, run_protoc


def check_against_protoc(directory, text):
    def compile(source):
        return run_protoc(directory, {"a.proto": source})

    schema, original = parse_schema("PROTOBUF", text), compile(text)
    pool, encoded = new_pool(original.values()), as_base64(original["a.proto"])
    expected = dump(encoded, pool)
    assert dump(schema.formatted("serialized"), pool) == expected
    assert dump(as_base64(compile(schema.text)["a.proto"]), pool) == expected
    assert parse_schema("PROTOBUF", encoded).text == schema.text

    normalized = parse_schema("PROTOBUF", as_base64(compile(schema.normalized_text)["a.proto"]))
    assert normalized.normalized_text == schema.normalized_text
    assert not normalized.incompatibilities(schema)
    for name in schema.message_names:
        if ".G" not in name and ".X" not in name:  # groups move with their fields
            assert normalized.message_indexes(name) == schema.message_indexes(name)


@pytest.mark.parametrize("count", [6, pytest.param(600, marks=pytest.mark.long)])
def test_random_files_agree_with_protoc(tmp_path, count):
    for seed in range(count):
        syntax = ("proto2", "proto3", "2023")[seed % 3]
        check_against_protoc(tmp_path, ProtoFile(random.Random(seed), f"p{seed}.v1", syntax).text())


def test_edition_2024_agrees_with_protoc(tmp_path):
    text = """
        edition = "2024";
        import "google/protobuf/descriptor.proto";
        option features.field_presence = IMPLICIT;
        local message A { export enum E { E_ZERO = 0; } }
        message B { A a = 1 [features.message_encoding = DELIMITED]; }
    """
    check_against_protoc(tmp_path, text)


def test_descriptor_proto_itself_agrees_with_protoc(tmp_path):
    text = (WELL_KNOWN / "google/protobuf/descriptor.proto").read_text(encoding="utf-8")
    text = text.replace("package google.protobuf;", "package copy;")
    original = run_protoc(
        tmp_path, {"a.proto": text, "b.proto": 'import "google/protobuf/descriptor.proto";'}
    )
    pool = new_pool([original["google/protobuf/descriptor.proto"]])
    schema = parse_schema("PROTOBUF", parse_schema("PROTOBUF", text).text)
    assert dump(schema.formatted("serialized"), pool) == dump(as_base64(original["a.proto"]), pool)


def test_standard_imports_match_the_published_descriptors():
    for path in sorted(STANDARD_IMPORTS):
        assert parse_schema("PROTOBUF", f'import "{path}";').name is None
        if not isinstance(text := standard_import(path), str):
            continue
        module = path.removesuffix(".proto").replace("/", ".") + "_pb2"
        prefix = "confluent_kafka.schema_registry." if path.startswith("confluent") else ""
        published = FileDescriptorProto.FromString(
            import_module(prefix + module).DESCRIPTOR.serialized_pb
        )
        published.ClearField("options")
        encoded = as_base64(published)
        assert parse_schema("PROTOBUF", encoded).text == parse_schema("PROTOBUF", text).text
