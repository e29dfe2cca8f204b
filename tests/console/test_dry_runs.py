"""Dry runs change nothing and predict errors, and a changing request drops none of its input."""

import re
import ssl
from collections.abc import Iterator
from contextlib import closing
from html import unescape

import pytest
from confluent_kafka import Consumer

from tests.console.brokers import commit, fill, log_in, write_hanging_transaction
from tests.console.conftest import ANYWHERE
from tests.support import secured
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.console_pages import submit
from tests.support.dry_runs import API, Change, changing_routes, check_routes
from tests.support.open_transactions import open_transaction
from tests.support.tls_broker import TlsBroker, tls_broker

PASSWORD = "Gooseberry-7"
ACL = {"resource": "TOPIC", "name": "a", "principal": "User:bob", "operation": "READ"}
RULE = {"name": "Always", "figure": "broker_disk_usage", "comparison": ">=", "threshold": 0}
WITHOUT_DRY_RUN = {
    "POST /acls",
    "POST /alarms/{alarm}:acknowledge",
    "POST /alarms:evaluate",
    "POST /channels/{channel}:test",
    "POST /console:restart",
    "POST /exports",
    "POST /instances",
    "POST /session",
    "POST /tokens",
    "POST /topics/{topic}/records",
}
"""Routes that neither delete nor overwrite. All others must support dry runs."""
READABLE_STATE = (
    "session", "users", "acls", "quotas", "tokens", "alarm-rules", "listeners",
    "heartbeat",
    "topics:export", "topics/a/records", "brokers/1/configs", "groups/g/configs",
    "groups/g/lag", "groups/g",
)  # fmt: skip


@pytest.fixture
def own_broker(tmp_path) -> Iterator[TlsBroker]:
    """A broker with TLS, ACLs, a login and a hanging transaction, so that every route works."""
    write_hanging_transaction(tmp_path / "data")
    settings = {**ANYWHERE, **secured.settings([]), "offsets.topic.num.partitions": "1"}
    settings["listeners"] += f",SSL://127.0.0.1:{free_port()}"
    settings["super.users"] += ";User:ANONYMOUS"
    with tls_broker(tmp_path, settings) as broker:
        yield broker


def test_every_route_that_deletes_or_overwrites_has_a_dry_run(closed_broker) -> None:
    # A user of its own: the audit log limits each user's failures, and other tests look for theirs.
    admin, browser = log_in(closed_broker, secured.ADMIN), Browser(closed_broker.console)
    login = {"name": "clumsy", "password": PASSWORD}
    admin.send("PUT", f"{API}/users/clumsy", {"password": PASSWORD})
    assert browser.send("POST", f"{API}/session", login).status == 204
    routes = changing_routes(browser)
    assert {route for route, is_supported in routes.items() if not is_supported} == WITHOUT_DRY_RUN
    for route in routes:
        method, path = re.sub(r"{\w+}", "99", route).split()
        error = browser.request(method, f"{API}{path}?dryrun=true").json["error"]
        assert (error["code"], error["field"]) == ("INVALID_REQUEST", "dryrun"), route
    assert admin.request("DELETE", f"{API}/users/clumsy").status == 204


@pytest.mark.long
def test_no_route_changes_anything_in_a_dry_run(own_broker: TlsBroker) -> None:
    process = own_broker.process
    browser = Browser(process.console, ssl._create_unverified_context())

    def get(path: str):
        return browser.get(f"{API}/{path}")

    def state() -> dict[str, object]:
        if not browser.cookies:
            return {}
        wait_for("the tasks", lambda: '"executing"' not in get("tasks").text)
        hanging = get("transactions:hanging?topic=stuck").json["transactions"]
        return {
            **{path: get(path).text for path in READABLE_STATE},
            "channels": get("channels").json["channels"],  # any alarm changes their last results
            "tasks": [each["id"] for each in get("tasks").json["items"]],
            "open": get("transactions?states=Ongoing").json["total"],
            "hanging": len(hanging),
            "acknowledged": [e["id"] for e in get("alarms").json["open"] if e["acknowledged_by"]],
            "notifications": process.log().count("test notification"),
            "key stores": sorted(process.data_dir.glob("tls-*")),
        }

    def changes() -> Iterator[Change]:
        yield Change("POST /session", {"name": "admin", "password": secured.secret("admin")})
        yield from topic_changes(process, get)
        yield from access_changes(get)
        yield from alarm_changes(get)
        yield from broker_changes(own_broker, get)
        yield Change("DELETE /session")

    check_routes(browser, "broker", changes(), state)


