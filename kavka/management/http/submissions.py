"""Recent form submissions, which make a double click act once.

Each page that is shown has its own form token. A request with the same token and the same fields
as a recent one is therefore a repeat, and gets the first one's response. To act again, the user
submits the form from a new page, or the page's script renews the token.
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from kavka.config.limits import CONSOLE_BODY_BYTES_MAX

_KEPT_SECONDS: Final = 30.0  # a form stays on the screen until the next page has loaded
_KEPT_MAX: Final = 1_000
_KEPT_BYTES_MAX: Final = CONSOLE_BODY_BYTES_MAX


async def fingerprint(request: Request, session: str) -> bytes:
    """Return a digest that is equal for two submissions of the same form with the same input."""
    body = await request.body()
    # Browsers choose a new boundary for each upload.
    boundary = request.headers.get("content-type", "").partition("boundary=")[2]
    if boundary:
        body = body.replace(boundary.encode("latin-1"), b"")
    digest = hashlib.sha256(repr((session, request.url.path, request.url.query)).encode())
    digest.update(body)
    return digest.digest()


class Submissions:
    """The submissions in progress, and the responses to those that have succeeded recently."""

    def __init__(self) -> None:
        self._running: dict[bytes, asyncio.Future[Response]] = {}
        self._kept: dict[bytes, tuple[Response, asyncio.TimerHandle]] = {}
        self._kept_bytes = 0

    async def once(
        self, key: bytes, submit: Callable[[], Awaitable[Response]], has_failed: Callable[[], bool]
    ) -> tuple[Response, bool]:
        """Call ``submit``, unless ``key`` is a repeat. Return the response, and whether it is one.

        A failure is shared only with the repeats that arrive before it, so a retry runs again.
        """
        if key in self._kept:
            return self._kept[key][0], True
        if key in self._running:
            return await asyncio.shield(self._running[key]), True
        # No local variable: a failed future refers to this frame, and would keep the body alive.
        self._running[key] = asyncio.Future()
        try:
            response = await submit()
            self._running[key].set_result(response)
        except Exception as error:
            self._running[key].set_exception(error)
            self._running[key].exception()  # or asyncio logs it if no repeat is waiting
            raise
        finally:
            self._running.pop(key).cancel()  # has an effect only if this request was cancelled
        if not has_failed():
            self._keep(key, response)
        return response, False

    def _keep(self, key: bytes, response: Response) -> None:
        expiry = asyncio.get_running_loop().call_later(_KEPT_SECONDS, self._forget, key)
        self._kept[key] = response, expiry
        self._kept_bytes += len(response.body)
        while len(self._kept) > _KEPT_MAX or self._kept_bytes > _KEPT_BYTES_MAX:
            self._forget(next(iter(self._kept)))

    def _forget(self, key: bytes) -> None:
        response, expiry = self._kept.pop(key)
        expiry.cancel()
        self._kept_bytes -= len(response.body)
