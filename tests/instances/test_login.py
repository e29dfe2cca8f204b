"""Instances that require SASL_SSL authentication."""

import ssl

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient

from kavka.management.instances import operations
from kavka.management.instances.home import Folder
from kavka.management.instances.security import Login
from tests.instances.conftest import finish, free_ports
from tests.instances.samples import PASSWORD
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.console_api import upload
from tests.support.tls_broker import values


def client(servers: str, trust: str, password: str) -> AdminClient:
    return AdminClient(
        {
            "bootstrap.servers": servers,
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "alice",
            "sasl.password": password,
            "ssl.ca.location": trust,
            "log_level": 0,
        }
    )


def test_only_authenticated_and_authorized_users_have_access(
    browser: Browser, instance: Folder
) -> None:
    spec = operations.InstanceSpec(
        name="safe", brokers=1, profile="strict", login=Login("alice", PASSWORD)
    )
    folder = operations.create(instance.home, spec, "me", port=free_ports())
    finish(folder)
    found = folder.read()
    trust = str(folder.path / "certs" / "ca.crt")
    assert client(found.addresses, trust, PASSWORD).list_topics(timeout=30).brokers.keys() == {1}
    try:
        client(found.addresses, trust, "other").list_topics(timeout=3)
        raise AssertionError("a wrong password is good enough")
    except KafkaException:
        pass
    kept = [p for p in folder.path.rglob("*") if p.is_file() and PASSWORD in p.read_text("latin1")]
    assert kept == []

    # Users of another instance's console can see this instance but not change it.
    assert browser.get("/api/v1/instances/safe").json["ssl_enable"]
    body = {"action": "delete", "instances": ["safe"], "confirm": ["safe"]}
    (result,) = browser.send("POST", "/api/v1/instances:act", body).json["results"]
    assert result["error"]["code"] == "CLUSTER_AUTHORIZATION_FAILED"
    assert found.consoles[0] in result["error"]["message"]
    assert browser.send("PATCH", "/api/v1/instances/safe", {"description": "x"}).status == 403

    # On the instance's own console, Alice has all permissions and Bob has none.
    own = ssl.create_default_context(cafile=trust)
    alice, bob = Browser(found.consoles[0], own), Browser(found.consoles[0], own)
    assert alice.get("/api/v1/instances").status == 401
    for browser, name in ((alice, "alice"), (bob, "bob")):
        login = {"name": name, "password": PASSWORD}
        assert browser.send("POST", "/api/v1/session", login).status < 300, name
        if name == "alice":
            made = browser.send("PUT", "/api/v1/users/bob", {"password": PASSWORD})
            assert made.status == 204, made.text
    response = bob.get("/api/v1/instances")
    assert (response.status, "requires the ALTER permission" in response.text) == (403, True)
    assert bob.send("PATCH", "/api/v1/instances/safe", {"description": "x"}).status == 403
    assert alice.send("PATCH", "/api/v1/instances/safe", {"description": "x"}).status == 200

    # The supervisor keeps full access through its internal user.
    operations.extend(folder, "me", storage=700)
    finish(folder)
    wait_for("the larger storage", lambda: folder.read().storage == 700)

    # With the strict profile, replacing certificates restarts the instance, as in the managed
    # service.
    key_store = (folder.path / "certs" / "server.keystore.jks").read_bytes()
    password = values(folder.path / "certs" / "server.tls.properties")["ssl.keystore.password"]
    replaced = upload(
        alice, "PUT", "/api/v1/certificates", key_store=key_store, key_store_password=password
    )
    assert replaced.status == 200, replaced.text
    wait_for("the restart", lambda: folder.read().past[0].operation == "restart")
    assert folder.read().past[0].error is None
    task = f"/api/v1/tasks/{replaced.json['task']['id']}"
    wait_for("the end of the task", lambda: alice.get(task).json["state"] == "success")


def test_a_non_loopback_host_requires_authentication(browser: Browser) -> None:
    made = {"name": "open", "host": "kafka.example.org", "brokers": 1}
    assert "password are required" in browser.send("POST", "/api/v1/instances", made).text
    weak = {"name": "weak", "brokers": 1, "login": {"user": "alice", "password": "password1"}}
    assert "not accepted" in browser.send("POST", "/api/v1/instances", weak).text
