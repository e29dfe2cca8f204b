"""Console authentication: sessions, API tokens, CSRF protection and roles."""

import re
from http.cookies import SimpleCookie

import pytest
from confluent_kafka import Producer

from kavka.client.admin.acls import Acl, create_acls
from tests.support import secured
from tests.support.admin import run_admin
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.browser import Browser
from tests.support.console_api import API, log_in


def test_an_open_broker_requires_no_login(browser: Browser) -> None:
    assert browser.get(f"{API}/me").json["name"] == "ANONYMOUS"
    assert browser.get("/login").status == 303


def test_proxied_requests_require_a_login(browser: Browser) -> None:
    assert browser.get(f"{API}/me", x_forwarded_for="192.0.2.7").status == 401


def test_unauthenticated_requests_get_401_or_a_login_redirect(logged_out: Browser) -> None:
    response = logged_out.get(f"{API}/me")
    assert (response.status, response.json["error"]["code"]) == (401, "NOT_LOGGED_IN")
    page = logged_out.get("/?a=b")
    assert (page.status, page.headers["location"]) == (303, "/login?next=%2F%3Fa%3Db")


def test_a_broker_user_logs_in_with_the_form_and_logs_out(logged_out: Browser) -> None:
    page = logged_out.get("/login?next=/api/v1/me")
    fields = dict(re.findall(r'name="(\w+)" value="([^"]*)"', page.text))
    given = {**fields, "name": "alice", "password": secured.secret("alice")}
    response = logged_out.form("/login", given)
    assert (response.status, response.headers["location"]) == (303, "/api/v1/me")
    [cookie] = SimpleCookie(response.headers["set-cookie"]).values()
    assert cookie["httponly"]
    assert cookie["samesite"] == "strict"
    assert logged_out.get(f"{API}/me").json["name"] == "alice"
    before = dict(logged_out.cookies)
    assert logged_out.send("DELETE", f"{API}/session", None).status == 204
    assert logged_out.cookies == {}
    logged_out.cookies = before  # a saved copy of the cookie no longer works
    assert logged_out.get(f"{API}/me").status == 401


@pytest.mark.parametrize("there", ["https://evil.example/", "//evil.example", "/\\evil.example"])
def test_the_login_page_does_not_redirect_to_other_sites(logged_out: Browser, there: str) -> None:
    page = logged_out.request("GET", f"/login?next={there}")
    assert 'name="next" value="/"' in page.text


def test_a_login_form_without_a_csrf_token_is_rejected(logged_out: Browser) -> None:
    given = {"name": "alice", "password": secured.secret("alice")}
    assert logged_out.form("/login", given).status == 403
    assert logged_out.cookies == {}


@pytest.mark.parametrize(
    "headers",
    [
        {"origin": "https://evil.example"},
        {"origin": "null"},
        {"sec_fetch_site": "cross-site"},
        {"content_type": "text/plain"},
    ],
)
def test_cross_site_requests_are_rejected(browser: Browser, headers: dict[str, str]) -> None:
    before = browser.get(f"{API}/tokens").json
    response = browser.send("POST", f"{API}/tokens", {"label": "stolen"}, **headers)
    assert response.status in (403, 415)
    assert browser.get(f"{API}/tokens").json == before


def test_repeated_wrong_passwords_are_throttled(logged_out: Browser) -> None:
    assert {log_in(logged_out, "mallory", "guess") for _ in range(5)} == {401}
    response = logged_out.send("POST", f"{API}/session", {"name": "mallory", "password": "guess"})
    assert (response.status, response.json["error"]["code"]) == (429, "TOO_MANY_ATTEMPTS")
    assert int(response.headers["retry-after"]) >= 1
    assert log_in(logged_out, "alice") == 204  # other users are not affected


