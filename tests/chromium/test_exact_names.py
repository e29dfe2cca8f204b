"""An action changes only the chosen one of two names that differ in a trailing space."""

from collections.abc import Iterator
from urllib.parse import quote

import pytest
from playwright.sync_api import Browser, Locator

from tests.chromium.session import PASSWORD, UserSession
from tests.console.brokers import commit, fill
from tests.support import secured
from tests.support.broker_process import BrokerProcess, free_port, running_broker
from tests.support.browser import Browser as HttpClient

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    settings = secured.settings([]) | {
        "management.listener": "127.0.0.1:0",
        "schema.registry.listener": f"127.0.0.1:{free_port()}",
        "super.users": "User:admin;User:ANONYMOUS",
    }
    with running_broker(tmp_path_factory.mktemp("names") / "data", settings) as running:
        fill(running, "orders", 10)
        yield running


@pytest.fixture(scope="module")
def admin(broker: BrokerProcess, browser: Browser) -> Iterator[UserSession]:
    user = UserSession(browser, broker.console)
    assert user.log_in("admin", secured.secret("admin"))
    yield user
    assert not user.page_errors
    user.context.close()


def submit(user: UserSession, button: str, /, **fields: str) -> None:
    """Fill in the open dialog, or else the page, and press a button."""
    dialog = user.page.locator("dialog[open]")
    form = dialog if dialog.count() else user.page.locator("main")
    for name, value in fields.items():
        field = form.locator(f'[name="{name}"]')
        if field.locator("option").count():
            field.select_option(value)
        else:
            field.fill(value)
    click(user, form.get_by_role("button", name=button, exact=True).first)


def click(user: UserSession, element: Locator) -> None:
    with user.page.expect_navigation():
        element.click()


def button(within: Locator, name: str) -> Locator:
    return within.get_by_role("button", name=name, exact=True).first


def open_dialog(user: UserSession, path: str, name: str) -> None:
    user.page.goto(path)
    button(user.page.locator("main"), name).click()


def listed(user: UserSession, path: str, field: str) -> list:
    return [each[field] for each in user.api("GET", f"{path}?limit=100")["items"]]


@pytest.mark.parametrize("chosen", ["billing ", "payroll\n"])
def test_users(broker: BrokerProcess, admin: UserSession, chosen: str) -> None:
    other = chosen.strip()
    for name in (chosen, other):
        admin.api("PUT", f"/users/{quote(name)}", {"password": PASSWORD})

    def in_row(label: str) -> Locator:
        admin.page.goto("/access/users")
        link = admin.page.locator(f'a[href="/access/acls/User%3A{quote(chosen)}"]')
        return button(admin.page.locator("tr", has=link), label)

    def can_log_in(name: str, password: str) -> bool:
        login = {"name": name, "password": password}
        return HttpClient(broker.console).send("POST", "/api/v1/session", login).status < 300

    in_row("Change role").click()
    submit(admin, "Save", role="admin")
    principals = listed(admin, "/acls", "principal")
    assert f"User:{chosen}" in principals and f"User:{other}" not in principals

    in_row("Change password").click()
    submit(admin, "Save", password=f"New-{PASSWORD}")
    assert can_log_in(chosen, f"New-{PASSWORD}") and can_log_in(other, PASSWORD)

    click(admin, in_row("Remove user"))
    submit(admin, "Remove user")
    names = listed(admin, "/users", "name")
    assert other in names and chosen not in names


def test_typed_names_lose_their_stray_spaces(admin: UserSession) -> None:
    open_dialog(admin, "/access/users", "Add user")
    submit(admin, "Save user", user=" typed ", password=PASSWORD)
    assert "typed" in listed(admin, "/users", "name")
    open_dialog(admin, "/access/acls", "Add ACL")
    submit(admin, "Add ACL", principal=" typed ", name="orders ")
    assert "User:typed" in listed(admin, "/acls", "principal")


