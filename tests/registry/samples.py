"""An order with its Avro and Protobuf schemas, which refer to the schemas of its line."""

from tests.support.registry_client import avro

LINE = avro({"name": "name", "type": "string"}, name="shop.Line")
ORDER = avro("id", {"name": "line", "type": "shop.Line"}, name="shop.Order")
VALUE = {"id": 7, "line": {"name": "Größe"}}
PROTO_SOURCES = {
    "shop/line.proto": 'syntax = "proto3"; package shop; message Line { string name = 1; }',
    "order.proto": """syntax = "proto3"; package shop;
        import "shop/line.proto"; import "google/protobuf/timestamp.proto";
        message First {}
        message Order { int32 id = 1; Line line = 2; google.protobuf.Timestamp at = 3; }""",
}
