"""Delivery of alarm notifications by webhook, email, command or log."""

import asyncio
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from email.utils import mktime_tz, parsedate_tz
from functools import partial
from http.client import HTTPResponse, responses
from typing import Final

import msgspec

from kavka.management.alarms import mail
from kavka.management.alarms.channels import Channel, Command, Log, Mail, Notification, Webhook
from kavka.management.alarms.webhook_bodies import webhook_body
from kavka.runtime import children
from kavka.runtime.http_client import (
    HttpClient,
    InvalidResponse,
    Origin,
    in_own_thread,
    proxy_for,
    target_of,
    with_defaults,
)
from kavka.runtime.loggers import LINES_PER_SECOND, get_logger
from kavka.runtime.texts import plain, tr

log = get_logger("kavka.alarms")

_CONNECT_SECONDS: Final = 10.0
_WEBHOOK_SECONDS: Final = 30.0
# RFC 5321, section 4.5.3.2. Servers delay replies to deter spam or to scan a mail, and a client
# that gives up on the last reply sends a duplicate.
_SMTP_REPLY_SECONDS: Final = 600.0
_SMTP_TEST_REPLY_SECONDS: Final = 45.0  # a person is waiting for the result
_COMMAND_SECONDS: Final = 30.0
_RETRY_AFTER_SECONDS_MAX: Final = 900.0  # a wrong header must not silence a pager for long
_DEFAULT_HEADERS: Final = {"Content-Type": "application/json", "Connection": "close"}


class DeliveryError(Exception):
    """A notification was not delivered to everyone, or its delivery was not confirmed.

    If an email was delivered in part, ``finished`` holds the recipients who got it or whom the
    server refused permanently. ``retry_after`` is the pause in seconds that a webhook requested.
    """

    def __init__(
        self, message: str, finished: Collection[str] = (), retry_after: float = 0
    ) -> None:
        super().__init__(message)
        self.finished = frozenset(finished)
        self.retry_after = retry_after


async def send(
    channel: Channel,
    message: Notification,
    command: str,
    *,
    recipients: Collection[str] | None = None,
) -> None:
    """Deliver a notification. Raises DeliveryError.

    ``command`` is the program that a command channel runs. ``recipients`` restricts an email to
    some of the channel's recipients.
    """
    target = channel.target
    with _delivering():
        match target:
            case Webhook():
                await _request("POST", target, webhook_body(target, message))
            case Mail():
                await _mail(target, message, recipients or target.recipients)
            case Command():
                await _run(command, message)
            case Log():
                log.warning("%s", message.text)
                await asyncio.sleep(1 / LINES_PER_SECOND)  # faster lines would be suppressed


async def ping(url: str) -> None:
    """Send a GET request to ``url``. Raises DeliveryError."""
    with _delivering():
        await _request("GET", Webhook(url), None)


@contextmanager
def _delivering() -> Iterator[None]:
    try:
        yield
    except TimeoutError:
        raise DeliveryError(tr("timed out")) from None
    except InvalidResponse:
        raise DeliveryError(tr("the response is not valid HTTP")) from None
    except (OSError, ValueError, OverflowError) as error:  # the last for a port above 65535
        raise DeliveryError(str(error) or type(error).__name__) from None


async def _request(method: str, target: Webhook, body: bytes | None) -> None:
    """Send a request on a new connection, and check only the response status."""
    url = target.url or ""
    origin = Origin.of(url)
    custom = {name: value or "" for name, value in target.headers.items()}
    headers = with_defaults(custom, _DEFAULT_HEADERS)
    async with asyncio.timeout(_WEBHOOK_SECONDS):
        proxy = await in_own_thread(partial(proxy_for, origin))  # macOS may resolve the host
        client = HttpClient(
            origin, timeout=_WEBHOOK_SECONDS, connect_timeout=_CONNECT_SECONDS, proxy=proxy
        )
        response = await client.run(lambda: client.send(method, target_of(url), body, headers))
    code = response.status
    if not 200 <= code < 300:
        # The server's own reason phrase could quote the URL, which may be a secret.
        status = f"{code} {responses.get(code, '')}".strip()
        if proxy is not None:
            status += f" (proxy {proxy.origin.address})"
        message = tr("the server responded with %(status)s", status=status)
        raise DeliveryError(message, retry_after=_retry_after(response))


def _retry_after(response: HTTPResponse) -> float:
    """Return the seconds of a Retry-After header, or 0 if it is missing or invalid."""
    value = response.headers.get("Retry-After", "").strip()
    seconds = 0.0
    if value.isdecimal():
        seconds = float(value)
    elif date := parsedate_tz(value):
        seconds = mktime_tz(date) - time.time()
    return min(max(seconds, 0), _RETRY_AFTER_SECONDS_MAX)


async def _mail(target: Mail, message: Notification, only: Collection[str]) -> None:
    parts = (message.text, message.description, message.advice, message.signature)
    text = "\n\n".join(filter(None, parts)) + "\n"
    email = mail.compose(target, f"[{message.level}] {message.text}", text)
    recipients = [each for each in dict.fromkeys(target.recipients) if each in only]
    timeout = _SMTP_TEST_REPLY_SECONDS if message.event == "test" else _SMTP_REPLY_SECONDS
    refused = await in_own_thread(partial(mail.submit, target, email, recipients, timeout))
    if refused:
        finished = [
            each for each in recipients if each not in refused or refused[each].is_permanent
        ]
        raise DeliveryError(mail.describe_refusals(refused), finished)


async def _run(command: str, message: Notification) -> None:
    if not command:
        raise DeliveryError(tr("management.alarm.command is not set on this broker"))
    process = await asyncio.create_subprocess_exec(
        command,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.DEVNULL,
        env=children.environment(),
    )
    try:
        async with asyncio.timeout(_COMMAND_SECONDS):
            await process.communicate(msgspec.json.encode(message, enc_hook=plain))
    except TimeoutError:
        process.kill()
        await process.wait()
        raise
    if process.returncode:
        raise DeliveryError(
            tr("the command exited with status %(status)s", status=process.returncode)
        )
