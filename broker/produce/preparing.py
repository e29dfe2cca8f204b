"""What some Produce requests need before their records can be appended, and what takes time."""

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from kavka.broker.produce import transactions
from kavka.broker.produce.ordinary import Asked
from kavka.broker.produce.write import Batches, Write
from kavka.protocol.errors import KafkaError
from kavka.protocol.records.convert import convert_append

if TYPE_CHECKING:
    from kavka.broker.requests.conversions import Conversions
    from kavka.broker.transactions.inclusion import Inclusion
    from kavka.protocol.records.append_rules import AppendRules


async def prepare(
    conversions: "Conversions",
    inclusion: "Inclusion",
    asked: Asked,
    writes: Sequence[Write],
    now_ms: int,
    version: int,
) -> None:
    """Convert records off the event loop, and ask the coordinators of transactions."""
    for write in writes:
        if write.error is None and write.batches is None:
            rules = write.partition.append_rules
            try:
                write.batches = await conversions.run(
                    partial(_convert, write.records, rules, now_ms, version)
                )
            except KafkaError as error:
                write.error = error
    await transactions.settle(inclusion, asked, writes, version)
    for write in writes:
        if write.error is None:
            try:
                write.partition.require_leader()  # it may have gone meanwhile
            except KafkaError as error:
                write.error = error


def _convert(data: memoryview, rules: "AppendRules", now_ms: int, version: int) -> Batches:
    return convert_append(data, rules, now_ms, version).batches
