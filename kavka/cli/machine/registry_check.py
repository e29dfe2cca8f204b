"""The check that a replacement for Confluent's registry container issues no schema id again.

That container keeps its schemas in its own directory. If it started empty beside a broker whose
``_schemas`` has schemas, the broker's records would be decoded with the wrong ones.
"""

import asyncio
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from kavka.client.admin.offsets import list_offsets
from kavka.client.admin.topics import describe_topic
from kavka.client.connection import ClusterClient
from kavka.client.consumer.fetcher import fetch
from kavka.client.errors import unwrap
from kavka.client.settings import ClientSettings, open_cluster, parse_settings
from kavka.client.transient import is_transient
from kavka.config import images, jaas, registry_image
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.management.registry import records
from kavka.management.registry.state import State
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import EARLIEST, LATEST
from kavka.protocol.messages.k30012_append_schemas import TOPIC
from kavka.protocol.records.record import Record
from kavka.protocol.topics import TopicPartition
from kavka.runtime.control_characters import escape_line
from kavka.storage.encryption import source
from kavka.storage.encryption.keys import Keyring
from kavka.storage.fs import FileSystem
from kavka.storage.inspect.batches import LogReader
from kavka.wire_client import BrokerUnavailable

_SERVERS: Final = "SCHEMA_REGISTRY_KAFKASTORE_BOOTSTRAP_SERVERS"
_RETRY_SECONDS: Final = 1.0


def require_unused_ids(config: BrokerConfig, environment: Mapping[str, str]) -> None:
    """Wait for the broker, and raise ConfigError if it has schemas and this container has none."""
    if _has_ids(_own_records(config)):
        return
    properties = registry_image.store_properties(environment)
    topic = properties.get("topic", "").strip() or TOPIC
    servers = properties.get("bootstrap.servers", "").strip()
    try:
        if not servers:
            raise ConfigError(_SERVERS, f"{_SERVERS} is not set")
        settings = parse_settings(_with_login(properties, environment))
        is_used = asyncio.run(_wait_and_check(settings, topic))
    except (BrokerUnavailable, ConfigError, KafkaError) as error:
        raise ConfigError(
            _SERVERS,
            f"This registry has no schemas yet, and cannot check that the broker's topic {topic} "
            f"has none either: {_reason(error, topic)}. Correct the SCHEMA_REGISTRY_KAFKASTORE_ "
            "variables, or the broker's users and ACLs",
        ) from None
    if is_used:
        raise ConfigError(
            _SERVERS,
            f"The topic {topic} at {servers} has schemas, which this container would not serve. It "
            "would give their ids to other schemas, and records would be decoded wrongly. Run the "
            "registry in the broker's container with --schema-registry, which serves that topic",
        )


def _reason(error: Exception, topic: str) -> str:
    if isinstance(error, KafkaError) and error.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED:
        return f"its user needs Describe and Read on the topic {topic}"
    return str(error).rstrip(".")


def _has_ids(stored: Iterable[Record]) -> bool:
    """Return whether any of a registry's records shows that it has issued a schema id."""
    state = State()
    for each in stored:
        with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
            state.apply(records.Record(each.key or b"", each.value))
        if state.highest_ids:
            return True
    return False


def _own_records(config: BrokerConfig) -> Iterator[Record]:
    """Yield the readable records of this container's registry, whose broker has not started yet."""
    directories = (Path(each, f"{TOPIC}-0") for each in config.log_dirs)
    paths = sorted(path for each in directories for path in each.glob("*.log"))
    origin = source.source_of(config) if paths else None
    keys = Keyring(source.load(origin) if origin else ())
    for path in paths:
        with suppress(OSError), LogReader(FileSystem(), str(path), keys) as reader:
            for batch in reader.batches():
                with suppress(KafkaError):
                    yield from reader.records(batch)


def _with_login(properties: Mapping[str, str], environment: Mapping[str, str]) -> Mapping[str, str]:
    """Add the login of the JAAS file that the JVM's options name, unless a variable has one."""
    uses_sasl = properties.get("security.protocol", "").strip().upper().startswith("SASL_")
    if not uses_sasl or properties.get("sasl.jaas.config"):
        return properties
    options = {**environment, "KAFKA_OPTS": environment.get("SCHEMA_REGISTRY_OPTS", "")}
    entries = images.jaas_sections(options).get("KafkaClient")
    return {**properties, "sasl.jaas.config": jaas.render(entries[0])} if entries else properties


async def _wait_and_check(settings: ClientSettings, topic: str) -> bool:
    """Return whether the cluster's topic has schema ids. Raises an error that would last."""
    reported = ""
    while True:
        cluster = open_cluster(settings)
        try:
            return await _topic_has_ids(cluster, topic)
        except (BrokerUnavailable, KafkaError) as error:
            was_cut = isinstance(error, KafkaError) and error.code is ErrorCode.OFFSET_OUT_OF_RANGE
            if not (was_cut or is_transient(error)):
                raise
            message = f"Waiting for the broker, to check that {topic} has no schemas: {error}"
        finally:
            await cluster.close()
        if message != reported:
            print(f"kavka: {escape_line(message)}", file=sys.stderr, flush=True)
            reported = message
        await asyncio.sleep(_RETRY_SECONDS)


async def _topic_has_ids(cluster: ClusterClient, name: str) -> bool:
    if not await cluster.brokers():  # a starting broker knows no topics either
        raise BrokerUnavailable("it has not joined its cluster yet")
    try:
        topic = await describe_topic(cluster, name, create=False)
    except KafkaError as error:
        if error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            return False
        raise
    for index in range(len(topic.partitions)):
        if await _partition_has_ids(cluster, TopicPartition(name, index)):
            return True
    return False


async def _partition_has_ids(cluster: ClusterClient, partition: TopicPartition) -> bool:
    position = unwrap(await list_offsets(cluster, {partition: EARLIEST}), partition).offset
    end = unwrap(await list_offsets(cluster, {partition: LATEST}), partition).offset
    while position < end:
        fetched = unwrap(await fetch(cluster, {partition: position}), partition)
        if _has_ids(record for batch in fetched.batches for record in batch.records()[0]):
            return True
        if fetched.next_offset == position:
            raise BrokerUnavailable(f"offset {position} cannot be read yet")
        position = fetched.next_offset
    return False
