"""New listeners and brokers inherit replaced certificates and allowed principals."""

import ssl
from pathlib import Path

import pytest

from kavka.management.instances import operations
from kavka.management.instances.home import Home
from kavka.management.instances.security import Login
from tests.instances.conftest import end_all, finish, free_ports
from tests.instances.samples import PASSWORD
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.console_api import API, task_of, upload
from tests.support.tls_broker import generate, values
from tests.support.zookeeper import needs_zookeeper


def served(port: int) -> str:
    return ssl.get_server_certificate(("127.0.0.1", port))


@pytest.mark.long
@pytest.mark.cluster
@needs_zookeeper
def test_new_listeners_and_brokers_inherit_dynamic_settings(tmp_path: Path) -> None:
    certs = tmp_path / "certs"
    generate(certs, "--host", "127.0.0.1")
    stores = {
        "key_store": (certs / "server.keystore.jks").read_bytes(),
        "key_store_password": values(certs / "server.tls.properties")["ssl.keystore.password"],
    }
    home, port, public = Home(tmp_path / "home"), free_ports(2), (free_port(), free_port())
    cross = free_port(), free_port()
    spec = operations.InstanceSpec(name="safe", brokers=1, login=Login("alice", PASSWORD))
    folder = operations.create(home, spec, "me", port=port)
    try:
        finish(folder)
        built_in = served(port)
        alice = Browser(folder.read().consoles[0], ssl._create_unverified_context())
        alice.send("POST", f"{API}/session", {"name": "alice", "password": PASSWORD})
        task_of(alice, upload(alice, "PUT", f"{API}/certificates", **stores).json["task"])
        wait_for("the other certificate", lambda: served(port) != built_in)
        for path, body in (
            ("public-access", {"enabled": True, "addresses": {1: f"127.0.0.1:{public[0]}"}}),
            ("listeners/CROSS_VPC/addresses", {"addresses": {1: f"127.0.0.1:{cross[0]}"}}),
            ("listeners/PUBLIC_SASL_SSL/users", {"users": ["bob"]}),
        ):
            assert task_of(alice, alice.send("PUT", f"{API}/{path}", body).json)["error"] is None
        larger = {"brokers": 2, "public_addresses": [f"127.0.0.1:{public[1]}"]}
        actual = alice.get(f"{API}/instances/safe").json
        assert actual["cross_vpc_connect_address"] == f"127.0.0.1:{cross[0]}"
        assert 'name="cross"' in alice.get("/instances/safe").text
        assert alice.send("POST", f"{API}/instances/safe:extend", larger).status == 400
        larger["cross_vpc_addresses"] = [f"127.0.0.1:{cross[1]}"]
        assert alice.send("POST", f"{API}/instances/safe:extend", larger).status == 200
        finish(folder)
        ports = (port, folder.read().nodes[1].clients, *public, *cross)
        wait_for("one certificate", lambda: len(set(map(served, ports))) == 1)
        assert "User:bob" in alice.get(f"{API}/brokers/2/configs").text
        assert f"127.0.0.1:{cross[1]}" in alice.get("/access/listeners").text
    finally:
        end_all(home)
