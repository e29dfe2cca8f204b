"""Listener management: advertised addresses, access rules and client configuration."""

import socket
from collections.abc import Iterator
from urllib.parse import quote

import pytest
from confluent_kafka import KafkaError
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from kafka import KafkaProducer

from kavka.protocol.headers import API_VERSIONS, encode_request
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest
from tests.support import secured
from tests.support.broker_process import BrokerProcess, free_port, wait_for
from tests.support.browser import Browser
from tests.support.console_api import API, task_of
from tests.support.console_pages import MARKUP, submit
from tests.support.wire import CLIENT_ID

PAGE = "/access/listeners"


def advertised_address(server: str) -> str:
    """Return the address that the broker advertises to clients of ``server``."""
    admin = AdminClient({"bootstrap.servers": server, "socket.connection.setup.timeout.ms": 5000})
    [broker] = admin.list_topics(timeout=20).brokers.values()
    return f"{broker.host}:{broker.port}"


def is_admitted(source: str, port: int) -> bool:
    """Return whether a connection from the local address ``source`` gets a response."""
    with socket.create_connection(("127.0.0.1", port), 20, (source, 0)) as connection:
        try:
            connection.sendall(encode_request(API_VERSIONS, 0, 0, None, ApiVersionsRequest()))
            return connection.recv(1) != b""
        except ConnectionResetError, BrokenPipeError:
            return False


@pytest.fixture
def rules(browser: Browser) -> Iterator[str]:
    """The listener's page. Its source rules are removed after the test."""
    yield f"{PAGE}/PLAINTEXT"
    assert browser.send("PUT", f"{API}/listeners/PLAINTEXT/sources", {}).status == 204
    assert browser.send("PUT", f"{API}/source-sets", {"sets": ""}).status == 204


def test_source_rules_are_enforced_and_the_matching_rule_is_reported(
    broker: BrokerProcess, browser: Browser, rules: str
) -> None:
    submit(browser, PAGE, do="sets", sets="strangers=127.0.0.2/32 198.51.100.0/24")
    assert (
        "Changes saved." in submit(browser, rules, do="sources", allow="", deny="@strangers").text
    )

    def verdicts(source: str) -> list[tuple[bool, str]]:
        path = f"{API}/listeners:test?source={source}&port={broker.port}"
        return [(each["allowed"], each["rule"]) for each in browser.get(path).json["verdicts"]]

    assert verdicts("127.0.0.2") == [(False, "listener.name.plaintext.source.deny has @strangers")]
    assert verdicts("127.0.0.1") == [(True, "source.allow has 0.0.0.0/0")]
    assert not is_admitted("127.0.0.2", broker.port)
    assert is_admitted("127.0.0.1", broker.port)
    shown = browser.get(f"{PAGE}?source=127.0.0.2").text
    assert ">denied<" in shown and "@strangers" in shown
    assert "not a valid IP address" in browser.get(f"{PAGE}?source=nobody").text
    assert browser.get(f"{API}/listeners:test?source=::1&port=1").status == 404
    rejected = submit(browser, rules, do="sources", allow=MARKUP, deny="")
    assert "<script>" not in rejected.text and "Invalid address" in rejected.text


def test_public_access_is_enabled_and_disabled(broker: BrokerProcess, browser: Browser) -> None:
    port = free_port()
    before = AdminClient({"bootstrap.servers": broker.bootstrap})
    before.list_topics(timeout=20)
    missing = browser.send("PUT", f"{API}/public-access", {"enabled": True}).json["error"]
    assert "without an address: 1" in missing["message"]
    opened = submit(browser, PAGE, **{"do": "open", "address-1": f"127.0.0.1:{port}", "mbits": 9})
    assert opened.status == 200, opened.text
    server = f"127.0.0.1:{port}"
    wait_for("the public listener", lambda: server in browser.get(PAGE).text)
    assert 'name="mbits" value="9"' in browser.get(PAGE).text
    assert advertised_address(server) == server
    assert advertised_address(broker.bootstrap) == broker.bootstrap
    task = browser.send("PUT", f"{API}/public-access", {"enabled": False, "mbits": 0}).json
    assert task_of(browser, task)["state"] == "success"
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port), 10)
    assert before.list_topics(timeout=20).brokers


def test_cross_network_access_is_enabled(broker: BrokerProcess, browser: Browser) -> None:
    before = advertised_address(broker.bootstrap)
    port = free_port()
    wrong = submit(browser, PAGE, do="cross", **{"address-1": "not a valid IP address"})
    assert "Invalid address" in wrong.text
    assert (
        "Submitted." in submit(browser, PAGE, do="cross", **{"address-1": f"192.0.2.1:{port}"}).text
    )
    wait_for("the listener", lambda: "CROSS_VPC" in browser.get(PAGE).text)
    assert advertised_address(f"127.0.0.1:{port}") == f"192.0.2.1:{port}"
    assert advertised_address(broker.bootstrap) == before
    names = ("listeners", "advertised.listeners", "listener.security.protocol.map")
    changes = [ConfigEntry(n, "", incremental_operation=AlterConfigOpType.DELETE) for n in names]
    resource = ConfigResource(ConfigResource.Type.BROKER, "1", incremental_configs=changes)
    admin = AdminClient({"bootstrap.servers": broker.bootstrap, "client.id": CLIENT_ID})
    admin.incremental_alter_configs([resource])[resource].result(30)


