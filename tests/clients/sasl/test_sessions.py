"""Session expiry, re-authentication, and credential changes on a running broker."""

import time
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ResourceType,
)

from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from kavka.protocol.messages.k36_sasl_authenticate import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from tests.clients.sasl.conftest import PLAIN_MODULE, set_password
from tests.clients.sasl.java_properties import FileOf, scram_file
from tests.java import lines, run_tool
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.cli import kavka
from tests.support.wire import WireClient

JAAS = "listener.name.sasl.plain.sasl.jaas.config"
SESSION_MS = 3_000


def settings(**more: str) -> tuple[dict[str, str], int]:
    """Return settings with a SASL listener, and that listener's port."""
    port, plain = free_port(), free_port()
    while plain == port:
        plain = free_port()
    return {
        "listeners": f"SASL://127.0.0.1:{port},PLAINTEXT://127.0.0.1:{plain}",
        "listener.security.protocol.map": "SASL:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT",
        **{name.replace("_", "."): value for name, value in more.items()},
    }, port


def try_authenticate(port: int, user: str, password: str, mechanism: str = "PLAIN") -> str:
    """Return ``accepted`` or ``rejected``."""
    failures: list[KafkaError] = []
    admin = AdminClient(
        {
            "bootstrap.servers": f"127.0.0.1:{port}",
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": mechanism,
            "sasl.username": user,
            "sasl.password": password,
            "error_cb": failures.append,
            "log_level": 0,
        }
    )

    def outcome() -> str | None:
        try:
            admin.list_topics(timeout=0.5)
        except KafkaException:
            admin.poll(0)
            codes = {failure.code() for failure in failures}
            return "rejected" if KafkaError._AUTHENTICATION in codes else None
        return "accepted"

    return wait_for("the end of the authentication", outcome)


def authenticate(client: WireClient, user: str, password: str) -> SaslAuthenticateResponse:
    client.call(SaslHandshakeRequest(mechanism="PLAIN"), SaslHandshakeResponse, 1)
    token = SaslAuthenticateRequest(auth_bytes=f"\0{user}\0{password}".encode())
    response = client.call(token, SaslAuthenticateResponse, 2)
    assert response.error_code == 0
    return response


def test_jaas_users_can_be_changed_without_a_restart(tmp_path: Path) -> None:
    given, port = settings(password_encoder_secret="the encoder's")
    with running_broker(tmp_path / "data", given) as broker:
        assert try_authenticate(port, "ann", "first") == "rejected"

        def listed(password: str) -> None:
            line = f'{PLAIN_MODULE} required user_ann="{password}";'
            entry = ConfigEntry(JAAS, line, incremental_operation=AlterConfigOpType.SET)
            resource = ConfigResource(ResourceType.BROKER, "1", incremental_configs=[entry])
            admin = AdminClient({"bootstrap.servers": broker.bootstrap})
            for future in admin.incremental_alter_configs([resource]).values():
                future.result(20)

        listed("s3cret-one")
        assert try_authenticate(port, "ann", "s3cret-one") == "accepted"
        listed("s3cret-two")
        assert try_authenticate(port, "ann", "s3cret-one") == "rejected"
        assert broker.stop() == 0
        broker.start()
        assert try_authenticate(port, "ann", "s3cret-two") == "accepted"
        admin = AdminClient({"bootstrap.servers": broker.bootstrap})
        described = admin.describe_configs([ConfigResource(ResourceType.BROKER, "1")])
        for future in described.values():
            assert future.result(20)[JAAS].value is None
        stored = b"".join(path.read_bytes() for path in (tmp_path / "data").glob("metadata.db*"))
        assert JAAS.encode() in stored and b"s3cret" not in stored
        assert "s3cret" not in broker.log()


@pytest.mark.parametrize("session_ms", ["0", "3600000"], ids=["default", "re-authenticating"])
def test_a_deleted_user_gets_no_more_records(tmp_path: Path, session_ms: str) -> None:
    given, port = settings(connections_max_reauth_ms=session_ms)
    errors: list[int] = []
    login = {
        "bootstrap.servers": f"127.0.0.1:{port}",
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "bob",
        "sasl.password": "first",
        "error_cb": lambda error: errors.append(error.code()),
        "log_level": 0,
    }
    with running_broker(tmp_path / "data", given) as broker:
        producer = Producer({"bootstrap.servers": broker.bootstrap})

        def write(value: bytes) -> None:
            producer.produce("salaries", value, partition=0)
            assert producer.flush(60) == 0

        set_password(broker, "bob", "first")
        write(b"before")
        with closing(Consumer({**login, "group.id": "g", "enable.auto.commit": False})) as bob:
            bob.assign([TopicPartition("salaries", 0, 0)])
            assert wait_for("a record", lambda: bob.poll(0.2)).value() == b"before"
            assert kavka(broker, "users delete", "bob").returncode == 0

            def is_rejected() -> bool:
                assert bob.poll(0.2) is None
                return KafkaError._AUTHENTICATION in errors

            wait_for("the closure", lambda: "password was changed or deleted" in broker.log())
            wait_for("a rejected login", is_rejected)
            write(b"after")
            errors.clear()
            wait_for("another rejected login", is_rejected)


