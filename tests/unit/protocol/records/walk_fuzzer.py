"""A fuzzer that holds the validation of produced batches to a plain reader of format 2.

    python -m tests.unit.protocol.records.walk_fuzzer --seconds 1800 --seed 1

Each case goes through both forms of the walk: without a budget, as on the event loop, and through
the fast path. A failure names its seed, which ``--seed N --cases 1`` repeats.
"""

import argparse
import random
import tempfile
import time
from collections import Counter
from contextlib import suppress
from itertools import count
from typing import NamedTuple

import zstandard

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.append_rules import UNBOUNDED, AppendRules
from kavka.protocol.records.batch import HEADER_SIZE, assemble_batch, read_header
from kavka.protocol.records.budget import UNLIMITED, OverBudget, Slice
from kavka.protocol.records.compiled_walk import compile_walk
from kavka.protocol.records.compression import NONE, ZSTD, compress, decompress
from kavka.protocol.records.validate import validate
from kavka.protocol.records.walker import INTERPRETED, walker

NOW = 1_700_000_000_000
VERSION = 9
_SIZES = (0, 1, 5, 5, 5, 62, 63, 64, 65, 200)
_LARGE_SIZES = (8190, 8191, 8192, 70_000)
_TIMES = (1, -1, 63, 64, -65, 8191, 8192, -8193, 10**7, -(10**7), 2**63 - 1, -(2**63), -NOW - 1)
_ODD_BYTES = (0, 1, 2, 3, 0x0F, 0x10, 0x7F, 0x80, 0x81, 0xFE, 0xFF)
_ODD_NUMBERS = (-1, -2, 0, 1, 64, 8192, 2**31 - 1, -(2**31), 2**31, 2**34, 2**63, 2**69)


class Case(NamedTuple):
    batch: bytes
    settings: dict  # of AppendRules


class Refused(NamedTuple):
    code: int
    message: str
    indexes: tuple = ()  # of the records that are named


def _wrapped(value):
    return (value + 2**63) % 2**64 - 2**63


# -- the cases ------------------------------------------------------------------------------------