@pytest.mark.parametrize("chosen", ["User:shop ", "User:stock\n"])
def test_acls_of_a_principal(admin: UserSession, chosen: str) -> None:
    path = f"/access/acls/{quote(chosen)}"
    open_dialog(admin, path, "Add ACL")
    submit(admin, "Add ACL", name="first")
    for preset, fields in (("producer", {}), ("consumer", {"group": "g"})):
        open_dialog(admin, path, f"Allow a {preset}")
        submit(admin, "Preview", topic="orders", **fields)
        submit(admin, "Add these ACLs")
    before = listed(admin, "/acls", "principal")
    assert before.count(chosen) > 3 and chosen.strip() not in before

    open_dialog(admin, f"/access/acls/{chosen.strip()}", "Add ACL")
    submit(admin, "Add ACL", name="first")
    admin.page.goto(path)
    click(admin, button(admin.page.locator("tr", has_text="first"), "Remove"))
    submit(admin, "Remove")
    after = listed(admin, "/acls", "principal")
    assert after.count(chosen) == before.count(chosen) - 1 and chosen.strip() in after


def test_quotas(admin: UserSession) -> None:
    for name, percent in (("app", 11), ("app ", 22)):
        admin.api(
            "PUT", "/quotas", {"entity": {"user": name}, "values": {"request_percentage": percent}}
        )

    def limits() -> dict[str, float]:
        quotas = admin.api("GET", "/quotas")["items"]
        return {each["entity"]["user"]: each["values"]["request_percentage"] for each in quotas}

    admin.page.goto("/access/quotas")
    button(admin.page.locator("tr", has_text="22"), "Edit").click()
    submit(admin, "Save", request_percentage="33")
    assert limits() == {"app": 11, "app ": 33}
    click(admin, button(admin.page.locator("tr", has_text="33"), "Remove"))
    submit(admin, "Remove")
    assert limits() == {"app": 11}


def test_groups(broker: BrokerProcess, admin: UserSession) -> None:
    for group, offset in {"from": 1, "from ": 2, "to": 3, "to ": 4}.items():
        commit(broker, group, ("orders", 0, offset))

    def offset(group: str) -> int:
        return admin.api("GET", f"/groups/{quote(group)}/lag")["partitions"][0]["offset"]

    def confirm() -> None:
        click(admin, admin.page.locator("button[value=reset]"))

    for destination in ("to ", " new "):
        open_dialog(admin, "/consumers", "Copy offsets")
        submit(admin, "Preview", source="from ", destination=destination)
        confirm()
    assert (offset("to"), offset("to "), offset("new")) == (3, 2, 2)

    open_dialog(admin, "/consumers/to%20", "Reset offsets")
    submit(admin, "Preview", how="latest")
    confirm()
    assert (offset("to"), offset("to ")) == (3, 10)

    for group, action in (("to%20", "forget"), ("from%20", "delete")):
        admin.page.goto(f"/consumers/{group}")
        form = admin.page.locator(f'form:has([name=do][value="{action}"])')
        with admin.page.expect_navigation():
            form.locator("button").first.dispatch_event("click")
        click(admin, admin.page.locator("button[name=sure]"))
    assert (offset("to"), offset("from")) == (3, 1)
    assert not admin.api("GET", "/groups/to%20/lag")["partitions"]
    assert "from " not in listed(admin, "/groups", "name")


def test_subjects(broker: BrokerProcess, admin: UserSession) -> None:
    token = admin.api("POST", "/tokens", {"label": "registry"})["token"]
    client = HttpClient(f"http://{broker.settings['schema.registry.listener']}")

    def registry(path: str, body: object = None) -> object:
        method = "GET" if body is None else "POST"
        return client.send(method, path, body, authorization=f"Bearer {token}").json

    def record(name: str, doc: str) -> str:
        return f'{{"type": "record", "name": "{name}", "doc": "{doc}", "fields": []}}'

    for subject in ("part", "part%20"):
        registry(f"/subjects/{subject}/versions", {"schema": record("Part", subject)})
    references = [{"name": "Part", "subject": "part ", "version": 1}]
    for subject in ("order", "order%20"):
        first = {"schema": record("Order", "first"), "references": references}
        registry(f"/subjects/{subject}/versions", first)

    admin.page.goto("/schemas/order%20")
    click(admin, admin.page.locator('a[href^="/schemas:new?"]'))
    submit(admin, "Register", schema=record("Order", "second"))
    assert registry("/subjects/order/versions") == [1]
    assert registry("/subjects/order%20/versions/2")["references"] == references

    click(admin, admin.page.locator("button[value=delete]").first)
    click(admin, admin.page.locator("button[name=sure]"))
    assert registry("/subjects/order/versions") == [1]
    assert registry("/subjects/order%20/versions") != [1, 2]

    admin.page.goto("/schemas:new")
    submit(admin, "Register", subject=" typed ", schema='"string"')
    assert "typed" in registry("/subjects")
