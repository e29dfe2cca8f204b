"""A replacement for Confluent's container, which is imitated with its variables."""

import contextlib
import os
import subprocess
import sys

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)

from kavka.cli.machine.registry_check import require_unused_ids
from kavka.config import load
from kavka.config.option import ConfigError
from kavka.security.tls.generate import PUBLIC_TRUST_PASSWORD
from tests.support import secured
from tests.support.broker_process import BrokerProcess, free_port, running_broker, wait_for
from tests.support.registry_client import RegistryClient, avro, versions
from tests.support.tls_broker import tls_broker

NOOP = b'{"keytype":"NOOP","magic":0}', None
CONFIG = b'{"keytype":"CONFIG","subject":null,"magic":0}', b'{"compatibilityLevel":"FULL"}'
SCHEMA = (
    b'{"keytype":"SCHEMA","subject":"payments-value","version":1,"magic":1}',
    b'{"subject":"payments-value","version":1,"id":1,"schema":"\\"long\\"","deleted":false}',
)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    """A broker on which ``reader`` may read every topic, and ``stranger`` none."""
    directory = tmp_path_factory.mktemp("broker") / "data"
    settings = {**secured.settings(["reader", "stranger"]), "num.partitions": "2"}
    with running_broker(directory, settings) as process:
        admin = AdminClient(secured.client_settings(process, secured.ADMIN))
        topics = ResourceType.TOPIC, "*", ResourcePatternType.LITERAL
        acl = AclBinding(*topics, "User:reader", "*", AclOperation.READ, AclPermissionType.ALLOW)
        admin.create_acls([acl])[acl].result()
        yield process


def write(broker, topic, *records, partition=0):
    producer = Producer(secured.client_settings(broker, secured.ADMIN))
    for key, value in records:
        producer.produce(topic, value, key, partition)
    assert producer.flush(60) == 0


def login(user, password=None):
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    return f'{module} required username="{user}" password="{password or secured.secret(user)}";'


def store(broker, **more):
    return {
        "KAFKASTORE_BOOTSTRAP_SERVERS": f"SASL_PLAINTEXT://{secured.sasl_address(broker)}",
        "KAFKASTORE_SECURITY_PROTOCOL": "SASL_PLAINTEXT",
        "KAFKASTORE_SASL_MECHANISM": "PLAIN",
        "KAFKASTORE_SASL_JAAS_CONFIG": login("reader"),
        **{f"KAFKASTORE_{name}": value for name, value in more.items()},
    }


def environment(directory, variables):
    return {
        "KAVKA_KAFKA_ENV": "true",
        "KAVKA_DEFAULT_LOG_DIRS": str(directory / "registry"),
        **{f"SCHEMA_REGISTRY_{name}": value for name, value in variables.items()},
    }


def check(directory, variables):
    given = environment(directory, variables)
    require_unused_ids(load.load(None, given), given)


class Container:
    def __init__(self, directory, variables):
        self.registry = RegistryClient(f"http://127.0.0.1:{free_port()}")
        self._log = directory / "registry.log"
        given = environment(directory, {**variables, "LISTENERS": self.registry.url})
        with self._log.open("w") as log:
            command = [sys.executable, "-m", "kavka", "serve"]
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=os.environ | given)

    def wait_for(self, text):
        def has_text():
            has_ended = self.process.poll() is not None
            log = self._log.read_text()
            assert text in log or not has_ended, log
            return text in log

        wait_for(text, has_text, 90)

    def close(self):
        self.process.terminate()
        self.process.wait()


def container(directory, variables):
    return contextlib.closing(Container(directory, variables))


def test_a_topic_without_schemas_is_no_obstacle(broker, tmp_path):
    check(tmp_path, store(broker, TOPIC="unused"))
    admin = AdminClient(secured.client_settings(broker, secured.ADMIN))
    assert "unused" not in admin.list_topics(timeout=60).topics
    write(broker, "unused", NOOP, CONFIG, (b"junk", b"junk"))  # the second partition is empty
    check(tmp_path, store(broker, TOPIC="unused"))
    write(broker, "unused", NOOP, SCHEMA, partition=1)
    with pytest.raises(ConfigError, match=r"The topic unused at .* has schemas"):
        check(tmp_path, store(broker, TOPIC="unused"))


@pytest.mark.parametrize(
    ("variables", "reason"),
    [
        ({"SASL_JAAS_CONFIG": login("reader", "wrong")}, "Cannot authenticate 'reader' with PLAIN"),
        ({"SASL_JAAS_CONFIG": login("stranger")}, "needs Describe and Read on the topic _schemas"),
        ({"SASL_MECHANISM": "GSSAPI"}, "Invalid sasl.mechanism=GSSAPI"),
        ({"BOOTSTRAP_SERVERS": ""}, "BOOTSTRAP_SERVERS is not set"),
    ],
)
def test_a_check_that_cannot_succeed_names_the_cause(broker, tmp_path, variables, reason):
    with pytest.raises(ConfigError, match=reason):
        check(tmp_path, store(broker, **variables))


