"""Fixtures: Chromium, a three-broker instance with authentication, and browser sessions."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.prerequisites import require_programs, unavailable

try:
    from playwright.sync_api import Browser, expect
except ModuleNotFoundError:
    unavailable("needs the package's chromium extra")

from kavka.management.instances import operations
from kavka.management.instances.home import Folder, Home
from kavka.management.instances.security import Login
from tests.chromium.session import PASSWORD, TIMEOUT_MS, UserSession, chromium, client_settings
from tests.instances.conftest import end_all, finish, free_ports

expect.set_options(timeout=TIMEOUT_MS)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Chromium. It lasts for one module, because Playwright occupies the thread's event loop."""
    require_programs("chromium")
    with chromium() as running:
        yield running


@pytest.fixture(scope="module")
def instance(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Folder]:
    home = Home(tmp_path_factory.mktemp("instances"))
    wishes = operations.InstanceSpec(name="shop", login=Login("alice", PASSWORD))
    folder = operations.create(home, wishes, "me", port=free_ports(8))
    finish(folder)
    yield folder
    with ThreadPoolExecutor() as pool:  # Playwright may still occupy this thread's event loop
        pool.submit(end_all, home).result()


@pytest.fixture(scope="module")
def open_session(instance: Folder, browser: Browser) -> Iterator[Callable[..., UserSession]]:
    """Factory that opens a browser session at a broker's console, by default without JavaScript."""
    users: list[UserSession] = []

    def new(name: str | None = "alice", broker: int = 1, script: bool = False) -> UserSession:
        url = instance.read().consoles[broker - 1]
        users.append(user := UserSession(browser, url, java_script_enabled=script))
        assert name is None or user.log_in(name)
        return user

    yield new
    for each in users:
        assert not each.page_errors
        assert not [url for url in each.requests if not url.startswith(f"{each.url}/")]
    print(f"\n{sum(len(each.requests) for each in users)} requests, all to their own origin")


@pytest.fixture(scope="module")
def alice(open_session: Callable[..., UserSession]) -> UserSession:
    return open_session()


@pytest.fixture(scope="module")
def client(instance: Folder) -> dict[str, object]:
    return client_settings(instance)