def topic_changes(process, get) -> Iterator[Change]:
    names = {"topic": "a", "group": "g"}
    yield Change("POST /topics", {"topics": [{"name": "a", "partitions": 1}]})
    yield Change("POST /topics:import", {"file": "name\nb\n"}, is_upload=True)
    yield Change("PATCH /topics", {"topics": ["a"], "retention_hours": 5})
    yield Change("POST /topics/{topic}/partitions", {"partitions": 2}, names)
    yield Change("PATCH /topics/{topic}/configs", {"configs": {"retention.ms": "-1"}}, names)
    yield Change("POST /topics/{topic}/records", {"value": "v", "partition": 0}, names)
    yield Change("POST /exports", {"topic": "a"})
    commit(process, "g", ("a", 0, 1), ("b", 0, 0))
    earliest = {"to": {"how": "earliest"}}
    yield Change("POST /groups/{group}/offsets:reset", earliest, names, same_response=False)
    yield Change("POST /groups/{group}/offsets:delete", {"topics": ["b"]}, names)
    timeout = {"configs": {"consumer.session.timeout.ms": "50000"}}
    yield Change("PATCH /groups/{group}/configs", timeout, names)
    yield Change("DELETE /groups/{group}", None, names)
    yield Change("POST /topics/{topic}/records:purge", None, names, same_response=False)
    yield Change("DELETE /topics/{topic}", None, names)
    yield Change("POST /topics:delete", {"topics": ["b", "missing", "__consumer_offsets"]})
    yield Change("POST /transactions:abort", {"topic": "stuck", "partition": 0, "start_offset": 0})
    yield Change("PUT /topics:retention", {"retention_ms": 10**12})
    yield Change("POST /topics", {"topics": [{"name": "c", "partitions": 1}]})
    open_transaction(process.bootstrap, "open", "c")
    started = {"started_ms": get("transactions/open").json["started_ms"]}
    yield Change("POST /transactions/{transaction}:terminate", started, {"transaction": "open"})


def access_changes(get) -> Iterator[Change]:
    bob = {"user": "bob"}
    yield Change("PUT /users/{user}", {"password": PASSWORD}, bob)
    yield Change("PUT /roles/{user}", {"role": "viewer"}, bob)
    yield Change("DELETE /roles/{user}", None, bob)
    yield Change("POST /acls", {"acls": [ACL]})
    preset = {"preset": "producer", "topic": "a"}
    yield Change("POST /principals/{principal}/acls:preset", preset, {"principal": "bob"})
    yield Change("POST /acls:delete", {"filters": [{"principal": "User:bob"}]})
    yield Change("PUT /quotas", {"entity": bob, "values": {"producer_byte_rate": 1000}})
    yield Change("DELETE /users/{user}", None, bob)
    yield Change("PUT /manager-password", {"password": PASSWORD, "confirmation": PASSWORD})
    yield Change("POST /tokens", {"label": "script"})
    yield Change("DELETE /tokens/{token}", None, {"token": get("tokens").json["tokens"][0]["id"]})


def alarm_changes(get) -> Iterator[Change]:
    names = {"rule": "always", "channel": "log"}
    yield Change("PUT /alarm-rules/{rule}", RULE | {"period": 1, "periods": 1}, names)
    # The rules are also evaluated every minute, so raised alarms cannot be part of the state.
    yield Change("POST /alarms:evaluate", changes_state=False)
    alarm = next(each for each in get("alarms").json["open"] if each["rule"] == "always")
    yield Change("POST /alarms/{alarm}:acknowledge", None, {"alarm": alarm["id"]})
    yield Change("PUT /channels/{channel}", {"name": "Log", "target": {"kind": "log"}}, names)
    yield Change("POST /channels/{channel}:test", None, names)
    yield Change("DELETE /channels/{channel}", None, names)
    yield Change("PUT /heartbeat", {"url": f"http://127.0.0.1:{free_port()}/ping"}, names)
    yield Change("DELETE /heartbeat", None, names)
    yield Change("DELETE /alarm-rules/{rule}", None, names)
    wait_for("the alarm to clear", lambda: not any(
        each["acknowledged_by"] for each in get("alarms").json["open"]
    ))  # fmt: skip


