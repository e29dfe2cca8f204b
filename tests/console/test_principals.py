"""A principal's ACL page, the presets for producers and consumers, and hints about ``*``."""

import json
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaException, Producer

from kavka.client.admin.acl_presets import wildcard_hint
from kavka.client.admin.acls import Acl
from tests.console.brokers import fill, log_in
from tests.support import secured
from tests.support.broker_process import wait_for
from tests.support.cli import kavka
from tests.support.console_pages import cells, submit

API = "/api/v1"
PASSWORD = "Gooseberry-7"


@pytest.fixture
def admin(closed_broker):
    return log_in(closed_broker, secured.ADMIN)


def test_real_clients_work_with_the_presets_and_nothing_more(closed_broker, admin) -> None:
    fill(closed_broker, "shop.orders", 0)
    fill(closed_broker, "salaries", 0)
    admin.send("PUT", f"{API}/users/shop", {"password": PASSWORD})
    client = secured.client_settings(closed_broker, "shop") | {"sasl.password": PASSWORD}
    page, path = "/access/acls/User%3Ashop", f"{API}/principals/shop/acls"
    form = {"do": "producer", "principal": "shop", "topic": "shop.", "topic_prefix": "true"}
    assert "WRITE, DESCRIBE, CREATE" in cells(submit(admin, page, **form))
    assert admin.get(path).json["acls"] == []
    submit(admin, page, sure="yes", transactional_id="till", **form)

    errors = []
    idempotent = Producer({**client, "enable.idempotence": True})
    for topic in ("shop.orders", "salaries"):
        try:
            idempotent.produce(topic, b"plain", on_delivery=lambda error, _: errors.append(error))
        except KafkaException as refused:  # the topic's metadata arrived within the call
            errors.append(refused.args[0])
        assert idempotent.flush(30) == 0
    assert [each and each.name() for each in errors] == [None, "TOPIC_AUTHORIZATION_FAILED"]

    preset = {"preset": "consumer", "topic": "shop.orders", "group": "shop"}
    assert len(admin.send("POST", f"{path}:preset", preset).json["acls"]) == 3
    with closing(Consumer({**client, "group.id": "shop", "auto.offset.reset": "earliest"})) as read:
        read.subscribe(["shop.orders"])
        assert wait_for("a record", lambda: read.consume(1, 0.2))[0].value() == b"plain"
        read.commit(asynchronous=False)
        till = Producer({**client, "transactional.id": "till"})
        till.init_transactions(30)
        till.begin_transaction()
        till.produce("shop.orders", b"committed")
        positions = read.position(read.assignment())
        till.send_offsets_to_transaction(positions, read.consumer_group_metadata(), 30)
        till.commit_transaction(30)
        assert wait_for("a record", lambda: read.consume(1, 0.2))[0].value() == b"committed"

    rules = admin.get(path).json["acls"]
    confirmation = submit(admin, page, do="delete-rule", rule=json.dumps(rules))
    assert confirmation.text.count('<li class="name">') == len(rules) == 8
    submit(admin, page, do="delete-rule", rule=json.dumps(rules), sure="yes")
    assert admin.get(path).json["acls"] == []
    admin.request("DELETE", f"{API}/users/shop")


def test_a_preset_rejects_what_it_would_ignore(admin) -> None:
    for body, field in (
        ({"preset": "consumer"}, "group"),
        ({"preset": "producer", "group": "g"}, "group"),
        ({"preset": "consumer", "group": "g", "transactional_id": "x"}, "transactional_id"),
        ({"preset": "producer", "prefixed": ["transactional_id"]}, "transactional_id"),
    ):
        response = admin.send("POST", f"{API}/principals/x/acls:preset", {"topic": "t", **body})
        assert (response.status, response.json["error"]["field"]) == (400, field)


def test_a_principals_page_includes_the_acls_of_every_user(admin) -> None:
    principal, part = "User:CN=a/b,O=<c>", "User%3ACN%3Da%2Fb%2CO%3D%3Cc%3E"
    rules = [
        {"resource": "TOPIC", "name": name, "principal": who, "operation": "READ"}
        for name, who in (("own", principal), ("news", "User:*"), ("other", f"{principal}2"))
    ]
    assert admin.send("POST", f"{API}/acls", {"acls": rules}).status == 204
    try:
        assert f'href="/access/acls/{part}"' in admin.get("/access/acls?filter=CN").text
        shown = admin.get(f"/access/acls/{part}")
        assert [each for each in cells(shown) if "TOPIC" in each] == ["TOPIC   own", "TOPIC   news"]
        assert "<c>" not in shown.text
    finally:
        admin.send("POST", f"{API}/acls:delete", {"filters": rules})


@pytest.mark.parametrize(
    ("fields", "hint"),
    [
        ({"name": "*", "principal": "User:*"}, None),
        ({"name": "orders", "pattern": "PREFIXED"}, None),
        ({"name": "orders.*"}, 'start with "orders.",'),
        ({"name": "orders*", "pattern": "PREFIXED"}, 'start with "orders",'),
        ({"name": "*", "pattern": "PREFIXED"}, "Only the literal name *"),
        ({"name": "*.log"}, "Only the literal name *"),
        ({"principal": "User:app-*"}, "Only User:* on"),
        ({"host": "10.0.*"}, "Only * on"),
    ],
)
def test_a_star_that_is_no_wildcard_gets_a_hint(fields, hint) -> None:
    plain = {"resource": "TOPIC", "name": "t", "principal": "User:a", "operation": "READ"}
    found = wildcard_hint(Acl(**plain | fields))
    assert found is None if hint is None else hint in found


def test_the_hint_appears_before_and_after_the_acl_is_added(closed_broker, admin) -> None:
    hint, path = "is not a wildcard", f"{API}/principals/starry/acls"
    form = {"resource": "TOPIC", "name": "logs-*", "operation": "READ", "permission": "ALLOW"}
    assert hint in submit(admin, "/access/acls", do="add-rule", principal="starry", **form).text
    assert admin.get(path).json["acls"] == []
    line = "acls --add --allow-principal User:starry --producer --topic logs-*"
    added = kavka(closed_broker, line)
    assert (added.returncode, added.stderr.count(hint)) == (0, 1)
    assert hint in admin.get("/access/acls/starry").text
    assert hint in admin.get(path).json["hints"][0]
    admin.send("POST", f"{API}/acls:delete", {"filters": [{"principal": "User:starry"}]})
