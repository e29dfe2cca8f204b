"""Records that are encrypted on the disk, in the answer to a fetch.

The kernel cannot send them from the file. They are decrypted into memory: a few on the event loop,
more in a thread.
"""

from typing import TYPE_CHECKING, Final

from kavka.loggers import get_logger
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.log.fetch_slice import EncryptedSlice

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kavka.broker.fetch.partition_read import PartitionRead

log = get_logger("kavka.fetch")

_ON_THE_LOOP_MAX: Final = 1 << 14  # bytes; half a millisecond if the batches are tiny


def takes_long(reads: "Iterable[PartitionRead]") -> bool:
    """Whether decrypting would stall the loop."""
    slices = [each.records for each in reads if isinstance(each.records, EncryptedSlice)]
    return sum(each.size for each in slices) > _ON_THE_LOOP_MAX or not all(
        each.is_cached() for each in slices
    )


def decrypt_reads(reads: "Iterable[PartitionRead]") -> None:
    """Replace what is encrypted. *May block.* A batch that was changed on the disk is an error of
    its partition, once all before it have been read; so is a disk that fails."""
    for read in reads:
        if isinstance(read.records, EncryptedSlice):
            try:
                read.records = read.records.undamaged()
            except (KafkaError, OSError) as error:
                assert read.partition is not None
                place = read.partition.topic_partition
                log.error("Records cannot be read: %s partition=%s", error, place)
                read.records = b""
                read.error = (
                    error.code if isinstance(error, KafkaError) else ErrorCode.KAFKA_STORAGE_ERROR
                )
            read.size = len(read.records)
