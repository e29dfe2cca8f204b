"""Normalisation of responses: removes the values that necessarily differ between two brokers."""

import re
import time
from collections import Counter

from kavka.protocol.records import batch
from kavka.protocol.records.crc import crc32c
from kavka.protocol.schema import ZERO_UUID, Struct

FIRST_PRODUCER_ALIAS = 1_000_000_000
OWN_PRODUCER_IDS = 2**40
"""Producer ids from this value on are chosen by the test and equal on both brokers."""
_TEST_PRODUCER_IDS = range(FIRST_PRODUCER_ALIAS, 2 * OWN_PRODUCER_IDS)  # Kavka issues higher ids

# Each broker generates these ids. Sequences know them only by aliases, numbered as they appear.
GENERATED_IDS = {
    "producer_id": "producer",
    "v3_and_below_producer_id": "producer",
    "producer_id_filters": "producer",
    "topic_id": "topic",
    "session_id": "session",
    "member_id": "member",
    "leader": "member",
}
# A generated member id is a UUID, after the client id or instance id in the classic protocol.
GENERATED_MEMBER_ID = re.compile(r"(.*)-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[\w-]{22}")

# Values near the present come from the broker's clock; the test never uses such timestamps.
CLOCK_FIELDS = {
    "first_timestamp",
    "last_timestamp",
    "log_append_time_ms",
    "max_timestamp",
    "timestamp",
    "transaction_start_time_ms",
}
# Each broker has its own address and cluster id, so only their presence is compared.
IDENTITY_FIELDS = {"port", "cluster_id"}
# Kavka has its own wording.
PROSE_FIELDS = {"error_message", "batch_index_error_message", "documentation"}

# Kafka builds most lists from hash maps, so their elements are matched by these fields.
KEY_FIELDS = (
    "group_id", "transactional_id", "resource_name", "member_id", "key", "name", "topic",
    "topic_id", "partition_index", "partition", "index", "producer_id",
)  # fmt: skip
ORDERED_LISTS = {"synonyms", "record_errors"}
# A topic is listed once per consecutive run of its partitions, which also depends on the order.
SPLIT_TOPICS = {"FetchableTopicResponse"}
# These list the state of earlier sequences too, which may have ended in a difference.
LISTINGS = {"ListedGroup": "group_id"}


class Keyed(dict):
    """A list of a response, with its elements by key."""


class Normaliser:
    """Translator between one broker's messages and a sequence's broker-independent aliases."""

    def __init__(self, prefix):
        self._prefix = prefix
        self._aliases = {}
        self._real_ids = {}
        self._counts = Counter()
        self.broker_compresses = False
        """Whether a topic recompresses. Different libraries produce different compressed bytes."""

    def request(self, struct):
        """Return a copy of a request with this broker's ids in place of aliases."""
        values = {
            field.name: self._real(field.name, getattr(struct, field.name))
            for field in struct.FIELDS
        }
        return type(struct)(**values)

    def _real(self, name, value):
        if isinstance(value, Struct):
            return self.request(value)
        if isinstance(value, list):
            return [self._real(name, each) for each in value]
        if name == "records" and value:
            return self._real_batch(value)
        if name in GENERATED_IDS:
            return self._real_ids.get((GENERATED_IDS[name], value), value)
        return value

    def _real_batch(self, data):
        producer_id = self._real_ids.get(("producer", int.from_bytes(data[43:51])))
        if producer_id is None:
            return data
        summed = data[21:43] + producer_id.to_bytes(8) + data[51:]
        return data[:17] + crc32c(summed).to_bytes(4) + summed

    def response(self, struct, version):
        """Return the fields that ``version`` has as nested dictionaries, normalised."""
        return {
            field.name: self._plain(field.name, getattr(struct, field.name), version)
            for field in struct.FIELDS
            if field.present(version) and field.name not in PROSE_FIELDS
        }

    def _plain(self, name, value, version):
        if value is None:
            return None
        if isinstance(value, Struct):
            return self.response(value, version)
        if isinstance(value, list):
            return self._list(name, value, version)
        if name == "records":
            return self._batches(bytes(value))
        if name in GENERATED_IDS:
            return self._alias(GENERATED_IDS[name], value)
        if name in CLOCK_FIELDS and abs(value / 1000 - time.time()) < 3600:
            return "now"
        if name in IDENTITY_FIELDS and value not in (-1, ""):
            return "own"
        return value

    def _list(self, name, values, version):
        if values and (owner := LISTINGS.get(type(values[0]).__name__)):
            values = [each for each in values if getattr(each, owner).startswith(self._prefix)]
        elements = [self._plain(name, each, version) for each in values]
        if name in ORDERED_LISTS:
            return Keyed(enumerate(elements))
        if elements and not isinstance(elements[0], dict):
            return sorted(elements)
        keyed = Keyed()
        for element in elements:
            key = next((element[each] for each in KEY_FIELDS if element.get(each) is not None), 0)
            if key in keyed and type(values[0]).__name__ in SPLIT_TOPICS:
                keyed[key]["partitions"] |= element["partitions"]
                continue
            while key in keyed:
                key = f"{key}'"
            keyed[key] = element
        return keyed

    def _alias(self, kind, real):
        if (kind, real) not in self._aliases:
            alias = self._new_alias(kind, real)
            self._aliases[kind, real] = alias
            self._real_ids[kind, alias] = real
        return self._aliases[kind, real]

    def _new_alias(self, kind, real):
        if (
            kind == "producer" and real > 0 and real not in _TEST_PRODUCER_IDS
        ):  # no sequence gets id 0
            return FIRST_PRODUCER_ALIAS + self._next(kind)
        if kind == "session" and real not in (0, -1):
            return self._next(kind)
        if kind == "topic" and real != ZERO_UUID and not real.startswith(b"unknown"):
            return b"topic-id-%07d" % self._next(kind)
        if kind == "member" and (match := GENERATED_MEMBER_ID.fullmatch(real)):
            return f"{match[1]}#{self._next(match[1])}"
        return real

    def _next(self, kind):
        self._counts[kind] += 1
        return self._counts[kind]

    def _batches(self, data):
        batches, end = Keyed(), 0
        for position, size, _ in batch.iter_batches(data):
            batches[len(batches)] = self._batch(data[position : position + size])
            end = position + size
        if cut := data[end:]:
            # The rest of the header holds the producer id, timestamps and their checksum.
            batches["cut"] = {"size": len(cut), "bytes": cut[:17] + cut[batch.HEADER_SIZE :]}
        return batches

    def _batch(self, data):
        header = batch.read_header(data)
        fields = {name: self._plain(name, value, 0) for name, value in header._asdict().items()}
        fields["crc"] = batch.crc_ok(data, 0, len(data))  # it covers the producer id and the clock
        fields["payload"] = data[batch.HEADER_SIZE :]
        if header.codec and self.broker_compresses:
            fields["payload"] = batch.records_payload(data, 0, header, 2**24)
            del fields["batch_length"]
        return fields
