"""The stored parameters of an export, which older releases read with unknown fields forbidden."""

import msgspec

from kavka.management.tasks.export import Export

RELEASED_FIELDS = {"topic", "format", "partitions", "from", "to", "committed"}


def test_deserializers_are_stored_only_if_they_are_set():
    plain = msgspec.convert({"topic": "orders", "key_deserializer": None}, Export)
    assert msgspec.to_builtins(plain).keys() == RELEASED_FIELDS
    decoded = Export("orders", value_deserializer="json")
    assert msgspec.to_builtins(decoded).keys() == RELEASED_FIELDS | {"value_deserializer"}
