"""The state of a Produce request, per partition, and the broker services that it needs."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.requests.request import RequestServices
from kavka.broker.security.authorization import AuthorizerProvider
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k00_produce import (
    BatchIndexAndErrorMessage,
    PartitionProduceResponse,
)
from kavka.protocol.records.batch import BatchHeader, HeaderFields, named_header
from kavka.protocol.records.record_checks import RecordsRejected
from kavka.protocol.records.validate import NotAllowedInVersion, error_code_for_version
from kavka.replication.partitions.partition import Partition
from kavka.runtime.tracebacks import without_frames
from kavka.storage.log.append import AppendFields

if TYPE_CHECKING:
    from kavka.broker.network.scheduler import Scheduler
    from kavka.broker.requests.conversions import Conversions
    from kavka.broker.transactions.verification import TransactionVerifier
    from kavka.config.broker import BrokerConfig
    from kavka.replication.partitions.purgatory import Purgatory
    from kavka.replication.replicas.replica_manager import ReplicaManager

Batches = Sequence[tuple[BatchHeader, memoryview]]

NO_RECORDS: Final = memoryview(b"")

_new: Final = object.__new__

_WITHOUT_LOG_START: Final = (
    ErrorCode.CORRUPT_MESSAGE,
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.MESSAGE_TOO_LARGE,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.RECORD_LIST_TOO_LARGE,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
)


class ProduceServices(RequestServices, AuthorizerProvider, Protocol):
    """The parts of the broker that this package uses."""

    config: "BrokerConfig"
    conversions: "Conversions"
    scheduler: "Scheduler"
    transaction_verifier: "TransactionVerifier"
    replicas: "ReplicaManager"
    purgatory: "Purgatory"


class Write:
    """One partition's records in a Produce request, and the outcome of appending them."""

    __slots__ = (
        "error",
        "header",
        "index",
        "info",
        "log_start_offset",
        "needs_thread",
        "partition",
        "records",
        "topic",
        "topic_id",
        "validated",
    )

    partition: Partition  # unset if the lookup failed or was skipped
    topic_id: bytes  # set only if the topic has no name, because its id is unknown

    def __init__(self, topic: str, index: int, records: memoryview) -> None:
        self.topic = topic
        self.index = index
        self.records = records  # as received
        self.header: HeaderFields | None = None  # if ``records`` is one valid batch, or is released
        self.validated: Batches | None = None  # the result of any other validation
        self.needs_thread = False  # its validation exceeded the event loop's budget
        self.info: AppendFields | None = None  # set by the append
        self.error: KafkaError | None = None  # may also be set after the append
        self.log_start_offset = -1  # reported with an error that precedes the append

    @property
    def batches(self) -> Batches | None:
        """The batches to append, or None until they are validated."""
        if self.header is None:
            return self.validated
        return ((named_header(self.header), self.records),)

    def copy_records(self) -> None:
        """Copy the records out of the receive buffer."""
        self.records = memoryview(bytearray(self.records))
        if batches := self.validated:
            self.validated = [(header, memoryview(bytearray(view))) for header, view in batches]

    def release_records(self) -> None:
        """Drop the records, which the response does not need, but keep their first header."""
        if self.validated:
            self.header, _ = self.validated[0]
        self.records = NO_RECORDS
        self.validated = ()

    def reject_records(self, error: KafkaError) -> None:
        """Reject this partition's records with a validation or append error.

        As in Kafka, most of these errors are reported with the log start offset. The producer uses
        that offset to tell whether its earlier records were deleted by retention or were lost
        (KIP-360).
        """
        self.error = without_frames(error)
        if error.code not in _WITHOUT_LOG_START and not isinstance(error, NotAllowedInVersion):
            self.log_start_offset = self.partition.log.log_start_offset

    def result(self, version: int) -> PartitionProduceResponse:
        """Return this partition's entry for a response of ``version``."""
        info, error = self.info, self.error
        result = _new(PartitionProduceResponse)  # three times as fast as the keyword constructor
        result.index = self.index
        result.error_code = 0
        result.record_errors = []
        result.error_message = result.current_leader = None
        if info is None:
            result.base_offset = result.log_append_time_ms = -1
            result.log_start_offset = self.log_start_offset
        else:
            result.base_offset, _, result.log_append_time_ms, result.log_start_offset, _, _ = info
        if error is not None:
            _set_error(result, error, version)
        return result


def _set_error(result: PartitionProduceResponse, error: KafkaError, version: int) -> None:
    code = error_code_for_version(version, error.code)
    if code is ErrorCode.KAFKA_STORAGE_ERROR and version <= 3:
        code = ErrorCode.NOT_LEADER_OR_FOLLOWER
    result.base_offset = -1
    result.error_code = code
    result.error_message = error.message
    if isinstance(error, RecordsRejected):
        result.record_errors = [
            BatchIndexAndErrorMessage(
                batch_index=record.batch_index, batch_index_error_message=record.message
            )
            for record in error.record_errors
        ]
