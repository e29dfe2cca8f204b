"""The model of a compacted topic, and the checks that compare replicas with it.

The checks use only what crosses the network and what segment files hold, so they do not depend on
how a broker repairs or replaces a log.
"""

import re
from collections import defaultdict
from contextlib import contextmanager
from unittest import mock

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.records.batch import (
    Record,
    build_batch,
    crc_ok,
    iter_batches,
    iter_records,
    read_header,
)
from kavka.protocol.records.control import ControlType, EndTxnMarker, build_end_txn_marker
from tests.simulator.cluster import TP
from tests.simulator.damage import segment_files
from tests.simulator.network import Link
from tests.support.wire import fetch_request

_VALUE = re.compile(rb"<(\d{6})>")  # each value has a serial number of its own
_ANY_REPLICA = -2  # Kafka's debugging replica id, which followers serve too
_IN_FLIGHT = 20  # a replica's newest values, which overlapping fetches may deliver twice


class Model:
    """A generator of batches, and the keys and values that a read_committed consumer must get.

    A key's name gives its fate. ``kept`` keys are written once, ``once`` keys may later be deleted,
    and ``hot`` keys change all the time. Only these could hide a lost or revived record.
    """

    def __init__(self, rng):
        self.rng = rng
        self.serial = 0
        self._latest = {}  # the serial number and value of each key's last committed record
        self._open = {}  # the records of each open transaction, by producer id

    @property
    def values(self):
        return {key: value for key, (_, value) in self._latest.items() if value is not None}

    def batches(self, count, timestamp):
        """Return random batches, and count them as written."""
        return [self._batch(timestamp) for _ in range(count)]

    def markers(self, timestamp):
        """Return the batches that end all open transactions."""
        return [self._end(producer, timestamp) for producer in list(self._open)]

    def filling(self, count, timestamp):
        """Return batches of keys that survive compaction."""
        return [self._write(self._new(kind), timestamp) for kind in (b"kept", b"once") * count]

    def _batch(self, timestamp):
        rng = self.rng
        if self._open and rng.random() < 0.25:
            return self._end(rng.choice(list(self._open)), timestamp)
        kind = rng.choices((b"kept", b"once", b"hot", b"delete"), (1, 2, 6, 2))[0]
        if kind == b"delete":
            live = [key for key in self.values if not key.startswith(b"kept")] or [b"hot0"]
            records = [self._record(rng.choice(live), None) for _ in range(rng.randint(1, 2))]
        elif kind == b"hot":
            keys = [b"hot%d" % rng.randrange(3) for _ in range(rng.randint(1, 2))]
            records = [self._record(key, rng.choice((20, 150))) for key in keys]
        else:
            records = self._new(kind)
        if kind == b"kept" or rng.random() < 0.8:
            return self._write(records, timestamp)
        self._open[self.serial] = records
        identity = {"producer_id": self.serial, "producer_epoch": 0, "base_sequence": 0}
        return _encode(records, timestamp, transactional=True, **identity)

    def _new(self, kind):
        return [self._record(b"%s%d" % (kind, self.serial), 20) for _ in range(2)]

    def _record(self, key, size):
        self.serial += 1
        return self.serial, key, size and (b"<%06d>" % self.serial).ljust(size, b".")

    def _write(self, records, timestamp):
        self._commit(records)
        return _encode(records, timestamp)

    def _end(self, producer, timestamp):
        records, commits = self._open.pop(producer), self.rng.random() < 0.5
        if commits:
            self._commit(records)
        marker = EndTxnMarker(ControlType.COMMIT if commits else ControlType.ABORT, 0)
        return build_end_txn_marker(
            marker, producer_id=producer, producer_epoch=0, timestamp=timestamp
        )

    def _commit(self, records):
        for serial, key, value in records:
            if serial > self._latest.get(key, (0,))[0]:
                self._latest[key] = serial, value

    def difference(self, found):
        """Describe how ``found`` differs from the model. Return an empty string if it does not."""
        values = self.values
        kinds = {
            "lacks live keys": [key for key in values if key not in found],
            "has deleted keys": [key for key in found if key not in values and key in self._latest],
            "has aborted keys": [key for key in found if key not in self._latest],
            "has wrong values": [key for key in found if values.get(key, found[key]) != found[key]],
        }
        return " and ".join(
            f"{kind} ({len(keys)}: {b' '.join(keys[:4]).decode()})"
            for kind, keys in kinds.items()
            if keys
        )


def _encode(records, timestamp, **how):
    numbered = [Record(at, timestamp, key, value) for at, (_, key, value) in enumerate(records)]
    return build_batch(numbered, base_offset=0, **how)


class Unreadable(Exception):
    """A replica did not serve all of its log."""


async def read_replica(network, broker_id, end):
    """Return the keys and values below offset ``end``, as a read_committed consumer gets them."""
    link = await network.connect(broker_id, 3.0)
    found, offset = {}, 0
    try:
        while offset < end:
            request = fetch_request(TP.topic, offset)
            request.replica_id, request.isolation_level = _ANY_REPLICA, 1
            response = await link.send(request, FetchResponse, 11)
            data = response.responses[0].partitions[0]
            after = offset if data.error_code else _consume(data, found, offset)
            if after == offset:
                raise Unreadable(f"stops at offset {offset} with {ErrorCode(data.error_code).name}")
            offset = after
    finally:
        link.close()
    return {key: value for key, value in found.items() if value is not None}


def _consume(data, found, offset):
    content = bytes(data.records or b"")
    aborted = {each.producer_id for each in data.aborted_transactions or ()}  # no id is reused
    for at, size, _ in iter_batches(content):
        if not crc_ok(content, at, size):
            raise Unreadable(f"serves a corrupt batch after offset {offset}")
        header = read_header(content, at)
        if not header.is_control and header.producer_id not in aborted:
            for record in iter_records(content, at, header, 1 << 20):
                found[record.key] = record.value
        offset = header.next_offset
    return offset


class CopyWatcher:
    """A tap on the network, which notices when a broker fetches values that it already had."""

    def __init__(self):
        self._held = defaultdict(set)  # serial numbers by broker
        self.fetched_again = defaultdict(set)

    def note_held(self, node, excluded):
        """Remember the values in a replica's files, except for the serial numbers ``excluded``."""
        content = b"".join(file.content() for file in segment_files(node, TP))
        serials = sorted(serials_in(content) - excluded)
        self._held[node.broker_id] = set(serials[:-_IN_FLIGHT])

    def forget(self, broker_id):
        self._held.pop(broker_id, None)

    @contextmanager
    def watching(self):
        deliver = Link.deliver

        def tapped(link, to, data):
            if to is link.client and (held := self._held.get(to.loop.machine)):
                self.fetched_again[to.loop.machine] |= held & serials_in(data)
            deliver(link, to, data)

        with mock.patch.object(Link, "deliver", tapped):
            yield


def serials_in(data):
    return set(map(int, _VALUE.findall(data)))
