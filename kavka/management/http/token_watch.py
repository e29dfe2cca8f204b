"""The watch over API tokens, whose end would silently stop a script or Prometheus.

An expired or revoked token is deleted, and then looks like any wrong token. So the tokens that
have scraped ``/metrics`` are remembered, and a stranger's guess raises no alarm.
"""

import asyncio
import hashlib
import time
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

import msgspec

from kavka.management.http.logins import ID_CHARACTERS, Login, LoginManager
from kavka.management.store import Store
from kavka.protocol.errors import KafkaError
from kavka.runtime.supervision import start_logged
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.client.connection import RequestSender

_MINUTE_MS: Final = 60_000
_DAY_MS: Final = 86_400_000
_WARNING_MS: Final = 7 * _DAY_MS
_REJECTED_MS: Final = 5 * _MINUTE_MS  # Prometheus scrapes more often, or its series go stale
_UNUSED_MS: Final = 7 * _DAY_MS
_RECORDINGS_MAX: Final = 10


class Scraper(msgspec.Struct, frozen=True):
    """An API token that has scraped ``/metrics``, and the outcome of its last scrape."""

    label: str
    user: str
    scraped_ms: int
    is_rejected: bool = False


class TokenWatch:
    """The source of the token alarms. Coroutines raise KafkaError and BrokerUnavailable."""

    def __init__(self, brokers: "RequestSender", logins: LoginManager) -> None:
        self._scrapers = Store(brokers, "scrapers", Scraper)
        self._logins = logins
        self._recordings: set[asyncio.Task[None]] = set()

    def on_scrape(self, secret: str, login: Login | None) -> None:
        """Record a scrape in the background. ``login`` is None if the token was rejected."""
        if len(self._recordings) < _RECORDINGS_MAX:
            name = hashlib.sha256(secret.encode()).hexdigest()[:ID_CHARACTERS]
            task = start_logged(self._record(name, login))
            self._recordings.add(task)
            task.add_done_callback(self._recordings.discard)

    async def _record(self, name: str, login: Login | None) -> None:
        with suppress(KafkaError, BrokerUnavailable):  # the next scrape is recorded instead
            known = await self._scrapers.get(name)
            token = login or known
            if token is None or not self._scrapers.is_writable:
                return
            scraper = Scraper(token.label, token.user, _now_ms(), is_rejected=login is None)
            if known is None or _is_news(scraper, known):
                await self._scrapers.put(name, scraper)

    async def rejected(self) -> list[str]:
        """Name the tokens whose scrapes are now rejected, and forget the unused tokens."""
        found = []
        for name, each in (await self._scrapers.all()).items():
            age_ms = _now_ms() - each.scraped_ms
            if each.is_rejected and age_ms < _REJECTED_MS:
                found.append(_name_of(each))
            elif age_ms > _UNUSED_MS and self._scrapers.is_writable:
                await self._scrapers.remove(name)
        return found

    async def expiring(self) -> list[str]:
        """Name the long-lived tokens that are in use and expire soon."""
        now_ms = _now_ms()
        found = []
        for each in (await self._logins.tokens(None)).values():
            is_long_lived = each.expires_ms - each.created_ms > 2 * _WARNING_MS
            is_in_use = now_ms - each.seen_ms < _UNUSED_MS
            if is_long_lived and is_in_use and each.expires_ms - now_ms < _WARNING_MS:
                end = datetime.fromtimestamp(each.expires_ms / 1000, UTC)
                found.append(f"{_name_of(each)} ({end:%Y-%m-%d %H:%M} UTC)")
        return found


def _is_news(scraper: Scraper, known: Scraper) -> bool:
    """Return whether a scrape is worth a write. Success at one broker hides no rejection."""
    age_ms = scraper.scraped_ms - known.scraped_ms
    if scraper.is_rejected:
        return not known.is_rejected or age_ms > _MINUTE_MS
    return age_ms > _DAY_MS


def _name_of(token: Login | Scraper) -> str:
    return tr("token %(label)s of user %(user)s", label=repr(token.label), user=token.user)


def _now_ms() -> int:
    return int(time.time() * 1000)