def test_a_password_change_says_that_it_leaves_sessions_open(tmp_path: Path) -> None:
    given, port = settings()
    with running_broker(tmp_path / "data", given) as broker, WireClient(port) as client:
        assert kavka(broker, "users set", "bob", stdin="Gooseberry-7").stderr == ""
        authenticate(client, "bob", "Gooseberry-7")
        assert "stay open" in kavka(broker, "users set", "bob", stdin="Gooseberry-8").stderr
        assert client.call(MetadataRequest(topics=[]), MetadataResponse, 1).brokers


@pytest.mark.parametrize("added", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_replacing_the_only_credential_is_no_deletion(tmp_path: Path, added: str) -> None:
    given, port = settings()
    with running_broker(tmp_path / "data", given) as broker:
        for user in ("bob", "eve"):
            kavka(broker, f"configs alter --user {user} --add-config SCRAM-SHA-256=[password=old]")
        with WireClient(port) as bob, WireClient(port) as eve:
            authenticate(bob, "bob", "old")
            authenticate(eve, "eve", "old")
            changes = f"--delete-config SCRAM-SHA-256 --add-config {added}=[password=new]"
            kavka(broker, f"configs alter --user bob {changes}").check_returncode()
            kavka(broker, "users delete eve").check_returncode()
            assert eve.receive_frame() == b""  # Bob's connection would have closed earlier
            assert bob.call(MetadataRequest(topics=[]), MetadataResponse, 1).brokers
        assert kavka(broker, "users list").stdout == f"bob: {added} (4096)\n"
        assert try_authenticate(port, "bob", "old") == "rejected"


def test_a_password_change_closes_sessions(tmp_path: Path) -> None:
    given, port = settings(sasl_sessions_end_with_password="true")
    with running_broker(tmp_path / "data", given) as broker:
        set_password(broker, "bob", "first")
        with WireClient(port) as client:
            authenticate(client, "bob", "first")
            assert client.call(MetadataRequest(topics=[]), MetadataResponse, 1).brokers
            set_password(broker, "bob", "second")
            assert client.receive_frame() == b""
        assert "the user's password was changed" in broker.log()
        assert try_authenticate(port, "bob", "first", "SCRAM-SHA-512") == "rejected"
        assert try_authenticate(port, "bob", "second", "SCRAM-SHA-512") == "accepted"


def test_a_password_change_spares_the_sessions_of_the_new_password(tmp_path: Path) -> None:
    given, port = settings(sasl_sessions_end_with_password="true")
    with running_broker(tmp_path / "data", given) as broker:
        set_password(broker, "bob", "first")
        with WireClient(port) as old, WireClient(port) as new:
            authenticate(old, "bob", "first")
            set_password(broker, "bob", "second")
            authenticate(new, "bob", "second")
            assert old.receive_frame() == b""
            assert new.call(MetadataRequest(topics=[]), MetadataResponse, 1).brokers


@pytest.mark.java
@pytest.mark.parametrize("release", ["4.3", pytest.param("2.3", marks=pytest.mark.long)])
def test_java_clients_reauthenticate(tmp_path: Path, file_of: FileOf, release: str) -> None:
    """A producer that outlives several sessions loses nothing and is never disconnected."""
    given, port = settings(connections_max_reauth_ms=str(SESSION_MS), log_level="DEBUG")
    with running_broker(tmp_path / "data", given) as broker:
        set_password(broker, "bob", "pw")
        path = file_of(scram_file("SCRAM-SHA-256", "bob", "pw"))
        done = run_tool(
            release, "org.apache.kafka.tools.ProducerPerformance", "--topic", "t",
            "--num-records", "1000", "--record-size", "100", "--throughput", "100",
            "--producer-props", f"bootstrap.servers=127.0.0.1:{port}", "acks=all", "retries=0",
            "--producer.config", path,
        )  # fmt: skip
        assert lines(done.stdout)[-1].startswith("1000 records sent")
        log = broker.log()
        # Two connections log in. How often they do so again depends on the machine's speed.
        assert log.count("authenticated principal='User:bob'") > 2
        assert "the session has expired" not in log
        assert "denied" not in log


def test_a_client_that_does_not_reauthenticate_is_disconnected(tmp_path: Path) -> None:
    given, port = settings(connections_max_reauth_ms="1000")
    with running_broker(tmp_path / "data", given) as broker:
        set_password(broker, "bob", "pw")
        with WireClient(port) as client:
            assert authenticate(client, "bob", "pw").session_lifetime_ms == 1000
            assert client.call(MetadataRequest(topics=[]), MetadataResponse, 1).brokers
            time.sleep(1.1)  # let the session expire
            with pytest.raises(ConnectionError):
                client.call(MetadataRequest(topics=[]), MetadataResponse, 1)
        assert "the session has expired" in broker.log()
