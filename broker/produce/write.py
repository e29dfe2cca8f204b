"""One partition of a Produce request on its way: what is to be written, and what became of it."""

from collections.abc import Sequence
from typing import Final

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k00_produce import (
    BatchIndexAndErrorMessage,
    PartitionProduceResponse,
)
from kavka.protocol.records.batch import BatchHeader
from kavka.protocol.records.record_checks import RecordsRejected
from kavka.protocol.records.validate import NotAllowedInVersion, code_for
from kavka.replication.partition import Partition
from kavka.storage.log.append import AppendInfo

Batches = Sequence[tuple[BatchHeader, memoryview]]

_WITHOUT_LOG_START: Final = (
    ErrorCode.CORRUPT_MESSAGE,
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.MESSAGE_TOO_LARGE,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.RECORD_LIST_TOO_LARGE,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
)


class Write:
    """One partition's records: decided on, perhaps converted, then appended or refused."""

    __slots__ = (
        "batches",
        "error",
        "index",
        "info",
        "log_start_offset",
        "needs_conversion",
        "partition",
        "records",
        "topic",
    )

    partition: Partition  # set once it is found

    def __init__(self, topic: str, index: int, records: memoryview) -> None:
        self.topic = topic
        self.index = index
        self.records = records  # as they came
        self.batches: Batches | None = None  # as they may be appended; None until they are made
        self.needs_conversion = False  # the headers have passed; the rest is work for a thread
        self.info: AppendInfo | None = None  # once it is appended
        self.error: KafkaError | None = None  # why it is refused, also after it was appended
        self.log_start_offset = -1  # to report with an error before the append

    def keep_records(self) -> None:
        """Copy the records out of a buffer that will be used again."""
        self.records = memoryview(bytearray(self.records))
        if self.batches:
            self.batches = [(header, memoryview(bytearray(view))) for header, view in self.batches]

    def let_go(self) -> None:
        """Keep no records: what remains to be said of them needs none."""
        self.records = memoryview(b"")
        self.batches = ()

    def reject_records(self, error: KafkaError) -> None:
        """Fail with an error of validation or of the append.

        As in Kafka, most come with the log start offset, by which a producer can see whether its
        earlier records were only deleted (KIP-360).
        """
        self.error = error
        if error.code not in _WITHOUT_LOG_START and not isinstance(error, NotAllowedInVersion):
            self.log_start_offset = self.partition.log.log_start_offset

    def result(self, version: int) -> PartitionProduceResponse:
        """Return this partition's part of a response of this version."""
        result = PartitionProduceResponse(
            index=self.index, base_offset=-1, log_start_offset=self.log_start_offset
        )
        info, error = self.info, self.error
        if info is not None:
            result.log_append_time_ms = info.log_append_time
            result.log_start_offset = info.log_start_offset
            if error is None:
                result.base_offset = info.first_offset
        if error is not None:
            _set_error(result, error, version)
        return result


def _set_error(result: PartitionProduceResponse, error: KafkaError, version: int) -> None:
    code = code_for(version, error.code)
    if code is ErrorCode.KAFKA_STORAGE_ERROR and version <= 3:
        code = ErrorCode.NOT_LEADER_OR_FOLLOWER
    result.error_code = code
    result.error_message = error.message
    if isinstance(error, RecordsRejected):
        result.record_errors = [
            BatchIndexAndErrorMessage(
                batch_index=record.batch_index, batch_index_error_message=record.message
            )
            for record in error.record_errors
        ]
