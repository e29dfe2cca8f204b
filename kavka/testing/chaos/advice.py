"""Advice that fits what the requests have shown of an application: its libraries and its use."""

from typing import Final, NamedTuple

from kavka.testing.chaos.occasions import SUBJECTS_MAX
from kavka.testing.messages.targets import ClientRequest

LIBRDKAFKA: Final = "librdkafka"
KAFKAJS: Final = "KafkaJS"
KAFKA_PYTHON_3: Final = "kafka-python 3"
_KAFKA_PYTHON: Final = "kafka-python"
_JAVA: Final = "Java"
_SARAMA: Final = "Sarama"
_FRANZ_GO: Final = "franz-go"
_KAFKA_GO: Final = "kafka-go"
_AIOKAFKA: Final = "aiokafka"

_SIGNS: Final = {
    "rdkafka": LIBRDKAFKA,
    "kafka-python 3.": KAFKA_PYTHON_3,
    "kafka-python": _KAFKA_PYTHON,
    "aiokafka": _AIOKAFKA,
    "apache-kafka-java": _JAVA,
    "sarama": _SARAMA,
    "kgo ": _FRANZ_GO,
    "segmentio/kafka-go": _KAFKA_GO,
    "kafkajs": KAFKAJS,
}
"""The words in a client's software and version or, if it sends none, in its default id."""


class _Words(NamedTuple):
    """The steps that turn on idempotence, start at the oldest record, and hide aborted records."""

    idempotence: str  # empty if the library has none
    earliest: str
    committed: str


_KAFKA_WORDS: Final = _Words(
    "set enable.idempotence=true",
    "set auto.offset.reset=earliest",
    "set isolation.level=read_committed",
)
_PYTHON_WORDS: Final = _Words(
    "set enable_idempotence=True",
    'set auto_offset_reset="earliest"',
    'set isolation_level="read_committed"',
)
_WORDS: Final = {
    KAFKA_PYTHON_3: _PYTHON_WORDS,
    _KAFKA_PYTHON: _PYTHON_WORDS,
    _AIOKAFKA: _PYTHON_WORDS,
    KAFKAJS: _Words(
        "set idempotent: true", "subscribe with fromBeginning: true", "remove readUncommitted"
    ),
    _SARAMA: _Words(
        "set Producer.Idempotent",
        "set Consumer.Offsets.Initial to OffsetOldest",
        "set Consumer.IsolationLevel to ReadCommitted",
    ),
    _FRANZ_GO: _Words(
        "remove DisableIdempotentWrite",
        "set ConsumeResetOffset to AtStart",
        "set FetchIsolationLevel to ReadCommitted",
    ),
    _KAFKA_GO: _Words("", "set StartOffset to FirstOffset", "set IsolationLevel to ReadCommitted"),
}

_TOLERATE: Final = "tolerate duplicates, or exclude lost-ack and lost-write"
_IDEMPOTENT: Final = "No setting prevents this: make the processing idempotent"
_IN_TRANSACTIONS: Final = (
    "The group uses transactions, which undo only its writes to Kafka: read those with "
    "isolation.level=read_committed, and make any other effect idempotent"
)
_READS_ABORTED: Final = (
    "The group uses transactions, but client {!r} also reads the aborted records of {!r}: {}"
)
_STREAMS_AT_LEAST_ONCE: Final = (
    "Make the processing idempotent, or set processing.guarantee=exactly_once_v2"
)


