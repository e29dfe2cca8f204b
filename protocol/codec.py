"""Message serialization, using encoders and decoders compiled from the message declarations.

    body = codec.encode(HeartbeatResponse(error_code=0), version=4)
    response = codec.decode(HeartbeatResponse, body, version=4)

Each class and version is compiled on first use, which takes about a millisecond.
"""

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.schema import Buffer, Message


def encode(message: Message, version: int) -> bytes:
    """Encode the body of ``message``, without a header.

    Raises ValueError, naming the field, if a value cannot be encoded.
    """
    try:
        encoder = message.ENCODERS[version]
    except KeyError:
        encoder = _add_encoder(type(message), version)
    return encoder(message)


def encode_in_chunks(message: Message, version: int) -> Iterator[bytes]:
    """Encode a large message in chunks, so that the caller can yield to the event loop in between.

    The chunks add up to the result of :func:`encode`. The message must not be modified until the
    last chunk has been produced.
    """
    return _chunked_encoder(type(message), version)(message)


def decode[M: Message](cls: type[M], buf: Buffer, version: int, offset: int = 0) -> M:
    """Decode the message body that starts at ``offset``, ignoring any trailing bytes.

    Record data is returned as memoryviews of ``buf``; all other fields are copied. Raises
    MalformedFrame if the body is truncated or invalid.
    """
    try:
        decoder = cls.DECODERS[version]
    except KeyError:
        decoder = _add_decoder(cls, version)
    message: M = decoder(buf, offset)
    return message


def encoder[M: Message](cls: type[M], version: int) -> Callable[[M], bytes]:
    """Return the compiled function that :func:`encode` uses for this class and version."""
    return cls.ENCODERS.get(version) or _add_encoder(cls, version)


def decoder[M: Message](cls: type[M], version: int) -> Callable[..., M]:
    """Return the compiled function that :func:`decode` uses, called as ``f(buf[, offset])``."""
    return cls.DECODERS.get(version) or _add_decoder(cls, version)


def _add_encoder(cls: type[Message], version: int) -> Callable[..., bytes]:
    _check(cls, version)
    # Imported lazily: a process that only declares messages does not need the code generator.
    from kavka.protocol.encoding import compile_encoder

    compiled = cls.ENCODERS[version] = compile_encoder(cls, version)
    return compiled


@cache
def _chunked_encoder(cls: type[Message], version: int) -> Callable[[Any], Iterator[bytes]]:
    _check(cls, version)
    from kavka.protocol.encoding import compile_chunked_encoder

    return compile_chunked_encoder(cls, version)


def _add_decoder[M: Message](cls: type[M], version: int) -> Callable[..., M]:
    _check(cls, version)
    from kavka.protocol.decoding import compile_decoder

    compiled = cls.DECODERS[version] = compile_decoder(cls, version)
    return compiled


def _check(cls: type[Message], version: int) -> None:
    if not cls.MIN_VERSION <= version <= cls.MAX_VERSION:
        raise KafkaError(
            ErrorCode.UNSUPPORTED_VERSION,
            f"{cls.__name__} supports versions {cls.MIN_VERSION} to {cls.MAX_VERSION}, "
            f"not version {version}",
        )