def _encoded_records(rng, number, deltas):
    """Return records of which few, or none, have a wrong or a padded number."""
    oddness = rng.choice([0, 0, 0.3, 1]) / (7 * number)
    padding = rng.choice([0, 0, 0, 0.05])
    keyless = rng.choice([0, 0, 0.02, 1])

    def varint(value):
        if rng.random() < oddness:
            value = rng.choice([value - 1, value + 1, *_ODD_NUMBERS])
        raw = 2 * value if value >= 0 else -2 * value - 1
        groups = [raw >> shift & 0x7F for shift in range(0, max(raw.bit_length(), 1), 7)]
        if rng.random() < padding:
            groups += [0] * rng.choice([1, 1, 1, 1, 2, 3, 4, 9])
        return bytes(each | 0x80 for each in groups[:-1]) + bytes(groups[-1:])

    def field(null_chance):
        if rng.random() < null_chance:
            return varint(-1)
        size = rng.choice(_LARGE_SIZES if rng.random() < 0.02 else _SIZES)
        return varint(size) + (rng.randbytes(7) * (size // 7 + 1))[:size]

    payload = bytearray()
    for index, delta in enumerate(deltas):
        headers = 70 if rng.random() < 0.01 else rng.choice([0, 0, 0, 1, 3])
        body = b"\0" + varint(delta) + varint(index) + field(keyless) + field(0.1) + varint(headers)
        body += b"".join(field(0) + field(0.2) for _ in range(headers))
        payload += varint(len(body)) + body
    return payload


def _damage(rng, data):
    at = rng.choice([rng.randrange(len(data)), rng.randrange(min(len(data), 12)), len(data) - 1])
    match rng.randrange(5):
        case 0:
            del data[at:]
        case 1:
            data += rng.randbytes(rng.randint(1, 4))
        case 2:
            data[at] ^= 1 << rng.randrange(8)
        case 3:
            data.insert(at, rng.choice(_ODD_BYTES))
        case 4:
            data[at] = rng.choice(_ODD_BYTES)


def _compressed(rng, codec, payload):
    if codec != ZSTD:
        return compress(codec, payload)
    parameters = zstandard.ZstdCompressionParameters(
        window_log=rng.choice([10, 17, 21]), write_checksum=rng.random() < 0.3
    )
    compressor = zstandard.ZstdCompressor(compression_params=parameters)
    half = len(payload) // 2
    match rng.randrange(4):
        case 0:
            return compressor.compress(payload)
        case 1:
            return compressor.compress(payload[:half]) + compressor.compress(payload[half:])
    stream = compressor.compressobj()
    first = stream.compress(payload[:half]) + stream.flush(zstandard.COMPRESSOBJ_FLUSH_BLOCK)
    return first + stream.compress(payload[half:]) + stream.flush()


def make_case(seed):
    """Return a batch with a correct checksum, and the rules of its topic."""
    rng = random.Random(seed)
    number = rng.choice([1, 1, 2, 3, 3, 10, 70]) if rng.random() < 0.995 else 500
    first = NOW if rng.random() < 0.85 else rng.choice([-1, -2, 0, 2**63 - 1, -(2**63)])
    unusual_times = rng.choice([0, 0, 0.3])
    deltas = [rng.choice(_TIMES) if rng.random() < unusual_times else n // 2 for n in range(number)]
    payload = _encoded_records(rng, number, deltas)
    if rng.random() < 0.2:
        _damage(rng, payload)
    codec = rng.choice([NONE, *range(ZSTD + 1)])
    body = bytearray(_compressed(rng, codec, bytes(payload)))
    if codec and rng.random() < 0.15:
        _damage(rng, body)
    latest = max(_wrapped(first + delta) for delta in deltas)
    if rng.random() < 0.1:
        latest = rng.choice([-1, first, _wrapped(latest + 1), _wrapped(latest - 1)])
    if rng.random() < 0.03:
        number = max(number + rng.choice([-1, 1]), 1)
    batch = assemble_batch(
        body,
        base_offset=0,
        attributes=codec,
        last_offset_delta=number - 1,
        first_timestamp=first,
        max_timestamp=latest,
        records_count=number,
    )
    settings = {
        "max_message_bytes": 1 << 30,
        "compacted": rng.random() < 0.3,
        "before_max_ms": rng.choice([UNBOUNDED, UNBOUNDED, 0, 65]),
        "after_max_ms": rng.choice([UNBOUNDED, 3_600_000, 63]),
    }
    return Case(batch, settings)


# -- the oracle -----------------------------------------------------------------------------------


class _Reader:
    """A reader of one field at a time, which raises ValueError with the broker's message."""

    def __init__(self, data):
        self.data = data
        self.at = 0

    def number(self, bits=32):
        raw = 0
        for shift in range(0, bits, 7):
            if self.at >= len(self.data):
                raise ValueError("a record is truncated")
            byte = self.data[self.at]
            self.at += 1
            raw += byte % 128 << shift
            if byte < 128 and raw < 2**bits:
                return -(raw + 1) // 2 if raw % 2 else raw // 2
            if byte < 128:
                break
        raise ValueError("a varint is too long")

    def field(self, least, message):
        size = self.number()
        if size < least:
            raise ValueError(message)
        start, self.at = self.at, self.at + max(size, 0)
        return None if size < 0 else self.data[start : self.at]

    def record(self):
        """Return a record's offset delta, and its timestamp delta, key, value and headers."""
        length = self.number()
        end = self.at + length
        if length < 0 or end > len(self.data):
            raise ValueError("a record does not fit into its batch")
        self.at += 1
        delta, offset = self.number(64), self.number()
        key = self.field(-1, "a key has a negative size")
        value = self.field(-1, "a value has a negative size")
        has_none = self.data[self.at : self.at + 1] == b"\0"
        number = self.number()
        if not has_none and not 0 <= 2 * number <= end - self.at:
            raise ValueError("a record has an invalid header count")
        headers = [
            (
                self.field(0, "a header has no key"),
                self.field(-1, "a header value has a negative size"),
            )
            for _ in range(number)
        ]
        if self.at != end:
            raise ValueError("a record's length does not match its fields")
        return offset, delta, key, value, headers


def _read(batch):
    """Return a batch's offset deltas, and the timestamp, key, value and headers of each record."""
    header = read_header(batch)
    if not header.codec and 7 * header.records_count > len(batch) - HEADER_SIZE:
        size, number = len(batch), header.records_count
        raise ValueError(f"a record batch of {size} bytes cannot hold {number} records")
    reader = _Reader(decompress(header.codec, batch[HEADER_SIZE:], 1 << 27))
    records = [reader.record() for _ in range(header.records_count)]
    if reader.at != len(reader.data):
        raise ValueError("bytes are left after a batch's last record")
    contents = [(_wrapped(header.first_timestamp + delta), *rest) for _, delta, *rest in records]
    return [offset for offset, *_ in records], contents


def _broken_rules(records, settings):
    before, after = settings["before_max_ms"], settings["after_max_ms"]
    low = -(2**63) if before == UNBOUNDED else NOW - before
    high = 2**63 - 1 if after == UNBOUNDED else NOW + after
    broken, code = {}, ErrorCode.INVALID_RECORD
    for index, (timestamp, key, *_) in enumerate(records):
        if settings["compacted"] and key is None:
            broken[index] = "compacted topic cannot accept message without key"
        elif timestamp != -1 and not low <= timestamp <= high:
            code = ErrorCode.INVALID_TIMESTAMP
            bounds = f"[{low}, {high}]"
            broken[index] = f"timestamp {timestamp} is out of range; it should be within {bounds}"
    if not broken:
        return None
    message = f"{len(broken)} of the records have been rejected; the first: {broken[min(broken)]}"
    return Refused(code, message, tuple(broken)[:100])


def expected(case):
    """Return the refusal, the bytes to store, or the contents of records that are renumbered."""
    try:
        offsets, records = _read(case.batch)
    except KafkaError as error:
        return Refused(error.code, error.message)
    except ValueError as error:
        return Refused(ErrorCode.INVALID_RECORD, str(error))
    if refusal := _broken_rules(records, case.settings):
        return refusal
    if offsets != [*range(len(offsets))]:
        return records
    header = read_header(case.batch)
    return assemble_batch(
        case.batch[HEADER_SIZE:],
        base_offset=0,
        attributes=header.attributes,
        last_offset_delta=header.last_offset_delta,
        first_timestamp=header.first_timestamp,
        max_timestamp=max(-1, *(timestamp for timestamp, *_ in records)),
        records_count=header.records_count,
    )


# -- the comparison -------------------------------------------------------------------------------


def outcomes(case):
    """Return the refusal or the stored bytes from each path that has decided about the case."""
    rules = AppendRules(**case.settings)
    found = {}
    for path, parsing in (("thread", UNLIMITED), ("loop", Slice())):
        data = memoryview(bytearray(case.batch))
        with suppress(OverBudget):
            try:
                ((_, stored),) = validate(data, rules, NOW, VERSION, UNLIMITED, parsing).batches
                found[path] = bytes(stored)
            except KafkaError as error:
                indexes = tuple(each.batch_index for each in getattr(error, "record_errors", ()))
                found[path] = Refused(error.code, error.message, indexes)
    data = memoryview(bytearray(case.batch))
    if rules.try_fast_path(data, NOW, VERSION, Slice()) is not None:
        found["fast path"] = bytes(data)
    return found


def check(seed, forms):
    """Compare one case in all ``forms`` with the oracle, and return what the case has covered."""
    case = make_case(seed)
    wanted = expected(case)
    for name, form in forms.items():
        before, walker.form = walker.form, form
        try:
            found = outcomes(case)
        finally:
            walker.form = before
        for path, outcome in found.items():
            where = f"seed {seed}, {name}, {path}"
            if isinstance(wanted, list):
                assert isinstance(outcome, bytes), where
                assert _read(outcome) == ([*range(len(wanted))], wanted), where
            else:
                assert outcome == wanted, f"{where}: {outcome!r:.200} instead of {wanted!r:.200}"
    if isinstance(wanted, Refused):
        is_walks = wanted.code == ErrorCode.INVALID_RECORD and "cannot" not in wanted.message
        return wanted.message if is_walks else ErrorCode(wanted.code).name
    if "fast path" in found:
        return f"fast path, codec {read_header(case.batch).codec}"
    return "renumbered" if isinstance(wanted, list) else "stored"


def both_forms(cache):
    return {"interpreted": INTERPRETED, "compiled": compile_walk(str(cache))}


def fuzz(forms, first_seed, seconds, cases=None):
    """Check the cases from ``first_seed`` on, and return how many had each result."""
    end = time.monotonic() + seconds
    covered = Counter()
    for seed in count(first_seed):
        covered[check(seed, forms)] += 1
        if time.monotonic() >= end or covered.total() == cases:
            break
    return covered


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first case")
    parser.add_argument("--cases", type=int, help="stop after so many cases")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as cache:
        covered = fuzz(both_forms(cache), options.seed, options.seconds, options.cases)
    for result, number in covered.most_common():
        print(f"{number:10,} {result}")
    print(f"{covered.total():10,} cases agree")


if __name__ == "__main__":
    main()
