"""AppendDeadLetters (private API): append a batch to a share group's dead-letter topic."""

from kavka.protocol.schema import Buffer, Message, boolean, int16, int32, record_data, string


class AppendDeadLettersRequest(Message, key=30_015, versions=(0, 0), flexible=0):
    topic: str = string()
    partition: int = int32()
    needs_encryption: bool = boolean()  # the batch holds copies of an encrypted topic's records
    timeout_ms: int = int32()  # how long to wait for replication
    records: Buffer | None = record_data(nullable=True)
    sync: bool = boolean(tag=0)  # flush the batch, because the records' topic syncs


class AppendDeadLettersResponse(Message, key=30_015, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable=True, default=None)
