"""Administrative procedures from the managed service's manual, through the pages and the API."""

import ssl
import subprocess

import pytest
from confluent_kafka import KafkaException, Producer

from tests import java
from tests.chromium.session import PASSWORD
from tests.instances.conftest import finish
from tests.support.broker_process import free_port, wait_for

pytestmark = [pytest.mark.long, pytest.mark.parametrize("way", ["page", "api"])]

STORE_PASSWORD = "Nests-9-up"
ONCE = f"{STORE_PASSWORD}\n"
TWICE = ONCE * 2
STEPS = {  # each command, and the input for its prompts
    "keytool -genkey -keystore server.keystore.jks -alias localhost -validity 3650 -keyalg RSA": (
        TWICE + "\n" * 6 + "yes\n"
    ),
    "openssl req -new -x509 -keyout ca-key -out ca-cert -days 3650": TWICE + "\n" * 7,
    "keytool -keystore server.truststore.jks -alias CARoot -import -file ca-cert": f"{TWICE}yes\n",
    "keytool -keystore client.truststore.jks -alias CARoot -import -file ca-cert": f"{TWICE}yes\n",
    "keytool -keystore server.keystore.jks -alias localhost -certreq -file server.cert-file": ONCE,
    "openssl x509 -req -CA ca-cert -CAkey ca-key -in server.cert-file -out server.cert-signed"
    " -days 3650 -CAcreateserial": ONCE,
    "keytool -keystore server.keystore.jks -alias CARoot -import -file ca-cert": f"{ONCE}yes\n",
    "keytool -keystore server.keystore.jks -alias localhost -import -file server.cert-signed": ONCE,
}
JAVA_CLIENT = f"""\
security.protocol=SASL_SSL
sasl.mechanism=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
    username="alice" password="{PASSWORD}";
ssl.truststore.password={STORE_PASSWORD}
ssl.endpoint.identification.algorithm=
"""


def produce_to_all(client: dict, timeout: float = 60, **changes: object) -> dict[int, str]:
    """Produce a message to each partition, and return the brokers' advertised addresses."""
    producer = Producer({**client, **{k.replace("_", "."): v for k, v in changes.items()}})
    producer.list_topics(timeout=timeout)
    errors = []
    for partition in range(3):
        producer.produce("t", b"x", partition=partition, on_delivery=lambda e, _: errors.append(e))
    producer.flush(60)
    assert errors == [None] * 3
    return {n: f"{e.host}:{e.port}" for n, e in producer.list_topics(timeout=60).brokers.items()}


def new_addresses() -> dict[int, str]:
    return {broker: f"127.0.0.1:{free_port()}" for broker in (1, 2, 3)}


def as_fields(addresses: dict[int, str]) -> dict[str, str]:
    return {f"address-{broker}": address for broker, address in addresses.items()}


@pytest.fixture(scope="module", autouse=True)
def _topic(alice) -> None:
    alice.api("POST", "/topics", {"topics": [{"name": "t", "partitions": 3}]})


def test_certificates_are_replaced(way, instance, alice, client, tmp_path) -> None:
    for command, typed in STEPS.items():
        subprocess.run(
            command.split(),
            input=typed.encode(),
            cwd=tmp_path,
            check=True,
            capture_output=True,
            start_new_session=True,  # otherwise openssl prompts on the terminal
        )
    files = {f"{kind}_store": tmp_path / f"server.{kind}store.jks" for kind in ("key", "trust")}
    passwords = {f"{name}_password": STORE_PASSWORD for name in (*files, "key")}
    if way == "page":
        alice.follow("Certificates")
        alice.press("Validate", **files, **passwords)
        alice.press("Install on all brokers")
    else:
        parts = {
            name: {
                "name": path.name,
                "mimeType": "application/octet-stream",
                "buffer": path.read_bytes(),
            }
            for name, path in files.items()
        }
        alice.api("PUT", "/certificates", multipart={**parts, **passwords})
    alice.await_tasks()
    places = [("127.0.0.1", node.clients) for node in instance.read().nodes]
    signed = (tmp_path / "server.cert-signed").read_text()
    wait_for("the certificate", lambda: set(map(ssl.get_server_certificate, places)) == {signed})
    client["ssl.ca.location"] = str(tmp_path / "ca-cert")
    client["ssl.endpoint.identification.algorithm"] = "none"  # the certificate has no host name
    produce_to_all(client)
    settings = tmp_path / "client.properties"
    settings.write_text(f"{JAVA_CLIENT}ssl.truststore.location={tmp_path}/client.truststore.jks")
    listed = java.run_tool(
        "4.3", "org.apache.kafka.tools.TopicCommand", "--list",
        "--bootstrap-server", instance.read().addresses, "--command-config", str(settings),
    )  # fmt: skip
    assert "t" in listed.stdout.split()