def broker_changes(broker: TlsBroker, get) -> Iterator[Change]:
    names = {"broker": 1, "listener": "SSL"}

    def task(route: str, body: dict[str, object]) -> Change:
        return Change(route, body, names, same_response=False)

    yield Change("PATCH /brokers/{broker}/configs", {"configs": {"log.retention.ms": "-1"}}, names)
    yield Change("PUT /source-sets", {"sets": "office=192.0.2.0/24"})
    yield Change("PUT /listeners/{listener}/sources", {"deny": ["@office"]}, names)
    yield Change(
        "POST /listeners/{listener}:probe", None, names, changes_state=False, same_response=False
    )
    yield task("PUT /listeners/{listener}/users", {"users": ["bob"]})
    yield task("PUT /listeners/{listener}/addresses", {"addresses": {"1": "localhost"}})
    yield task("PUT /public-access", {"enabled": False, "mbits": 7})
    yield task("POST /tasks", {"name": "auto.create.topics.enable", "value": "false"})
    yield Change("DELETE /tasks/{task}", None, {"task": get("tasks").json["items"][0]["id"]})
    stores = {
        "key_store": (broker.certs / "server.keystore.jks").read_bytes(),
        "key_store_password": broker.process.settings["ssl.keystore.password"],
    }
    yield Change("PUT /certificates", stores, is_upload=True, same_response=False)
    yield Change("POST /console:restart")


def test_a_dry_run_fails_as_the_request_would(closed_broker) -> None:
    fill(closed_broker, "dry.kept", 1)
    commit(closed_broker, "dry.idle", ("dry.kept", 0, 1))
    admin, viewer = log_in(closed_broker, secured.ADMIN), Browser(closed_broker.console)
    submit(admin, "/access/users", do="add-user", user="vera", password=PASSWORD, role="viewer")
    submit(viewer, "/login", name="vera", password=PASSWORD)
    kept = {"topics": ["dry.kept"]}
    consumer = Consumer({"bootstrap.servers": closed_broker.bootstrap, "group.id": "dry.busy"})
    with closing(consumer):
        consumer.subscribe(["dry.kept"])
        wait_for("the assignment", lambda: (consumer.poll(0.1), consumer.assignment())[1])
        for browser, method, path, body, code in (
            (admin, "DELETE", "topics/dry.missing", None, "UNKNOWN_TOPIC_OR_PARTITION"),
            (admin, "DELETE", "topics/__consumer_offsets", None, "INVALID_REQUEST"),
            (admin, "DELETE", "groups/dry.missing", None, "GROUP_ID_NOT_FOUND"),
            (admin, "DELETE", "groups/dry.busy", None, "NON_EMPTY_GROUP"),
            (admin, "POST", "groups/dry.busy/offsets:delete", kept, "GROUP_SUBSCRIBED_TO_TOPIC"),
            (admin, "DELETE", "users/dry.missing", None, "RESOURCE_NOT_FOUND"),
            (admin, "PUT", "users/vera", {"password": "a"}, "UNACCEPTABLE_CREDENTIAL"),
            (admin, "PUT", "roles/vera", {"role": "king"}, "INVALID_REQUEST"),
            (admin, "DELETE", "tokens/missing", None, "RESOURCE_NOT_FOUND"),
            (viewer, "DELETE", "topics/dry.kept", None, "TOPIC_AUTHORIZATION_FAILED"),
            (viewer, "DELETE", "groups/dry.idle", None, "GROUP_AUTHORIZATION_FAILED"),
            (viewer, "POST", "groups/dry.idle/offsets:delete", kept, "GROUP_AUTHORIZATION_FAILED"),
            (viewer, "DELETE", "users/vera", None, "CLUSTER_AUTHORIZATION_FAILED"),
            (viewer, "DELETE", "roles/vera", None, "CLUSTER_AUTHORIZATION_FAILED"),
            (viewer, "POST", "elections", {}, "CLUSTER_AUTHORIZATION_FAILED"),
        ):
            dry = browser.send(method, f"{API}/{path}?dry_run=true", body)
            real = browser.send(method, f"{API}/{path}", body)
            assert (dry.status, code in dry.text, code in real.text) == (real.status, True, True)
    for path in ("roles/vera", "users/vera"):
        assert admin.request("DELETE", f"{API}/{path}").status == 204