def test_probes_detect_a_wrong_advertised_address(broker: BrokerProcess, browser: Browser) -> None:
    path = f"{API}/listeners/PLAINTEXT"

    def advertise(address: str) -> None:
        task = browser.send("PUT", f"{path}/addresses", {"addresses": {"1": address}}).json
        assert task_of(browser, task)["state"] == "success"

    def probe() -> dict:
        [found] = browser.request("POST", f"{path}:probe").json["probes"]
        return found

    try:
        page = f"{PAGE}/PLAINTEXT"
        submit(browser, page, **{"do": "addresses", "address-1": f"localhost:{broker.port}"})
        wait_for(
            "the address", lambda: advertised_address(broker.bootstrap).startswith("localhost")
        )
        assert advertised_address(broker.bootstrap) == f"localhost:{broker.port}"
        assert probe()["good"]
        with socket.create_server(("127.0.0.1", 0)) as other:  # listens but never responds
            advertise(f"127.0.0.1:{other.getsockname()[1]}")
            found = probe()
            assert (found["broker"], found["good"]) == (1, False)
            assert "does not speak the Kafka protocol" in found["detail"]
        advertise(f"127.0.0.1:{free_port()}")
        shown = submit(browser, f"{PAGE}/PLAINTEXT", do="probe").text
        assert "Connection refused" in shown
        assert "Correct advertised.listeners on broker 1" in shown
    finally:
        advertise(broker.bootstrap)


def test_generated_client_configuration_works_unchanged(
    broker: BrokerProcess, browser: Browser
) -> None:
    path = f"{API}/listeners/PLAINTEXT/clients"
    found = browser.get(path).json
    texts = {
        each["name"].partition("-" + str(broker.port))[0]: each["text"] for each in found["files"]
    }
    assert texts.keys() == {"java", "librdkafka", "kafka-python", "aiokafka", "sarama", "kafkajs"}
    scope: dict = {}
    exec(texts["kafka-python"], scope)
    producer = KafkaProducer(**scope["CLIENT"])
    assert producer.send("by-ready-settings", b"v").get(20).offset == 0
    producer.close()
    assert texts["java"] in browser.get(f"{PAGE}/PLAINTEXT").text
    assert browser.get(f"{path}?user=a%0Asasl.password=b").json["error"]["field"] == "user"
    assert browser.get(f"{API}/listeners/NOBODY/clients").status == 404
    shown = browser.get(f"{PAGE}/PLAINTEXT?directory={quote(MARKUP)}")
    assert (shown.status, "<script>alert" in shown.text) == (200, False)


def test_a_listener_can_be_restricted_to_named_users(closed_broker: BrokerProcess) -> None:
    admin = Browser(closed_broker.console)
    submit(admin, "/login", name=secured.ADMIN, password=secured.secret(secured.ADMIN))
    page = f"{PAGE}/SASL_PLAINTEXT"
    try:
        submit(admin, page, do="users", users=f"alice\n{secured.ADMIN}\n")
        invited = f"alice\n{secured.ADMIN}</textarea>"
        wait_for("the users", lambda: invited in admin.get(page).text)
    finally:
        task = admin.send("PUT", f"{API}/listeners/SASL_PLAINTEXT/users", {}).json
        assert task_of(admin, task)["state"] == "success"
    assert invited not in admin.get(page).text


def test_the_access_diagnosis_reports_a_failed_authentication(closed_broker: BrokerProcess) -> None:
    admin, port = Browser(closed_broker.console), secured.sasl_address(closed_broker).split(":")[1]
    submit(admin, "/login", name=secured.ADMIN, password=secured.secret(secured.ADMIN))
    settings = {**secured.client_settings(closed_broker, "alice"), "sasl.password": "wrong"}
    errors: list[KafkaError] = []
    client = AdminClient({**settings, "error_cb": errors.append})

    def is_rejected() -> bool:
        client.poll(0.05)
        return any(each.code() == KafkaError._AUTHENTICATION for each in errors)

    wait_for("the failed authentication", is_rejected)

    def diagnose(port: str) -> dict[str, dict]:
        path = f"{API}/listeners:diagnosis?source=127.0.0.1&port={port}&user=alice"
        return {each["question"]: each for each in admin.get(path).json["answers"]}

    found = diagnose(port)
    assert (
        "security.protocol=SASL_PLAINTEXT" in found["Is there a listener on this port?"]["advice"]
    )
    assert "authentication failed" in found["Was the client denied recently?"]["text"]
    assert not diagnose("1")["Is there a listener on this port?"]["good"]
    assert (
        "authentication failed"
        in admin.get(f"/access/diagnosis?source=127.0.0.1&port={port}&user=alice").text
    )
