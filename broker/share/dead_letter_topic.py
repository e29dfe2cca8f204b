"""The append to a dead-letter topic, on the leader of its partition.

Every dead letter passes through here, so this is where the topic's opt-in and its encryption are
checked, against the settings that the append will use.
"""

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.requests.request import RequestServices
from kavka.config.dead_letters import NOT_ENABLED, NOT_ENCRYPTED
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30015_append_dead_letters import AppendDeadLettersRequest
from kavka.protocol.records.batch import read_header, set_sync_flag
from kavka.protocol.records.validate import validate
from kavka.replication.partitions.partition import ACKS_ALL, Partition

if TYPE_CHECKING:
    from kavka.broker.requests.conversions import Conversions
    from kavka.replication.replicas.replica_manager import ReplicaManager

_PRODUCE_VERSION: Final = 13  # whose rules and errors apply


class AppendServices(RequestServices, Protocol):
    """The parts of the broker that this module uses."""

    conversions: "Conversions"
    replicas: "ReplicaManager"


async def append_dead_letters(broker: AppendServices, request: AppendDeadLettersRequest) -> None:
    """Append a batch as a producer with ``acks=all`` would. Raises KafkaError."""
    records = memoryview(bytearray(request.records or b""))
    rules = _accepting(broker, request).append_rules
    arguments = (records, rules, broker.clock.wall_ms(), _PRODUCE_VERSION)
    validated = broker.conversions.try_inline(validate, *arguments)
    if validated is None:
        validated = await broker.conversions.run(partial(validate, *arguments))
    partition = _accepting(broker, request)  # it may have changed during the conversion
    batches = validated.batches
    if request.sync:
        for _, batch in batches:
            set_sync_flag(batch)
        batches = [(read_header(batch), batch) for _, batch in batches]
    end_offset = broker.replicas.append(partition, batches, ACKS_ALL).last_offset + 1
    replicated: asyncio.Future[ErrorCode] = broker.loop.create_future()
    broker.replicas.when_replicated(
        request.topic,
        request.partition,
        end_offset,
        max(request.timeout_ms, 0),
        lambda code: None if replicated.done() else replicated.set_result(code),
    )
    if code := await replicated:
        raise KafkaError(code)


def _accepting(broker: AppendServices, request: AppendDeadLettersRequest) -> Partition:
    """Return the partition if this broker leads it and may store the letters there, or raise."""
    partition = broker.replicas.partition(request.topic, request.partition)
    partition.require_leader()
    config = partition.log.config
    if not config.errors_deadletterqueue_group_enable:
        raise KafkaError(ErrorCode.INVALID_CONFIG, NOT_ENABLED)
    if request.needs_encryption and not config.encryption_enable:
        raise KafkaError(ErrorCode.INVALID_CONFIG, NOT_ENCRYPTED)
    return partition