def test_an_unknown_field_is_refused_at_any_depth(closed_broker) -> None:
    admin = log_in(closed_broker, secured.ADMIN)
    assert admin.send("POST", f"{API}/acls", {"acls": [ACL]}).status == 204
    entity = {"user": "bob", "client": "one"}
    for method, path, body, field in (
        # Without its misspelled field, this filter would match every ACL.
        ("POST", "acls:delete", {"filters": [{"principle": "User:eve"}]}, "filters[0].principle"),
        ("POST", "acls", {"acls": [ACL | {"permision": "DENY"}]}, "acls[0].permision"),
        ("PUT", "quotas", {"entity": entity, "values": {"request_percentage": 1}}, "entity.client"),
        (
            "POST",
            "groups/g/offsets:reset",
            {"to": {"how": "latest", "dry_run": True}},
            "to.dry_run",
        ),
        ("PUT", "channels/c", {"name": "c", "target": {"kind": "log", "url": ""}}, "target.url"),
        ("POST", "topics/a/records:purge", {"partition": 1}, "partition"),
    ):
        response = admin.send(method, f"{API}/{path}", body)
        assert (response.status, response.json["error"]["field"]) == (400, field)
    listed = admin.get(f"{API}/acls?filter=User:bob").json["items"]
    assert (
        admin.send("POST", f"{API}/acls:delete", {"filters": listed}).json["acls"] == listed != []
    )


def test_a_dry_run_is_noticed_in_any_body_and_in_forms(broker, browser) -> None:
    fill(broker, "dry.forms", 1)
    path, form = f"{API}/topics/dry.forms", "application/x-www-form-urlencoded"
    for body, status in ((b'{"dry_run": true}', 204), (b"dry_run=true", 400), (b"[" * 9999, 400)):
        assert browser.request("DELETE", path, body, content_type=form).status == status
    page = "/topics/dry.forms/purge"
    assert submit(browser, "/topics", f"{page}?dry_run=true", sure="yes").status == 400
    assert submit(browser, "/topics", page, sure="yes", dry_run="true").status == 400
    assert len(browser.get(f"{path}/records").json["records"]) == 1
    assert browser.send("DELETE", f"{path}?lang=en", {}).status == 204


def test_the_registry_refuses_a_dry_run(tmp_path) -> None:
    address = f"127.0.0.1:{free_port()}"
    with running_broker(tmp_path / "data", {**ANYWHERE, "schema.registry.listener": address}):
        registry, schema = Browser(f"http://{address}"), {"schema": '"int"'}
        assert registry.send("POST", "/subjects/s/versions?unknown=1", schema).status == 200
        for method, path, body in (
            ("DELETE", "/subjects/s?dry_run=true", None),
            ("DELETE", "/subjects/s/versions/1?dryRun=true", None),
            ("DELETE", "/subjects/s", {"dry_run": True}),
            ("POST", "/subjects/t/versions", schema | {"dry_run": True}),
        ):
            response = registry.send(method, path, body)
            assert (response.status, "Nothing was changed" in response.text) == (400, True)
        assert registry.get("/subjects").json == ["s"]


def test_adding_a_user_or_a_quota_replaces_none(closed_broker) -> None:
    admin = log_in(closed_broker, secured.ADMIN)
    dialog = admin.get("/access/users").text.partition('id="create"')[2]
    action = dialog.partition('name="do" value="')[2].partition('"')[0]
    submit(admin, "/access/users", do=action, user="twice", password=PASSWORD)
    again = submit(admin, "/access/users", do=action, user="twice", password="Elderberry-8")
    assert "User twice already exists" in again.text
    login = {"name": "twice", "password": PASSWORD}
    assert Browser(closed_broker.console).send("POST", f"{API}/session", login).status == 204

    submit(admin, "/access/quotas", do="add", user="twice", request_percentage="10")
    again = submit(admin, "/access/quotas", do="add", user="twice", request_percentage="20")
    assert "user=twice already has a quota" in unescape(again.text)
    (quota,) = admin.get(f"{API}/quotas?filter=twice").json["items"]
    assert quota["values"] == {"request_percentage": 10}
    removal = quota | {"values": {"request_percentage": None}}
    assert admin.send("PUT", f"{API}/quotas", removal).status == 204
    assert admin.request("DELETE", f"{API}/users/twice").status == 204