class Application:
    """The facts on which advice depends. Not thread-safe."""

    def __init__(self) -> None:
        self._libraries: dict[str, str] = {}  # by client id
        self._streams: set[str] = set()  # the groups of Kafka Streams
        self._transactional: set[str] = set()  # the groups that commit in transactions
        self._committing: set[str] = set()  # the groups that commit outside them
        self._transactional_ids: set[str] = set()
        self._outputs: dict[str, bool] = {}  # by topic: whether transactions write to it
        self._uncommitted_readers: dict[str, str] = {}  # a client id for each topic

    def on_request(self, request: ClientRequest) -> None:
        """Observe a request."""
        if not request.targets:
            return
        body = request.body
        topics = {each.topic for each in request.targets if each.topic}
        self._identify(request)
        match request.api:
            case "JoinGroup":
                protocols = {each.name for each in body.protocols}
                if "stream" in protocols:
                    _add(self._streams, body.group_id)
                elif "RoundRobinAssigner" in protocols:  # it does not send its name
                    _put(self._libraries, request.client_id, KAFKAJS)
            case "AddOffsetsToTxn" | "TxnOffsetCommit":
                _add(self._transactional, body.group_id)
            case "OffsetCommit":
                _add(self._committing, body.group_id)
            case "InitProducerId" if body.transactional_id:
                _add(self._transactional_ids, body.transactional_id)
            case "Produce":
                if body.transactional_id:
                    _add(self._transactional_ids, body.transactional_id)
                for topic in topics:
                    _put(self._outputs, topic, bool(body.transactional_id))
            case "Fetch" if not body.isolation_level:
                for topic in topics:
                    _put(self._uncommitted_readers, topic, request.client_id)

    def library(self, client_id: str) -> str:
        """Name a client's library, or return "" if it is unknown."""
        return self._libraries.get(client_id, "")

    def against_retries(self, client_id: str) -> str:
        """Say what prevents the duplicates of a producer that is not idempotent."""
        library = self.library(client_id)
        step = self._words(client_id).idempotence
        if not step:
            return f"{library} has no idempotent producer, so {_TOLERATE}"
        if not library:
            return f"If the producer retried, {step}.\n    Without such a setting, {_TOLERATE}"
        return f"If the producer retried, {step}.\n    Otherwise {_TOLERATE}"

    def against_skipping(self, client_id: str) -> str:
        """Name the step that starts a consumer at the oldest record."""
        return self._words(client_id).earliest

    def against_redelivery(self, group: str, client_id: str) -> str:
        """Say what makes a group's repeated input harmless."""
        if self._uses_transactions(group):
            for topic, reader in self._uncommitted_readers.items():
                if self._outputs.get(topic):
                    return _READS_ABORTED.format(reader, topic, self._words(reader).committed)
            return _IN_TRANSACTIONS
        if group in self._streams:
            return _STREAMS_AT_LEAST_ONCE
        if self._transactional_ids:
            if group not in self._committing:  # its first commit may yet come in a transaction
                return _IDEMPOTENT
            return f"{_IDEMPOTENT}, or commit the offsets in the transaction that has the results"
        if not self._outputs or self.library(client_id) == _KAFKA_GO:
            return _IDEMPOTENT
        return f"{_IDEMPOTENT}, or use transactions if its results go to Kafka"

    def _uses_transactions(self, group: str) -> bool:
        # Streams names its producers after its group, which shows before the first commit.
        has_producer = any(each.startswith(f"{group}-") for each in self._transactional_ids)
        return group in self._transactional or (group in self._streams and has_producer)

    def _words(self, client_id: str) -> _Words:
        return _WORDS.get(self.library(client_id), _KAFKA_WORDS)

    def _identify(self, request: ClientRequest) -> None:
        """Note the library of a client, whose connections may be older than chaos."""
        client = request.client_id
        if request.api == "ApiVersions":
            body = request.body
            names = [f"{body.client_software_name} {body.client_software_version}".strip()]
        elif client in self._libraries or len(self._libraries) >= SUBJECTS_MAX:
            return
        else:
            connections = request.broker.network.manager.connections
            names = [each.client_software for each in connections if each.client_id == client]
        name = max(names, default="").strip() or client
        library = next((library for sign, library in _SIGNS.items() if sign in name), "")
        if library or client not in self._libraries:
            _put(self._libraries, client, library)


def _add(names: set[str], name: str) -> None:
    if len(names) < SUBJECTS_MAX:
        names.add(name)


def _put[V](table: dict[str, V], name: str, value: V) -> None:
    if len(table) < SUBJECTS_MAX or name in table:
        table[name] = value
