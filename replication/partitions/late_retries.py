"""The rule for Java's retry of a batch that is older than the producer's last five.

Java limits its batches in flight for each connection. While an old leader's response is late, it
can therefore send the new leader any number of later batches, and only then retry. The log answers
that retry with OUT_OF_ORDER_SEQUENCE_NUMBER. Java repeats it until it times out, and then renumbers
the batches that follow it, which are stored twice.

So a new leader pins each producer's last batches, and acknowledges their retries. The leader after
that no longer knows them. It returns a retriable error, so that they usually time out unchanged.

Other clients keep the log's answer. franz-go needs it when it starts its sequence again, and its
new records could otherwise pass for pinned ones.
"""

from typing import Final

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import BatchHeader
from kavka.replication.partitions.refusals import ProducerConnection, WrittenPartition
from kavka.storage.log.append import AppendInfo

_JAVA: Final = "apache-kafka-java"

_FORGOTTEN_MESSAGE: Final = (
    "This batch is older than its producer's last five, so the new leader cannot tell whether it "
    "is stored. This says nothing about the replicas."
)


def reconsider(
    connection: ProducerConnection,
    partition: WrittenPartition,
    header: BatchHeader,
    error: KafkaError,
) -> AppendInfo | KafkaError:
    """Return the result for a batch whose append has failed, which is usually its ``error``."""
    software_name, _, _ = connection.client_software.partition(" ")
    if error.code is not ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER or software_name != _JAVA:
        return error
    log = partition.log
    if not log.producers.precedes_recent_batches(header):
        return error
    if duplicate := log.producers.find_pinned(header):
        return AppendInfo.of_duplicate(duplicate, log.log_start_offset)
    is_new_leader = partition.assumed_refusals is not None
    return KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS, _FORGOTTEN_MESSAGE) if is_new_leader else error
