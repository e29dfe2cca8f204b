"""A bounded log of the requests that clients have sent to a test broker, and of its errors."""

import threading
from collections import Counter, deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kavka.protocol import codec, headers, keys
from kavka.protocol.errors import ErrorCode, MalformedFrame
from kavka.protocol.schema import ZERO_UUID, Struct
from kavka.testing.messages.targets import decode_response, errors_in

if TYPE_CHECKING:
    from kavka.replication.metadata import TopicMetadata

FIRST_PRIVATE_KEY: Final = 30_000
"""The first API key of Kavka's private APIs, which Kafka clients never send."""

REQUESTS_KEPT: Final = 10_000
BYTES_KEPT: Final = 16 << 20
_FRAME_BYTES_MAX: Final = 1 << 16  # only the header of a larger request is kept
_HEADER_BYTES_MAX: Final = 8 + 2 + 32767
RESPONSE_BYTES_MAX: Final = 1 << 12  # larger responses are not searched for errors
_RESPONSES_KEPT: Final = 4_000
_HANDSHAKES: Final = {("JoinGroup", "MEMBER_ID_REQUIRED"), ("ApiVersions", "UNSUPPORTED_VERSION")}


class SeenRequest(NamedTuple):
    """A request that a client has sent; see :attr:`Kavka.requests`.

    Attributes:
        api: Kafka's name for the request type, such as ``"Produce"``.
        version: The API version.
        client_id: The client's ``client.id``.
        client: The client's ``host:port``.
        broker: The id of the broker that received the request.
        body: The fields of Kafka's message definition, in snake_case. Record batches are replaced
            by their size in bytes, and topics that were sent by id also have their name. None for
            a request larger than 64 KiB.
    """

    api: str
    version: int
    client_id: str
    client: str
    broker: int
    body: dict[str, Any] | None


class _Frame(NamedTuple):
    data: bytes
    complete: bool
    client: str
    broker: int


class RequestLog:
    """The most recent requests, limited in number and size, and decoded on demand. Thread-safe."""

    def __init__(self) -> None:
        self._frames: deque[_Frame] = deque()
        self._responses: deque[tuple[int, int, bytes] | str] = deque(maxlen=_RESPONSES_KEPT)
        self._bytes = 0
        self._topic_names: dict[bytes, str] = {}  # by id, including deleted topics
        self._known_topics: dict[int, object] = {}  # the metadata last seen, by broker
        self._lock = threading.Lock()

    def add_topics(self, topics: Mapping[str, "TopicMetadata"], broker: int) -> None:
        """Remember each topic's name by its id, for decoding requests that contain only topic ids.

        ``topics`` is the topic metadata of the broker with the id ``broker``. If the same
        ``topics`` object was passed last time, the call does nothing: a broker creates a new object
        whenever its metadata changes.
        """
        with self._lock:
            if self._known_topics.get(broker) is not topics:
                self._known_topics[broker] = topics
                self._topic_names.update((each.topic_id, name) for name, each in topics.items())
                self._topic_names.pop(ZERO_UUID, None)

    def add(self, frame: memoryview, client: str, broker: int) -> None:
        """Record a request, and drop the oldest ones if the log is full."""
        complete = len(frame) <= _FRAME_BYTES_MAX
        data = bytes(frame if complete else frame[:_HEADER_BYTES_MAX])
        with self._lock:
            self._frames.append(_Frame(data, complete, client, broker))
            self._bytes += len(data)
            while self._bytes > BYTES_KEPT or len(self._frames) > REQUESTS_KEPT:
                self._bytes -= len(self._frames.popleft().data)

    def add_response(self, key: int, version: int, frame: bytes) -> None:
        """Record a response of at most ``RESPONSE_BYTES_MAX`` bytes."""
        with self._lock:
            self._responses.append((key, version, frame))

    def add_rejection(self, text: str) -> None:
        """Record why a login failed or a connection was closed, which a response may not say."""
        with self._lock:
            self._responses.append(text)

    def errors(self) -> list[str]:
        """Describe the rejections and the errors in the recorded responses, newest first."""
        with self._lock:
            responses, names = list(self._responses), dict(self._topic_names)
        counts: Counter[str] = Counter()
        for response in reversed(responses):
            if isinstance(response, str):
                counts[response] += 1
                continue
            key, version, frame = response
            api = keys.api_name(key)
            with suppress(KeyError, ValueError, MalformedFrame, AssertionError):  # as in _decode
                for code, target in errors_in(decode_response(key, version, frame), names.get):
                    if (api, name := ErrorCode(code).name) not in _HANDSHAKES:
                        counts[f"{name} for {api} {target}".rstrip()] += 1
        return [f"{text} ({count} times)" if count > 1 else text for text, count in counts.items()]

    def clear_errors(self) -> None:
        """Drop the responses."""
        with self._lock:
            self._responses.clear()

    def clear(self) -> None:
        """Drop all requests, responses and topic names."""
        with self._lock:
            self._topic_names.clear()
            self._known_topics.clear()
            self._frames.clear()
            self._responses.clear()
            self._bytes = 0

    def read(self, api: str | None = None) -> list[SeenRequest]:
        """Return all requests, or those of one API, oldest first."""
        prefix = b"" if api is None else api_key(api).to_bytes(2, "big")
        with self._lock:
            frames, names = list(self._frames), dict(self._topic_names)
        return [_decode(each, names) for each in frames if each.data.startswith(prefix)]


def api_key(api: str) -> int:
    """Return the key of the API with this name. Raises ValueError if there is none."""
    by_name = {known.name: key for key, known in keys.APIS.items()}
    if api not in by_name:
        raise ValueError(f"unknown Kafka API {api!r}{suggestion(str(api), by_name)}")
    return by_name[api]


def suggestion(name: str, valid_names: Iterable[str]) -> str:
    """Return a "did you mean" suffix for an error message, or "" if no name is similar."""
    from difflib import get_close_matches

    similar = get_close_matches(name, list(valid_names), 1, 0.3)
    return f"; did you mean {similar[0]!r}?" if similar else ""


def _decode(frame: _Frame, topic_names: Mapping[bytes, str]) -> SeenRequest:
    header, body_start = headers.parse_request_header(frame.data)
    key, version = header.api_key, header.api_version
    body = None
    if frame.complete:
        with suppress(KeyError, MalformedFrame, AssertionError):  # an unknown API or version
            request_class = keys.message_classes(key)[0]
            request = codec.decode(request_class, memoryview(frame.data), version, body_start)
            body = _plain(request, topic_names)
    return SeenRequest(
        keys.api_name(key), version, header.client_id or "", frame.client, frame.broker, body
    )


def _plain(value: Any, topic_names: Mapping[bytes, str]) -> Any:
    """Convert a message to dicts and lists."""
    if isinstance(value, Struct):
        fields = {
            field.name: _uuid(getattr(value, field.name))
            if field.kind == "uuid"
            else _plain(getattr(value, field.name), topic_names)
            for field in value.FIELDS
        }
        if topic := topic_names.get(getattr(value, "topic_id", None) or b""):
            fields.update({key: topic for key in ("name", "topic") if fields.get(key) == ""})
        return fields
    if isinstance(value, list):
        return [_plain(each, topic_names) for each in value]
    return len(value) if isinstance(value, memoryview) else value


def _uuid(value: bytes) -> str | None:
    from uuid import UUID  # slow to import, and not needed at startup

    return None if value == ZERO_UUID else str(UUID(bytes=value))
