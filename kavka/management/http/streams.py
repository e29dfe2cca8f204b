"""Streaming responses that end when their user loses access."""

import time
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec
from starlette.responses import Response, StreamingResponse

from kavka.management.problems import problem_of
from kavka.runtime.loggers import get_logger
from kavka.runtime.texts import plain

if TYPE_CHECKING:
    from starlette.types import Receive, Scope, Send

log = get_logger("kavka.management")


_CHECK_SECONDS: Final = 2.0


class StreamAborted(Exception):
    """A stream cannot be completed."""


class GuardedStream(StreamingResponse):
    """Streaming response that repeats its access checks before it sends more data.

    If a check fails, server-sent events end with an error event. Any other stream is aborted by
    closing the connection, so that the client notices that it is incomplete.
    """

    checks: tuple[Callable[[], Awaitable[None]], ...] = ()

    async def __call__(self, scope: "Scope", receive: "Receive", send: "Send") -> None:
        self.body_iterator = self._checked(self.body_iterator)
        with suppress(StreamAborted):
            await super().__call__(scope, receive, send)

    async def _checked[T](self, chunks: AsyncIterable[T]) -> AsyncIterator[T | bytes]:
        checked_at = time.monotonic()
        try:
            async for chunk in chunks:
                if time.monotonic() - checked_at >= _CHECK_SECONDS:
                    for check in self.checks:
                        await check()
                    checked_at = time.monotonic()
                yield chunk
        except Exception as error:  # problem_of knows which exceptions are expected
            if (problem := problem_of(error)) is None:
                raise
            if self.media_type != "text/event-stream":
                log.warning("Download aborted: %s", problem.message)
                raise StreamAborted from None
            message = msgspec.json.encode(problem.message, enc_hook=plain)
            yield b"event: error\ndata: " + message + b"\n\n"
        finally:
            if isinstance(chunks, AsyncGenerator):
                await chunks.aclose()


def guard(response: Response, check: Callable[[], Awaitable[None]]) -> Response:
    """Return ``response``. If it is a stream, make it end once ``check`` raises Problem."""
    if isinstance(response, StreamingResponse):
        assert isinstance(response, GuardedStream), "a stream must end with its user's access"
        response.checks += (check,)
    return response
