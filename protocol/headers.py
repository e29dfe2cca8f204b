"""Request and response headers, and the framing of messages.

A frame consists of an int32 size, a header and a body.

Request header v0 has no client id and is used only by ControlledShutdown v0. v1 adds the client id.
v2, used by flexible versions, adds tagged fields; the client id keeps its int16 length.

Response header v0 is just the correlation id, and v1 adds tagged fields. ApiVersions responses
always use v0, so that a client can parse the response even if the broker does not support the
request's version (KIP-511).
"""

from struct import Struct as Packer
from struct import error as UnpackError
from typing import Final, NamedTuple

from kavka.protocol import codec
from kavka.protocol.errors import MalformedFrame
from kavka.protocol.keys import FLEXIBLE_SINCE
from kavka.protocol.primitives import read_uvarint, skip_tagged_fields
from kavka.protocol.schema import NEWEST, Buffer, Message

PRODUCE: Final = 0
CONTROLLED_SHUTDOWN: Final = 7
API_VERSIONS: Final = 18

_REQUEST: Final = Packer(">hhih")
_RESPONSE: Final = Packer(">i")
_SIZED_REQUEST_V0: Final = Packer(">ihhi")
_SIZED_REQUEST_V1: Final = Packer(">ihhih")
_SIZED_RESPONSE_V0: Final = Packer(">ii")
_SIZED_RESPONSE_V1: Final = Packer(">iiB")

# The highest ApiVersions version whose request header layout is known.
_NEWEST_API_VERSIONS: Final = 5
_TAGS_MAX: Final = 100  # Kafka does not define any tagged header fields yet
_NEVER: Final = NEWEST + 1


class RequestHeader(NamedTuple):
    """A parsed request header. A null or absent client id is represented as an empty string."""

    api_key: int
    api_version: int
    correlation_id: int
    client_id: str


# Bypasses the NamedTuple constructor, which is slower than the rest of the parsing.
_new_header: Final = tuple.__new__


def parse_request_header(buf: Buffer, offset: int = 0) -> tuple[RequestHeader, int]:
    """Parse the request header at ``offset`` (after the frame size); return (header, body offset).

    This function accepts every API key and version, so the caller must check that the broker
    supports them. If the request is ApiVersions in an unknown version, the layout after the client
    id is unknown. The returned offset then points just past the client id, and the body cannot be
    decoded. Raises MalformedFrame.
    """
    try:
        # For ControlledShutdown v0 this reads two bytes of the body, which is always long enough.
        api_key, api_version, correlation_id, length = _REQUEST.unpack_from(buf, offset)
        pos = offset + 10
        client_id = ""
        if api_key == CONTROLLED_SHUTDOWN and api_version == 0:
            pos = offset + 8
        elif length > 0:
            pos += length
            client_id = str(buf[offset + 10 : pos], "utf-8", "replace")
        if api_version >= FLEXIBLE_SINCE.get(api_key, _NEVER) and not (
            api_key == API_VERSIONS and api_version > _NEWEST_API_VERSIONS
        ):
            pos = _skip_tags(buf, pos)
    except (IndexError, UnpackError) as error:
        raise MalformedFrame("the request header is truncated") from error
    if pos > len(buf):
        raise MalformedFrame("the request header is truncated")
    return _new_header(RequestHeader, (api_key, api_version, correlation_id, client_id)), pos


def encode_client_id(client_id: bytes, flexible: bool) -> bytes:
    """Encode the last part of a request header, which starts with the client id.

    If ``flexible`` is set, an empty section of tagged fields follows the client id.
    """
    return len(client_id).to_bytes(2, "big") + client_id + (b"\0" if flexible else b"")


def _skip_tags(buf: Buffer, pos: int) -> int:
    count, pos = read_uvarint(buf, pos)
    if count > _TAGS_MAX:
        raise MalformedFrame(f"a header has {count} tagged fields")
    return skip_tagged_fields(buf, pos, count)


def encode_response(correlation_id: int, message: Message, version: int) -> bytes:
    """Encode a complete response frame: size, response header and body."""
    body = codec.encode(message, version)
    assert message.API_KEY is not None
    return response_prefix(message.API_KEY, version, correlation_id, len(body)) + body


def response_prefix(key: int, version: int, correlation_id: int, body_size: int) -> bytes:
    """Encode the start of a response frame: its size and the response header.

    The body, of ``body_size`` bytes, is sent separately.
    """
    if version >= FLEXIBLE_SINCE.get(key, _NEVER) and key != API_VERSIONS:
        return _SIZED_RESPONSE_V1.pack(body_size + 5, correlation_id, 0)
    return _SIZED_RESPONSE_V0.pack(body_size + 4, correlation_id)


def encode_request(
    key: int, version: int, correlation_id: int, client_id: str | None, message: Message
) -> bytes:
    """Encode a complete request frame: size, request header and body."""
    body = codec.encode(message, version)
    if key == CONTROLLED_SHUTDOWN and version == 0:
        return _SIZED_REQUEST_V0.pack(len(body) + 8, key, version, correlation_id) + body
    name = b"" if client_id is None else client_id.encode()
    length = -1 if client_id is None else len(name)
    tags = b"\0" if message.is_flexible(version) else b""
    size = 10 + len(name) + len(tags) + len(body)
    head = _SIZED_REQUEST_V1.pack(size, key, version, correlation_id, length)
    return b"".join((head, name, tags, body))


def parse_response_header(key: int, version: int, buf: Buffer, offset: int = 0) -> tuple[int, int]:
    """Parse a response header and return (correlation id, body offset)."""
    try:
        (correlation_id,) = _RESPONSE.unpack_from(buf, offset)
        pos = offset + 4
        if version >= FLEXIBLE_SINCE.get(key, _NEVER) and key != API_VERSIONS:
            pos = _skip_tags(buf, pos)
    except (IndexError, UnpackError) as error:
        raise MalformedFrame("the response header is truncated") from error
    if pos > len(buf):
        raise MalformedFrame("the response header is truncated")
    return correlation_id, pos
