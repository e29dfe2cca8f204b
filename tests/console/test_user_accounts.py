"""A user's permissions do not pass to the next user of that name unnoticed."""

from html import unescape

import pytest

from tests.console.conftest import ANYWHERE
from tests.support import secured
from tests.support.broker_process import running_broker
from tests.support.browser import Browser
from tests.support.console_api import API, log_in
from tests.support.console_forms import open_form
from tests.support.console_pages import submit

PAGE = "/access/users"
PASSWORD = "Gooseberry-7"
OPENS = "opens resources to everyone"


def console(tmp_path, more):
    settings = {**secured.settings([]), **ANYWHERE, **more}
    settings["super.users"] += ";User:root;User:spare;User:ANONYMOUS"
    with running_broker(tmp_path / "data", settings) as broker:
        browser = Browser(broker.console)
        assert log_in(browser, secured.ADMIN) == 204
        yield browser


@pytest.fixture(scope="module")
def admin(tmp_path_factory):
    yield from console(tmp_path_factory.mktemp("closed"), {})


@pytest.fixture(scope="module")
def open_admin(tmp_path_factory):
    yield from console(tmp_path_factory.mktemp("open"), {"allow.everyone.if.no.acl.found": "true"})


def act(browser, do, user, **fields):
    return unescape(submit(browser, PAGE, do=do, user=user, password=PASSWORD, **fields).text)


def users(browser):
    return [each["name"] for each in browser.get(f"{API}/users").json["items"]]


def acls(browser, user):
    return browser.get(f"{API}/principals/{user}/acls").json["acls"]


def add_acl(browser, user, name, permission="ALLOW"):
    acl = {"resource": "TOPIC", "name": name, "principal": f"User:{user}", "operation": "READ"}
    body = {"acls": [acl | {"permission": permission}]}
    assert browser.send("POST", f"{API}/acls", body).status == 204


def test_removal_revokes_the_role_and_lists_the_other_acls(admin):
    act(admin, "add-user", "bob", role="admin")
    add_acl(admin, "bob", "orders")
    add_acl(admin, "bob", "*", "DENY")
    asked = act(admin, "delete-user", "bob")
    assert "The role admin will be revoked." in asked and OPENS not in asked
    assert "TOPIC orders User:bob READ ALLOW" in asked and "TOPIC * User:bob READ DENY" in asked
    act(admin, "delete-user", "bob", sure="yes")
    assert sorted(each["name"] for each in acls(admin, "bob")) == ["*", "orders"]
    asked = act(admin, "add-user", "bob")
    assert "The name bob already has ACLs" in asked and PASSWORD not in asked
    assert "bob" not in users(admin)
    act(admin, "add-user", "bob", sure="yes")
    assert "bob" in users(admin)


def test_admins_can_remove_themselves(admin):
    act(admin, "add-user", "leaver", role="admin")
    leaver = Browser(admin.url.geturl())
    assert log_in(leaver, "leaver", PASSWORD) == 204
    act(leaver, "delete-user", "leaver", sure="yes")
    assert "leaver" not in users(admin)
    assert acls(admin, "leaver") == []


def test_the_api_leaves_the_role_and_the_form_reports_it(admin):
    act(admin, "add-user", "carol", role="admin")
    assert admin.request("DELETE", f"{API}/users/carol").status == 204
    assert "The name carol already has the role admin" in act(admin, "add-user", "carol")
    assert "Changes saved." in act(admin, "add-user", "carol", role="viewer")  # which replaces it


def test_a_stale_page_neither_recreates_a_user_nor_reverts_a_role(admin):
    act(admin, "add-user", "dave", role="admin")
    password = open_form(admin, PAGE, "password", user="dave")
    role = open_form(admin, PAGE, "role", user="dave")
    act(admin, "role", "dave", role="viewer")
    assert "no changes to save" in role.submit()
    assert len(acls(admin, "dave")) == 6
    act(admin, "delete-user", "dave", sure="yes")
    assert "no longer exists" in password.submit(password=PASSWORD)
    assert "no longer exists" in role.submit(role="operator")
    assert "dave" not in users(admin)
    assert acls(admin, "dave") == []


def test_the_last_super_user_needs_a_confirmation_of_its_own(admin):
    for name in ("root", "spare"):
        assert f"{name} is in super.users" in act(admin, "add-user", name)
        act(admin, "add-user", name, sure="yes")
    assert "No other super user" not in act(admin, "delete-user", "root")
    act(admin, "delete-user", "spare", sure="yes")
    assert "No other super user" in act(admin, "delete-user", "root", sure="yes")
    assert "root" in users(admin)
    act(admin, "delete-user", "root", sure="yes", last_super_user="true")
    assert "root" not in users(admin)


def test_nothing_opens_to_everyone_unasked(open_admin):
    admin = open_admin
    for name in ("first", "second"):
        act(admin, "add-user", name, role="viewer")
    assert OPENS not in act(admin, "delete-user", "first")
    act(admin, "delete-user", "first", sure="yes")
    assert acls(admin, "first") == []

    assert OPENS in act(admin, "role", "second", role="none")
    assert OPENS in act(admin, "delete-user", "second")
    assert "The role was kept" in act(admin, "delete-user", "second", sure="yes")
    assert len(acls(admin, "second")) == 6
    act(admin, "add-user", "second", sure="yes")
    act(admin, "delete-user", "second", sure="yes", open="true")
    assert acls(admin, "second") == []

    add_acl(admin, "third", "orders")
    assert OPENS in open_form(admin, "/access/acls").submit()
