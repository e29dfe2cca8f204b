"""AppendSchemas (private API): a conditional append to the schema registry's topic."""

from typing import Final

from kavka.protocol.schema import Message, Struct, array, binary, int16, int32, int64, uuid
from kavka.protocol.topics import SCHEMAS_TOPIC

TOPIC: Final = SCHEMAS_TOPIC
MAX_WRITE_BYTES: Final = 8 * 1024 * 1024
"""Maximum total size of the records in one request."""
TOPIC_CONFIGS: Final = {
    "cleanup.policy": "compact",
    "max.message.bytes": str(MAX_WRITE_BYTES),
    # An out-of-sync leader could lack recent schemas, whose ids would then be assigned again.
    "unclean.leader.election.enable": "false",
}
WRITER_HEADER: Final = "kavka.cluster.id"
"""The name of a record header that the leader adds to each record. Its value is the cluster id."""


class SchemaRecord(Struct):
    key: bytes = binary()
    value: bytes | None = binary(nullable=True, default=None)


class AppendSchemasRequest(Message, key=30_012, versions=(0, 0), flexible=0):
    topic_id: bytes = uuid()
    expected_offset: int = int64()  # append only if this is still the log end offset
    timeout_ms: int = int32()  # how long to wait for replication
    records: list[SchemaRecord] = array(SchemaRecord)


class AppendSchemasResponse(Message, key=30_012, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()  # INVALID_UPDATE_VERSION if the topic id or the offset differs
