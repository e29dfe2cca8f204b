"""An audit line says what changed, and holds no secret."""

import pytest

from tests.console.brokers import fill, log_in
from tests.support import secured

API = "/api/v1"
SECRET = "Nests-in-9-chimneys"
RULE = {"name": "Late orders", "figure": "group_msgs", "comparison": ">", "threshold": 5}


@pytest.fixture(scope="module")
def admin(closed_broker):
    browser = log_in(closed_broker, secured.ADMIN)
    yield browser
    assert SECRET not in browser.get(f"{API}/audit.csv").text
    assert [each["faults"] for each in browser.get(f"{API}/audit:verify").json["logs"]] == [[], []]


def change(browser, method, path, body=None):
    response = browser.send(method, f"{API}{path}", body)
    assert response.status < 300, response.text
    return response


def details(browser, text):
    """Return the details of the entries that contain ``text``, oldest first."""
    entries = browser.get(f"{API}/audit?contains={text}").json["entries"]
    return [
        {
            name: value
            for name, value in e["details"].items()
            if name not in ("listener", "client_id")
        }
        for e in reversed(entries)
        if e["action"] != "Console"
    ]


def test_settings_are_named_without_their_values(closed_broker, admin):
    fill(closed_broker, "audited", 0)
    configs = {"retention.ms": "7654321", "segment.ms": "7654321", "cleanup.policy": None}
    change(admin, "PATCH", "/topics/audited/configs", {"configs": configs})
    admin.send("PATCH", f"{API}/topics/audited/configs", {"configs": {SECRET: "1"}})
    _, done, *failed = details(admin, "Topic:audited")
    assert done == {"settings": "retention.ms,segment.ms", "reset": "cleanup.policy"}
    assert failed == [{"error": "INVALID_CONFIG"}]
    assert "=7654321" not in admin.get(f"{API}/audit.csv").text


def test_a_user_is_created_changed_and_deleted(admin):
    change(admin, "PUT", "/users/bob", {"password": SECRET})
    change(admin, "PUT", "/users/bob", {"password": f"{SECRET}-2"})
    change(admin, "DELETE", "/users/bob")
    assert details(admin, "resource=User:bob") == [
        {"change": each} for each in ("created", "changed", "deleted")
    ]


def test_a_rule_is_named(admin):
    change(admin, "PUT", "/alarm-rules/r1", RULE)
    change(admin, "PUT", "/alarm-rules/r1", RULE | {"threshold": 6})
    change(admin, "DELETE", "/alarm-rules/r1")
    assert details(admin, "AlarmRule:r1") == [
        {"name": "Late orders", "change": "created"},
        {"name": "Late orders", "change": "changed", "settings": "threshold"},
        {"name": "Late orders"},
    ]


def test_a_channel_is_named_without_its_url(admin):
    for path in ("old", SECRET):
        target = {"kind": "webhook", "url": f"http://127.0.0.1:1/{path}"}
        change(admin, "PUT", "/channels/c1", {"name": "Pager", "target": target, "enabled": False})
    change(admin, "DELETE", "/channels/c1")
    assert details(admin, "Channel:c1") == [
        {"name": "Pager", "change": "created"},
        {"name": "Pager", "change": "changed", "settings": "target"},
        {"name": "Pager"},
    ]


def test_a_token_is_named_and_its_secret_is_not_logged_in_place_of_its_id(admin):
    secret = change(admin, "POST", "/tokens", {"label": "nightly"}).json["token"]
    assert admin.request("DELETE", f"{API}/tokens/{secret}").status == 404
    [token] = admin.get(f"{API}/tokens").json["tokens"]
    change(admin, "DELETE", f"/tokens/{token['id']}")
    assert details(admin, "RevokeToken") == [{"name": "nightly", "owner": secured.ADMIN}]
    assert secret not in admin.get(f"{API}/audit.csv").text
