"""Refused large requests leave the memory of the console and the registry where it was."""

from collections.abc import Callable, Iterator

import pytest

from tests.console.brokers import consoles, fill, log_in
from tests.support import secured
from tests.support.broker_process import BrokerProcess, free_port, running_broker
from tests.support.browser import Browser, HttpResponse
from tests.support.console_pages import submit
from tests.support.large_requests import new_name
from tests.support.memory import MIB, resident_bytes

SIZE = 2_000_000
REQUESTS = 40
RECORDS = "/api/v1/topics/small/records"


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    settings = secured.settings([]) | {
        "management.listener": "127.0.0.1:0",
        "schema.registry.listener": f"127.0.0.1:{free_port()}",
        "super.users": "User:admin;User:ANONYMOUS",
    }
    with running_broker(tmp_path_factory.mktemp("refused") / "data", settings) as running:
        fill(running, "small", 0, max_message_bytes="1000")
        yield running


def growth(broker: BrokerProcess, status: int, request: Callable[[], HttpResponse]) -> int:
    """Repeat a request, and return the bytes by which the management process has grown."""
    (console,) = consoles(broker)
    for _ in range(2):
        assert request().status == status
    before = resident_bytes(console.pid)
    for _ in range(REQUESTS):
        request()
    return resident_bytes(console.pid) - before


def test_the_api_frees_a_refused_body(broker: BrokerProcess) -> None:
    admin = log_in(broker, "admin")
    body = {"value": "x" * SIZE}
    assert growth(broker, 400, lambda: admin.send("POST", RECORDS, body)) < 30 * MIB


def test_the_registry_frees_a_refused_body(broker: BrokerProcess) -> None:
    admin = log_in(broker, "admin")
    token = admin.send("POST", "/api/v1/tokens", {"label": "registry"}).json["token"]
    registry = Browser(f"http://{broker.settings['schema.registry.listener']}")

    def register() -> HttpResponse:
        path, body = "/subjects/s/versions", {"schema": "x" * SIZE}
        return registry.send("POST", path, body, authorization=f"Bearer {token}")

    assert growth(broker, 422, register) < 30 * MIB


def test_a_page_frees_a_refused_form(broker: BrokerProcess) -> None:
    stranger = Browser(broker.console)
    fields = {"name": "x" * SIZE}
    assert growth(broker, 403, lambda: stranger.form("/login", fields)) < 30 * MIB


@pytest.mark.parametrize(
    ("path", "fields"),
    [("/topics/small/messages", {"value": "x" * SIZE}), ("/access/quotas", {"do": "x" * SIZE})],
    ids=["refused by the broker", "refused by the console"],
)
def test_a_form_that_is_shown_again_is_freed(
    broker: BrokerProcess, path: str, fields: dict[str, str]
) -> None:
    admin = log_in(broker, "admin")
    assert growth(broker, 200, lambda: submit(admin, "/topics", path, **fields)) < 30 * MIB


def test_failed_logins_keep_no_names(broker: BrokerProcess) -> None:
    stranger = Browser(broker.console)

    def log_in_with_new_name() -> HttpResponse:
        return stranger.send("POST", "/api/v1/session", {"name": new_name(SIZE), "password": "x"})

    assert growth(broker, 401, log_in_with_new_name) < 30 * MIB