def test_public_access_is_enabled_and_disabled(way, alice, client) -> None:
    addresses = new_addresses()
    if way == "page":
        alice.follow("Listeners")
        alice.press("=open", **as_fields(addresses))
    else:
        alice.api("PUT", "/public-access", {"enabled": True, "addresses": addresses})
    alice.await_tasks()
    assert produce_to_all(client, bootstrap_servers=addresses[1]) == addresses
    if way == "page":
        alice.follow("Listeners")
        alice.press("=close")
        alice.press("=yes")
    else:
        alice.api("PUT", "/public-access", {"enabled": False})
    alice.await_tasks()
    with pytest.raises(KafkaException):
        produce_to_all(client, timeout=5, bootstrap_servers=addresses[1])


@pytest.fixture(scope="module")
def across() -> dict[int, str]:
    return new_addresses()


def test_cross_network_addresses_are_advertised(way, instance, alice, client, across) -> None:
    if way == "page":
        alice.follow("Listeners")
        alice.press("=cross", **as_fields(across))
    else:
        across = {broker: each.replace("127.0.0.1", "localhost") for broker, each in across.items()}
        alice.api("PUT", "/listeners/CROSS_VPC/addresses", {"addresses": across})
    alice.await_tasks()
    assert produce_to_all(client, bootstrap_servers=across[1]) == across
    assert set(produce_to_all(client).values()) == set(instance.read().addresses.split(","))


def test_passwords_are_changed(way, open_session, client) -> None:
    alice = open_session("alice", script=True)  # a script fills in the name of the chosen user
    old, new = f"Old-{way}-9-roofs", f"New-{way}-9-roofs"
    for password in (old, new):
        twice = {"password": password, "confirmation": password}
        if way == "page":
            alice.follow("Users")
            row = alice.page.get_by_role("row").filter(has_text="bob")
            if row.count():
                row.get_by_role("button", name="Change password").click()
                alice.press("=save-user", password=password)
            else:
                alice.press("Save user", user="bob", password=password, role="operator")
            alice.press("=manager", **twice)
        else:
            alice.api("PUT", "/users/bob", {"password": password})
            alice.api("PUT", "/roles/bob", {"role": "operator"})
            alice.api("PUT", "/manager-password", twice)
        produce_to_all(client, sasl_username="bob", sasl_password=password)
    with pytest.raises(KafkaException):
        produce_to_all(client, timeout=5, sasl_username="bob", sasl_password=old)
    manager = open_session(None, broker=2)
    assert not manager.log_in("manager", old)
    assert manager.log_in("manager", new)


def test_storage_and_flavour_are_scaled_up(way, instance, alice, client) -> None:
    before = instance.read()
    flavour = {"100": "300", "300": "600"}[before.flavour]
    for name, value in (("storage", before.storage + 600), ("flavour", flavour)):
        # The fourth broker needs a cross-network address if an earlier test enabled that access.
        crossed = value == "600" and "CROSS_VPC" in str(alice.api("GET", "/listeners"))
        cross = [f"localhost:{free_port()}"] if crossed else []
        if way == "page":
            alice.follow("Instances", "shop")
            alice.press(f"={name}", **{name: value}, **({"cross": cross[0]} if cross else {}))
        else:
            alice.api("POST", "/instances/shop:extend", {name: value, "cross_vpc_addresses": cross})
        finish(instance)
        assert getattr(instance.read(), name) == value
    assert len(produce_to_all(client)) == {"300": 3, "600": 4}[flavour]