def test_the_login_can_be_in_a_jaas_file(broker, tmp_path):
    (tmp_path / "jaas.conf").write_text(f"KafkaClient {{ {login('reader')} }};")
    options = f"-Djava.security.auth.login.config={tmp_path / 'jaas.conf'}"
    check(tmp_path, {**store(broker, TOPIC="absent", SASL_JAAS_CONFIG=""), "OPTS": options})


def test_a_broker_that_is_not_trusted_is_not_waited_for(tmp_path):
    with tls_broker(tmp_path) as secure:
        variables = {
            "KAFKASTORE_BOOTSTRAP_SERVERS": f"SSL://{secure.bootstrap}",
            "KAFKASTORE_SECURITY_PROTOCOL": "SSL",
        }
        trust = {
            "KAFKASTORE_SSL_TRUSTSTORE_LOCATION": str(secure.certs / "client.truststore.jks"),
            "KAFKASTORE_SSL_TRUSTSTORE_PASSWORD": PUBLIC_TRUST_PASSWORD,
        }
        check(tmp_path, variables | trust)
        with container(tmp_path, variables) as refused:
            refused.wait_for("certificate verify failed")
            assert refused.process.wait(30) == 1


def test_a_container_does_not_start_empty_beside_schemas(broker, tmp_path):
    write(broker, "_schemas", NOOP, SCHEMA)
    with container(tmp_path, store(broker)) as refused:
        refused.wait_for("would give their ids to other schemas")
        assert refused.process.wait() == 1


@pytest.mark.long
def test_a_container_waits_for_its_broker_until_it_has_schemas(tmp_path):
    late = BrokerProcess(tmp_path / "broker")
    variables = {"KAFKASTORE_BOOTSTRAP_SERVERS": late.settings["listeners"]}
    with container(tmp_path, variables) as first:
        first.wait_for("Waiting for the broker")
        late.start()
        try:
            first.wait_for("is ready")
        finally:
            late.stop()
        first.registry.call("PUT", "/config", {"compatibility": "FULL"})
    with container(tmp_path, variables) as configured:
        configured.wait_for("Waiting for the broker")
        late.start()
        try:
            configured.wait_for("is ready")
        finally:
            late.stop()
        assert configured.registry.register("s", avro("a")) == 1
    with container(tmp_path, variables) as restarted:
        restarted.wait_for("is ready")
        assert restarted.registry.get("/schemas/ids/1")["schema"] == avro("a")


def test_the_variables_for_the_level_and_for_cors(broker, tmp_path):
    variables = {
        **store(broker, TOPIC="absent"),
        "SCHEMA_COMPATIBILITY_LEVEL": "full_transitive",
        "ACCESS_CONTROL_ALLOW_ORIGIN": "http://localhost:8000, https://*.example.org",
        "ACCESS_CONTROL_ALLOW_METHODS": "GET,POST,PUT,OPTIONS",
    }
    with container(tmp_path, variables) as running:
        running.wait_for("is ready")
        registry = running.registry
        registry.register("s", avro("a", {"name": "required", "type": "int"}))
        assert registry.code("POST", versions("s"), {"schema": avro("a")}) == 409

        preflight = {
            "Access-Control-Request-Method": "PUT",
            "Access-Control-Request-Headers": "content-type",
        }
        for origin, is_allowed in (
            ("http://localhost:8000", True),
            ("https://ui.example.org", True),
            ("https://ui.example.org.example.com", False),
        ):
            page = {"Origin": origin, "Sec-Fetch-Site": "cross-site"}
            for response in (
                registry.send("OPTIONS", "/config", None, page | preflight),
                registry.send("PUT", "/config", {"compatibility": "NONE"}, page),
            ):
                allowed = response.headers["access-control-allow-origin"]
                assert (response.status == 200, allowed == origin) == (is_allowed, is_allowed)
        assert registry.get("/config") == {"compatibilityLevel": "NONE"}


def test_the_older_variable_for_the_level_wins_and_a_wrong_level_is_refused(tmp_path):
    def read(**variables):
        given = environment(tmp_path, {"KAFKASTORE_BOOTSTRAP_SERVERS": "kafka:9092", **variables})
        return load.read(None, given)

    loaded = read(AVRO_COMPATIBILITY_LEVEL="none", SCHEMA_COMPATIBILITY_LEVEL="full", DEBUG="true")
    assert loaded.config.get_str("schema.registry.compatibility.level") == "NONE"
    assert loaded.warnings[1].endswith("schema registry: SCHEMA_REGISTRY_DEBUG")
    with pytest.raises(ConfigError, match="SCHEMA_REGISTRY_SCHEMA_COMPATIBILITY_LEVEL"):
        read(SCHEMA_COMPATIBILITY_LEVEL="backwards")