def test_a_token_authenticates_its_user_until_it_is_revoked(logged_out: Browser) -> None:
    assert log_in(logged_out, "alice") == 204
    token = logged_out.send("POST", f"{API}/tokens", {"label": "<nightly>"}).json["token"]
    script = Browser(logged_out.url.geturl())
    bearer = f"Bearer {token}"
    assert script.get(f"{API}/me", authorization=bearer).json["name"] == "alice"
    rejected = script.send("POST", f"{API}/tokens", {}, authorization=bearer)
    assert rejected.json["error"]["code"] == "TOKEN_NOT_ENOUGH"
    [listed] = logged_out.get(f"{API}/tokens").json["tokens"]
    assert listed["label"] == "<nightly>"
    assert token not in str(listed)
    assert logged_out.request("DELETE", f"{API}/tokens/{listed['id']}").status == 204
    assert script.get(f"{API}/me", authorization=bearer).status == 401


def test_a_user_sees_only_the_topics_that_acls_allow(
    closed_broker: BrokerProcess, logged_out: Browser
) -> None:
    producer = Producer({"bootstrap.servers": closed_broker.bootstrap})
    for topic in ("secret", "public"):
        producer.produce(topic, b"v")
    assert producer.flush(30) == 0
    assert log_in(logged_out, "alice") == 204
    assert "public" not in logged_out.get("/topics").text
    rule = Acl("TOPIC", "public", "User:alice", "DESCRIBE")
    run_admin(closed_broker, lambda cluster: create_acls(cluster, [rule]))
    found = logged_out.get("/topics").text
    assert "public" in found
    assert "secret" not in found


def test_roles_are_sets_of_acls(closed_broker: BrokerProcess) -> None:
    admin, alice = Browser(closed_broker.console), Browser(closed_broker.console)
    assert (log_in(admin, secured.ADMIN), log_in(alice, "alice")) == (204, 204)
    assert admin.get(f"{API}/me").json["role"] == "admin"
    assert alice.get(f"{API}/me").json["role"] is None
    mine = f"{API}/roles/alice"
    assert alice.send("PUT", mine, {"role": "admin"}).status == 403
    for role in ("admin", "operator", "viewer"):
        assert admin.send("PUT", mine, {"role": role}).status == 204
        assert alice.get(f"{API}/me").json["role"] == role
    # A viewer cannot change roles or passwords.
    assert alice.send("PUT", mine, {"role": "admin"}).status == 403
    given = {"password": "Gooseberry-7", "confirmation": "Gooseberry-7"}
    assert alice.send("PUT", f"{API}/manager-password", given).status == 403
    assert admin.send("PUT", mine, {"role": "king"}).json["error"]["code"] == "INVALID_REQUEST"
    assert admin.send("DELETE", mine, None).status == 204
    assert alice.get(f"{API}/me").json["role"] is None


def test_resetting_the_manager_password_ends_its_sessions(closed_broker: BrokerProcess) -> None:
    admin, manager = Browser(closed_broker.console), Browser(closed_broker.console)
    assert log_in(admin, secured.ADMIN) == 204

    def reset(password: str, confirmation: str) -> object:
        given = {"password": password, "confirmation": confirmation}
        response = admin.send("PUT", f"{API}/manager-password", given)
        return response.status if response.status == 204 else response.json["error"]["code"]

    assert reset("Gooseberry-7", "Gooseberry-8") == "PASSWORDS_DIFFER"
    assert reset("12345", "12345") == "UNACCEPTABLE_CREDENTIAL"
    assert reset("Gooseberry-7", "Gooseberry-7") == 204
    assert log_in(manager, "manager", "Gooseberry-7") == 204
    assert manager.get(f"{API}/me").json["role"] == "admin"
    assert reset("Gooseberry-8", "Gooseberry-8") == 204
    assert manager.get(f"{API}/me").status == 401
    assert log_in(manager, "manager", "Gooseberry-7") == 401


def test_a_session_survives_a_console_restart(
    closed_broker: BrokerProcess, logged_out: Browser
) -> None:
    from tests.console.brokers import consoles

    assert log_in(logged_out, "alice") == 204
    [process] = consoles(closed_broker)
    process.kill()
    wait_for("the end of the process", lambda: not process.is_running())
    assert logged_out.get(f"{API}/me").json["name"] == "alice"
