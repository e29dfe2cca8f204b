"""Expiry of sessions and API tokens."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from kavka.config.broker import BrokerConfig
from kavka.management.http import logins
from kavka.management.http.logins import Login, LoginManager
from kavka.protocol.errors import KafkaError
from kavka.runtime.clock_jumps import GuardedClock
from tests.support.memory_store import AnyCredentials, MemoryCredentials

MINUTE = 60_000
HOUR = 60 * MINUTE


class MemoryStore:
    """In-memory replacement for the metadata store."""

    is_writable = True
    cached_ms = 0

    def __init__(self) -> None:
        self.values: dict[str, Login] = {}

    async def get(self, name: str) -> Login | None:
        return self.values.get(name)

    async def get_with_version(self, name: str) -> tuple[Login, int] | None:
        return (self.values[name], 0) if name in self.values else None

    async def all(self) -> dict[str, Login]:
        return dict(self.values)

    async def put(self, name: str, value: Login, version: int = -1) -> None:
        self.values[name] = value

    add = put

    async def remove(self, name: str) -> None:
        self.values.pop(name, None)


class Environment:
    """A fake clock and a store that several consoles share."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0
        self.credentials = AnyCredentials()
        self.store = MemoryStore()
        monkeypatch.setattr(logins, "_now_ms", lambda: self.now)

    def console(self) -> LoginManager:
        created = LoginManager(None, BrokerConfig(), self.credentials)  # type: ignore[arg-type]
        created._store = self.store  # type: ignore[assignment]
        return created


def run(monkeypatch: pytest.MonkeyPatch, test: Callable[[Environment], Awaitable[None]]) -> None:
    asyncio.run(test(Environment(monkeypatch)))  # type: ignore[arg-type]


def test_a_token_works_again_once_a_clock_jump_is_undone(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(env: Environment) -> None:
        console = env.console()
        console._clock = GuardedClock(lambda: env.now, lambda: 0)
        token = await console.create_token("alice", "192.0.2.1", HOUR, "")
        env.now += 2 * HOUR
        assert await console.find(token, "token") is None
        await console.begin("bob", "192.0.2.1")  # deletes expired logins
        env.now -= 2 * HOUR
        assert await env.console().find(token, "token")

    run(monkeypatch, test)


def test_an_idle_session_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(env: Environment) -> None:
        console = env.console()
        secret = await console.begin("alice", "192.0.2.1")
        for _ in range(5):
            env.now += 29 * MINUTE
            assert await console.find(secret, "session")
        assert await env.console().find(secret, "session"), "other consoles see the last use"
        env.now += 31 * MINUTE
        assert await console.find(secret, "session") is None
        assert env.store.values == {}

    run(monkeypatch, test)


def test_an_active_session_expires_after_12_hours(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(env: Environment) -> None:
        console = env.console()
        secret = await console.begin("alice", "192.0.2.1")
        while env.now < 12 * HOUR:
            assert await console.find(secret, "session")
            env.now += 15 * MINUTE
        assert await console.find(secret, "session") is None

    run(monkeypatch, test)


def test_a_token_is_valid_for_its_requested_lifetime(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(env: Environment) -> None:
        console = env.console()
        secret = await console.create_token("alice", "192.0.2.1", 48 * HOUR, "")
        env.now += 47 * HOUR  # tokens have no idle timeout
        assert await console.find(secret, "token")
        assert await console.find(secret, "session") is None, "a token is not a session"
        env.now += HOUR
        assert await console.find(secret, "token") is None

    run(monkeypatch, test)


def test_earlier_tokens_last_as_long_as_the_password(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(env: Environment) -> None:
        env.credentials = MemoryCredentials(alice=("a",), bob=("b",))
        names = ("alice", "bob", "gone", "elsewhere", "ANONYMOUS")
        tokens = {n: await env.console().create_token(n, "", HOUR, "", None) for n in names}
        assert await env.console().find(tokens["alice"], "token")
        assert not await env.console().find(tokens["gone"], "token")
        await env.console().bind_earlier_logins()
        env.credentials.users |= {"bob": ("new",), "gone": ("g",), "elsewhere": ("jaas", "e")}
        await env.console().bind_earlier_logins()
        valid = [n for n in names if await env.console().find(tokens[n], "token")]
        assert valid == ["alice", "elsewhere", "ANONYMOUS"]
        env.credentials.users["elsewhere"] = ("jaas", "new")
        assert not await env.console().find(tokens["elsewhere"], "token")

    run(monkeypatch, test)


def test_revoked_tokens_make_room_for_new_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(env: Environment) -> None:
        for password in "ab":
            env.credentials = MemoryCredentials(alice=(password,))
            console = env.console()
            for _ in range(100):
                await console.create_token("alice", "", HOUR, "", (password,))
        assert len(env.store.values) == 100

    run(monkeypatch, test)


def test_the_number_of_stored_sessions_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(env: Environment) -> None:
        console = env.console()
        for _ in range(250):
            env.now += 1
            newest = await console.begin("alice", "192.0.2.1")
        assert len(env.store.values) == 100
        assert await console.find(newest, "session")
        env.now += HOUR
        await console.begin("bob", "192.0.2.1")
        assert [each.user for each in env.store.values.values()] == ["bob"]

    run(monkeypatch, test)


def test_stored_logins_are_trusted_for_five_minutes_without_zookeeper(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test(env: Environment) -> None:
        session = await env.console().begin("alice", "192.0.2.1")
        token = await env.console().create_token("alice", "192.0.2.1", HOUR, "")
        env.store.is_writable, env.store.cached_ms = False, 5 * MINUTE
        assert await env.console().find(token, "token")
        assert await env.console().find(session, "session")
        env.store.cached_ms += 1
        console = env.console()
        with pytest.raises(KafkaError, match="cannot be verified"):
            await console.find(token, "token")
        assert await console.find(session, "session") is None
        assert await console.find(await console.begin("alice", "192.0.2.1"), "session")

    run(monkeypatch, test)


def test_a_token_reads_metrics_for_a_day_without_zookeeper(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(env: Environment) -> None:
        console = env.console()
        token = await console.create_token("alice", "192.0.2.1", 48 * HOUR, "")
        env.store.is_writable, env.store.cached_ms = False, 24 * HOUR
        assert await console.find(token, "token", is_scrape=True)
        with pytest.raises(KafkaError, match="cannot be verified"):
            await console.find(token, "token")  # although the scrape has cached it
        env.store.cached_ms += 1
        with pytest.raises(KafkaError, match="cannot be verified"):
            await console.find(token, "token", is_scrape=True)

    run(monkeypatch, test)
