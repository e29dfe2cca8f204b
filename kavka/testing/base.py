"""The public API that :class:`Kavka` and :class:`KavkaCluster` share, and their defaults."""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, Literal, overload

from kavka.broker.controlled_time import total_seconds
from kavka.config import kafka_defaults
from kavka.runtime.unpatched import green_library, shielded
from kavka.testing import patches, waiting
from kavka.testing.event_api import EventMethods
from kavka.testing.faults import Faults
from kavka.testing.records import DecodedRecord, Record, Seed, encode_seeds
from kavka.testing.report import as_text
from kavka.testing.security import authority_file

if TYPE_CHECKING:
    from kavka.testing.control import Control
    from kavka.testing.request_log import SeenRequest
    from kavka.testing.security import ConnectionInfo
    from kavka.testing.serialization import Serializer

# Tests must not depend on how full the developer's disk is.
_ANY_DISK_USAGE: Final = {"capacity.threshold.percent": "100"}

SETTINGS: Final = {
    # A new group does not wait for more members.
    "group.initial.rebalance.delay.ms": "0",
    # A KIP-848 rebalance takes two heartbeats, which is 10 seconds by default.
    "group.consumer.heartbeat.interval.ms": "100",
    # A share consumer gets new partitions with a heartbeat, and at most once a second by default.
    "group.share.heartbeat.interval.ms": "100",
    "group.share.min.heartbeat.interval.ms": "100",
    "group.share.assignment.interval.ms": "0",
    **_ANY_DISK_USAGE,
    # Parallel test workers all connect from one address.
    "max.connections.per.ip": "2147483647",
}
"""Broker settings that suit tests better than the defaults. Pass them to an ``EmbeddedBroker``."""

_FIXTURE_SETTINGS: Final = {
    **SETTINGS,
    "num.partitions": "1",  # Kafka's default
    # Every test creates the internal topics again, and more partitions only slow that down.
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
    # Advancing the clock would make every connection look idle.
    "connections.max.idle.ms": "-1",
}


def fixture_settings(overrides: Mapping[str, str]) -> dict[str, str]:
    """Return the settings of a test broker: the fixtures' defaults, then ``overrides``."""
    if kafka_defaults.are_selected(overrides):
        return {**_ANY_DISK_USAGE, **overrides}
    return {**_FIXTURE_SETTINGS, **overrides}


def settings_as_text(settings: Mapping[str, object] | None) -> dict[str, str]:
    """Return the settings with their values written as in ``server.properties``."""
    return {name: _text(value) for name, value in (settings or {}).items()}


