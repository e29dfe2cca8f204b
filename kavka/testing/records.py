"""Records as tests write and read them, and their JSON form in the control API."""

import base64
import binascii
import json
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:  # decimal takes half a megabyte, so it and exact_json are imported on first use
    from decimal import Decimal

type Header = tuple[str, bytes | None]

type Data = bytes | str | Mapping[str, Any] | list[Any] | float | Decimal | None
"""A key, value or header value. Text is encoded as UTF-8; dicts, lists and numbers as JSON."""


class Record(NamedTuple):
    """A record read from a topic by :meth:`Kavka.records`.

    Attributes:
        partition: The partition that holds the record.
        offset: Its offset in that partition.
        timestamp: Milliseconds since the epoch.
        key: The key, or None.
        value: The value, or None for a tombstone.
        headers: ``(name, value)`` pairs, in order.
    """

    partition: int
    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: tuple[Header, ...] = ()

    def json(self) -> Any:
        """Return the value parsed as JSON, or None for a tombstone.

        A number that a float would round is returned as a ``Decimal``.

        Raises:
            ValueError: If the value is not valid JSON.
        """
        from kavka.runtime import exact_json

        def parse_float(text: str) -> "float | Decimal":
            # C libraries print a float with 17 digits, such as 0.10000000000000001 for 0.1.
            value = float(text)
            return value if f"{value:.17g}" == text else exact_json.float_if_exact(text)

        if self.value is None:
            return None
        return json.loads(self.value, parse_float=parse_float)


class DecodedRecord(NamedTuple):
    """A record read by :meth:`Kavka.records` with ``decode=True``.

    It has the fields of :class:`Record`, but ``key`` and ``value`` are Python objects if they were
    written with a schema. Otherwise they are bytes or None.

    Attributes:
        error: The reason why a key or value with a schema id could not be decoded and was left as
            bytes. None if there was no such failure.
    """

    partition: int
    offset: int
    timestamp: int
    key: Any
    value: Any
    headers: tuple[Header, ...] = ()
    error: str | None = None


class NewRecord(NamedTuple):
    """A record for :meth:`Kavka.seed` that needs more than a key and a value.

    Attributes:
        value: Bytes, text, a JSON value such as a dict, or None for a tombstone.
        key: The key, in the same forms.
        headers: A dict, or ``(name, value)`` pairs.
        timestamp: Milliseconds since the epoch. Defaults to the broker's current time.
        partition: By default, chosen from the key as the Java client does.

    Example::

        NewRecord({"id": 7}, key="alice", headers={"source": "web"}, partition=0)
    """

    value: Data
    key: Data = None
    headers: Iterable[tuple[str, Data]] | Mapping[str, Data] = ()
    timestamp: int | None = None
    partition: int | None = None


type Seed = Data | tuple[Data, Data] | NewRecord
"""A value, a ``(key, value)`` pair, or a :class:`NewRecord`."""


class EncodedRecord(NamedTuple):
    """A validated :class:`NewRecord` whose data has been converted to bytes."""

    value: bytes | None
    key: bytes | None
    headers: tuple[Header, ...]
    timestamp: int | None
    partition: int | None


def encode_seeds(
    topic: str,
    seeds: Iterable[Seed],
    serializer: Callable[[str, NewRecord], NewRecord] | None = None,
) -> list[EncodedRecord]:
    """Encode the records that a test wants to write to ``topic``, converting their data to bytes.

    If ``serializer`` is given, it is called first on each record, to encode the record with the
    topic's schemas. Raises ValueError or TypeError if a record is invalid.
    """
    if isinstance(seeds, str | bytes | Mapping | NewRecord):
        raise ValueError(f"the records for {topic!r} must be a list, even if there is only one")
    records = map(_as_record, seeds)
    return [_encode(each if serializer is None else serializer(topic, each)) for each in records]


def _as_record(seed: Seed) -> NewRecord:
    if isinstance(seed, NewRecord):
        return seed
    if not isinstance(seed, tuple):
        return NewRecord(seed)
    if len(seed) != 2:
        raise ValueError(f"a record tuple must be (key, value), not {seed!r:.100}")
    return NewRecord(seed[1], seed[0])


def _encode(seed: NewRecord) -> EncodedRecord:
    pairs = seed.headers.items() if isinstance(seed.headers, Mapping) else seed.headers
    headers = tuple((name, _to_bytes(value)) for name, value in pairs)
    if not all(isinstance(name, str) for name, _ in headers):
        raise TypeError("header names must be strings")
    numbers = (seed.timestamp, seed.partition)
    if any(isinstance(each, bool) or not isinstance(each, int | None) for each in numbers):
        raise TypeError("a record's timestamp and partition must be integers")
    return EncodedRecord(
        _to_bytes(seed.value), _to_bytes(seed.key), headers, seed.timestamp, seed.partition
    )


def _to_bytes(data: object) -> bytes | None:
    if data is None:
        return None
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    if isinstance(data, str):
        return data.encode()
    from kavka.runtime import exact_json

    return exact_json.dumps(data).encode()


# -- the control API's JSON form ----------------------------------------------------------------


def record_to_json(record: Record | EncodedRecord) -> dict[str, object]:
    """Return a record as a JSON object."""
    return {
        **record._asdict(),
        "key": bytes_to_json(record.key),
        "value": bytes_to_json(record.value),
        "headers": [[name, bytes_to_json(value)] for name, value in record.headers],
    }


def record_from_json(fields: Mapping[str, Any]) -> Record:
    """Convert a JSON object from :func:`record_to_json` back to a :class:`Record`."""
    key, value = _bytes_from_json(fields["key"]), _bytes_from_json(fields["value"])
    headers = tuple((name, _bytes_from_json(data)) for name, data in fields["headers"])
    return Record(fields["partition"], fields["offset"], fields["timestamp"], key, value, headers)


def seed_from_json(item: Any) -> NewRecord:
    """Return the record that one item of ``POST /seed`` describes. Raises ValueError."""
    if item is None or isinstance(item, str) or _is_base64(item):
        return NewRecord(_data_from_json(item))
    if not isinstance(item, dict) or not item.keys() <= set(NewRecord._fields):
        raise ValueError(
            f"a record must be a string, null or an object with the fields "
            f"{', '.join(NewRecord._fields)}, not {item!r:.100}. "
            'To write other JSON data, put it in the "value" field'
        )
    return NewRecord(
        _data_from_json(item.get("value")),
        _data_from_json(item.get("key")),
        _headers_from_json(item.get("headers")),
        item.get("timestamp"),
        item.get("partition"),
    )


def _headers_from_json(headers: Any) -> list[tuple[str, Data]]:
    match headers:
        case None:
            return []
        case dict():
            return [(name, _data_from_json(value)) for name, value in headers.items()]
        case list() if all(isinstance(each, list) and len(each) == 2 for each in headers):
            return [(name, _data_from_json(value)) for name, value in headers]
    raise ValueError(f"headers must be an object or a list of [name, value], not {headers!r:.100}")


def bytes_to_json(data: bytes | None) -> object:
    """Return bytes as a string, or as ``{"base64": "..."}`` if they are not valid UTF-8."""
    if data is None:
        return None
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}


def _bytes_from_json(data: Any) -> bytes | None:
    return _to_bytes(_data_from_json(data))


def _data_from_json(data: Any) -> Any:
    if not _is_base64(data):
        return data
    try:
        return base64.b64decode(data["base64"], validate=True)
    except binascii.Error as error:
        raise ValueError(f"invalid base64: {error}") from None


def _is_base64(data: object) -> bool:
    return isinstance(data, dict) and data.keys() == {"base64"}