def _text(value: object) -> str:
    if isinstance(value, list | tuple):
        return ",".join(map(_text, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


class Clock:
    """The broker's clock, available as ``k.clock``. It runs at normal speed and can jump ahead."""

    def __init__(self, control: "Control") -> None:
        self._control = control

    @property
    def now_ms(self) -> int:
        """The broker's current time, in milliseconds since the epoch."""
        return self._control.now_ms()

    def advance(
        self,
        seconds: float | timedelta = 0.0,
        *,
        minutes: float = 0.0,
        hours: float = 0.0,
        days: float = 0.0,
    ) -> None:
        """Move the broker's clock forward by the sum of the arguments.

        Retention, session timeouts and transaction timeouts that fall in the skipped period take
        effect now. A running consumer loses its session and rejoins its group. The clocks of
        clients do not move.

        Args:
            seconds: A number of seconds, or a :class:`~datetime.timedelta`.
            minutes: Minutes to add.
            hours: Hours to add.
            days: Days to add.

        Raises:
            ValueError: If the sum is negative or infinite.

        Example::

            k.seed({"orders": ["old"]})
            k.clock.advance(days=4)  # the default retention is 72 hours
            assert k.records("orders") == []
        """
        self._control.advance(total_seconds(seconds, minutes, hours, days))


class Disk:
    """The broker's disk, available as ``k.disk``. In a cluster, it stands for all brokers' disks.

    While the disk is full or failing, producers get ``KAFKA_STORAGE_ERROR``.
    """

    def __init__(self, control: "Control") -> None:
        self._control = control

    def fill(self) -> None:
        """Make writes fail with "No space left on device". Consumers can still read."""
        self._control.disk("full")

    def fail(self) -> None:
        """Make writes fail with an I/O error.

        The first failed write takes the log directory offline. To recover, call :meth:`heal` and
        then ``restart()``.
        """
        self._control.disk("failing")

    def heal(self) -> None:
        """Make writes succeed again."""
        self._control.disk("none")


class BrokerFixture(EventMethods):
    """Base class of :class:`Kavka` and :class:`KavkaCluster`.

    The methods block until they have finished, and can be called from any thread. Async tests can
    call them too, because the brokers run on their own event loops. However, a method that waits
    for your application would block the event loop that your application needs. Call such a method
    with :func:`asyncio.to_thread`.
    """

    def __init__(self) -> None:
        self._control: Control | None = None
        self._access: ConnectionInfo | None = None
        self._faults: Faults | None = None
        self._use_process = False
        self._pid = 0  # of the process that has started the brokers

    # -- connecting -----------------------------------------------------------------------------

    @property
    def bootstrap_servers(self) -> str:
        """The value for a client's ``bootstrap.servers``, such as ``"127.0.0.1:40513"``."""
        return self.access.servers

    @property
    def also_at(self) -> str:
        """The ``host:port`` for clients in containers. Requires the ``also_at`` argument."""
        assert self.access.also_at is not None, "the broker was started without also_at"
        return self.access.also_at

    @property
    def ca_file(self) -> str:
        """The path of the CA certificate, for ``ssl.ca.location``. Requires TLS."""
        assert self.access.authority is not None, "the broker was started without TLS"
        with patches.real_files(), shielded():
            return authority_file(self.access.authority)

    @property
    def token_url(self) -> str:
        """The URL of an OAuth token endpoint. Requires ``"OAUTHBEARER"`` in ``mechanisms``.

        It accepts any client id and secret, and the client id becomes the user name.
        """
        assert self.access.token_url is not None, "the broker was started without OAUTHBEARER"
        return self.access.token_url

    def client_config(
        self, library: str = "confluent-kafka", user: str | None = None
    ) -> dict[str, Any]:
        """Return the settings that a client needs to connect, including TLS and SASL.

        For OAUTHBEARER, add your application's source of tokens.

        Args:
            library: ``"confluent-kafka"``, ``"aiokafka"``, ``"kafka-python"`` or ``"java"``.
            user: The SASL user to authenticate as. Defaults to the first of ``users``.

        Returns:
            A new dict, with the setting names of that library.

        Raises:
            ValueError: If the library or the user is unknown.

        Example::

            consumer = Consumer(k.client_config() | {"group.id": "billing"})
            producer = AIOKafkaProducer(**k.client_config("aiokafka"))
        """
        return self.access.client_config(library, user)

    # -- schemas --------------------------------------------------------------------------------

    @property
    def schema_registry_url(self) -> str:
        """The URL of an in-memory, Confluent-compatible schema registry, which starts on first use.

        It needs no credentials, and stays up during an :meth:`outage`. :meth:`reset` empties it.

        Example::

            registry = SchemaRegistryClient({"url": k.schema_registry_url})
        """
        return self.control.schema_registry_url()

    def register_schema(
        self,
        subject: str,
        schema: str | Mapping[str, Any],
        type: str = "AVRO",
        *,
        references: Mapping[str, str] | None = None,
    ) -> int:
        """Register a schema in the fixture's registry, and return its id.

        Args:
            subject: The subject, such as ``"orders-value"`` for the values of the topic ``orders``.
            schema: The schema's text, or a dict for Avro and JSON Schema.
            type: ``"AVRO"``, ``"JSON"`` or ``"PROTOBUF"``.
            references: A mapping from each name that the schema imports to the subject that defines
                it. The latest version of that subject is used.

        Raises:
            ValueError: If the schema is invalid, or incompatible with the subject's latest version.

        Example::

            k.register_schema("orders-value", Path("order.proto").read_text(), "PROTOBUF")
        """
        from kavka.runtime import exact_json  # imports decimal

        text = schema if isinstance(schema, str) else exact_json.dumps(schema)
        with shielded():
            return self._serializer().register(subject, text, type, references or {})

    def _serializer(self) -> "Serializer":
        from kavka.testing.serialization import Serializer

        return Serializer(self.schema_registry_url)

    # -- topics and records ---------------------------------------------------------------------

    def create_topic(
        self,
        name: str,
        partitions: int = 1,
        *,
        replication_factor: int = -1,
        config: Mapping[str, object] | None = None,
    ) -> None:
        """Create a topic. Clients can use it as soon as this returns.

        Args:
            name: The topic's name.
            partitions: The number of partitions.
            replication_factor: The number of replicas, or -1 for the broker's default.
            config: Topic settings.

        Raises:
            KafkaError: If the topic exists already or an argument is invalid.

        Example::

            k.create_topic("orders", 3, config={"cleanup.policy": "compact"})
        """
        self.control.create_topic(name, partitions, replication_factor, settings_as_text(config))

    def seed(self, topics: Mapping[str, Iterable[Seed]], *, encode: bool = False) -> None:
        """Write records directly to topics, creating the topics if necessary.

        Args:
            topics: A list of records for each topic. A record is a value, a ``(key, value)`` tuple
                or a :class:`NewRecord`. Bytes are stored as they are, text as UTF-8, and dicts,
                lists, numbers and booleans as JSON. None is a null key or a tombstone.
            encode: If true, encode values with the latest schema of the subject ``<topic>-value``.
                Keys are encoded likewise if the subject ``<topic>-key`` exists. Bytes and None are
                left as they are.

        Raises:
            ValueError: If a topic's records are not a list, or cannot be encoded with its schema.
            TypeError: If a value cannot be serialized as JSON. Nothing is written then.
            KafkaError: If a partition does not exist or the write fails.

        Example::

            k.seed({"orders": ["plain", {"id": 7}, ("alice", {"id": 8})]})
        """
        serializer = self._serializer().encode if encode else None
        with shielded():
            encoded = {name: encode_seeds(name, each, serializer) for name, each in topics.items()}
        self.control.seed(encoded)

    @overload
    def records(
        self,
        topic: str,
        *,
        at_least: int = ...,
        timeout: float = ...,
        decode: Literal[False] = ...,
        missing_ok: bool = ...,
    ) -> list[Record]: ...

    @overload
    def records(
        self,
        topic: str,
        *,
        at_least: int = ...,
        timeout: float = ...,
        decode: Literal[True],
        missing_ok: bool = ...,
    ) -> list[DecodedRecord]: ...

    def records(
        self,
        topic: str,
        *,
        at_least: int = 0,
        timeout: float = 10.0,
        decode: bool = False,
        missing_ok: bool = False,
    ) -> list[Record] | list[DecodedRecord]:
        """Return a topic's records, as a ``read_committed`` consumer would see them.

        Args:
            topic: The topic's name.
            at_least: Wait until the topic exists and has this many records.
            timeout: The maximum time to wait, in seconds.
            decode: If true, decode each key and value with the registered schema that it was
                written with, and return :class:`DecodedRecord` objects.
            missing_ok: If true, a topic that was never created has no records.

        Returns:
            All records, sorted by partition and then by offset.

        Raises:
            KafkaError: If the topic does not exist, unless ``at_least`` or ``missing_ok`` is set.
            TimeoutError: If there are too few records after ``timeout``.

        Example::

            (invoice,) = k.records("invoices", at_least=1)
            assert invoice.json() == {"order": 7}
        """
        found = waiting.for_records(self.control, topic, at_least, timeout, missing_ok)
        if not decode:
            return found
        serializer = self._serializer()
        with shielded():
            return [serializer.decode(topic, each) for each in found]

    def report(self) -> str:
        """Describe the topics, groups, faults, errors and chaos. A failed pytest test shows it."""
        return as_text(self.control.report())

    @property
    def requests(self) -> "list[SeenRequest]":
        """The requests that clients have sent since the last reset, oldest first.

        At most 10,000 requests and 16 MiB are kept.

        Example::

            produces = [each for each in k.requests if each.api == "Produce"]
            assert produces[0].body["acks"] == -1
        """
        return self.control.requests()

    # -- consumer groups ------------------------------------------------------------------------

    def configure_group(self, group: str, config: Mapping[str, object]) -> None:
        """Replace a group's configs. The group does not have to exist yet.

        Args:
            group: The ``group.id``.
            config: Group configs. Those that are omitted return to their defaults.

        Raises:
            KafkaError: If a config is unknown or its value is invalid.

        Example::

            k.configure_group("workers", {"share.auto.offset.reset": "earliest"})
        """
        self.control.configure_group(group, settings_as_text(config))

    def committed(self, group: str, topic: str | None = None) -> dict[tuple[str, int], int]:
        """Return a consumer group's committed offsets, or a share group's start offsets.

        Args:
            group: The ``group.id``.
            topic: Return only the offsets for this topic.

        Returns:
            The next offset to read, by ``(topic, partition)``. Partitions without a commit are
            omitted, so the result is empty for an unknown group.

        Raises:
            KafkaError: If ``topic`` does not exist.

        Example::

            assert k.committed("billing") == {("orders", 0): 2}
        """
        return {
            (each.topic, each.partition): each.committed
            for each in self.control.group_offsets(group, topic)
            if each.committed is not None
        }

    def lag(self, group: str, topic: str | None = None) -> int:
        """Return the lag of a consumer group or share group, summed over all partitions.

        A partition's lag is the distance from the first record that the group has not committed to
        the high watermark. There are two differences from Kafka's tools. The lag is 0 if only
        transaction markers and aborted records remain. If the group has no committed offset for a
        partition, all of the partition's records count as lag.

        A share group's lag is the number of records that are neither acknowledged nor archived.

        Args:
            group: The ``group.id``.
            topic: Count only this topic. By default, all topics that the group subscribes to or
                has committed offsets for are counted.

        Raises:
            KafkaError: If ``topic`` does not exist, or is omitted and the group reads no topic.
        """
        return waiting.lag(self.control, group, topic)

    def wait_until_consumed(
        self, group: str, topic: str | None = None, *, timeout: float = 10.0
    ) -> None:
        """Block until a group has committed or acknowledged all records: its :meth:`lag` is 0.

        The group and the topic do not have to exist yet. Most clients auto-commit only every five
        seconds; lower ``auto.commit.interval.ms`` to shorten the wait.

        Args:
            group: The ``group.id``.
            topic: Wait only for this topic.
            timeout: The maximum time to wait, in seconds.

        Raises:
            TimeoutError: If the group is still lagging after ``timeout``.

        Example::

            k.seed({"orders": [{"id": 7}]})
            k.wait_until_consumed("billing")
            assert database.has_invoice(order=7)
        """
        waiting.until_consumed(self.control, group, topic, timeout)

    # -- simulating failures --------------------------------------------------------------------

    @property
    def faults(self) -> Faults:
        """Fault injection for client requests; see :meth:`Faults.on`."""
        if self._faults is None:
            self._faults = Faults(self.control)
        return self._faults

    @property
    def clock(self) -> Clock:
        """The broker's clock; see :meth:`Clock.advance`."""
        return Clock(self.control)

    @property
    def disk(self) -> Disk:
        """The broker's disk, which can fill up or fail; see :class:`Disk`."""
        return Disk(self.control)

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Take all brokers offline for the duration of a ``with`` block.

        Open connections are closed and new ones are refused. After the block, the brokers are back
        at the same addresses with their records, groups and committed offsets. Inside it, methods
        that need a broker, such as :meth:`seed`, raise KafkaError.

        Example::

            with k.outage():
                producer.produce("orders", b"one")
                assert producer.flush(0.5) == 1  # still queued
            assert producer.flush(10) == 0
        """
        self.begin_outage()
        try:
            yield
        finally:
            self.end_outage()

    def begin_outage(self) -> None:
        """Start an :meth:`outage` that lasts until :meth:`end_outage` or :meth:`reset`."""
        self.control.begin_outage()

    def end_outage(self) -> None:
        """End an outage and wait until clients can connect. Does nothing if there is none."""
        self.control.end_outage()

    def restart(self) -> None:
        """Restart all running brokers. They keep their addresses and data.

        Raises:
            StartupError: If a broker cannot start, for example because its disk is failing. With
                ``process=True``, this is a ValueError.
        """
        self.control.restart()

    def reset(self) -> None:
        """Return to an empty, healthy state. The pytest fixtures call this after each test.

        This deletes all topics, groups, transactions, schemas, faults, recorded requests and
        dynamic broker settings. It also ends chaos, outages, disk failures and throttling, and
        undoes :meth:`Clock.advance`. Users, ACLs, quota limits and client connections are kept.

        Raises:
            ValueError: If ``delete.topic.enable`` is false.
        """
        self.control.reset()
        self._faults = None

    # -- low-level access -----------------------------------------------------------------------

    @property
    def control(self) -> "Control":
        """The low-level interface that the other methods use."""
        assert self._control is not None, "the broker has not been started"
        if (reason := self._why_out_of_reach()) is not None:
            raise RuntimeError(reason)
        return self._control

    def _why_out_of_reach(self) -> str | None:
        """Return why this process can no longer control or stop the running brokers, if so."""
        if self._pid != os.getpid():
            return (
                "This process was forked after the broker had started: its clients can connect, "
                "but only the parent process can call the fixture's methods"
            )
        if not self._use_process and (library := green_library()) is not None:
            return (
                f"{library} patched this process after the broker had started in a thread: apply "
                "the patch before the test begins, for example in conftest.py"
            )
        return None

    @property
    def access(self) -> "ConnectionInfo":
        """The addresses and credentials that :meth:`client_config` uses."""
        assert self._access is not None, "the broker has not been started"
        return self._access
