"""The settings files, secrets and volumes that were meant for Kafka's images."""

import os
from pathlib import Path

import pytest

from kavka.config import file_adoption, images, jaas, load
from kavka.config.option import ConfigError
from tests.support.image import Container
from tests.support.unreadable import make_unreadable

AUTHORIZER = "authorizer.class.name=kafka.security.authorizer.AclAuthorizer"
FOREVER = "log.retention.hours=-1"
ZOOKEEPER = {"KAFKA_ZOOKEEPER_CONNECT": "zk:2181"}


@pytest.fixture
def container(tmp_path, monkeypatch):
    return Container(tmp_path, monkeypatch)


@pytest.mark.parametrize("name", ["shared", "kafka", "base"])
def test_a_settings_file_on_a_failed_volume_stops_the_start(container, monkeypatch, name):
    file = container.root / f"{name}.properties"
    make_unreadable(file, monkeypatch)
    with pytest.raises(ConfigError, match=f"Cannot read {file}: Input/output error"):
        container.start(AUTHORIZER, file=file)


def test_a_key_store_on_a_failed_volume_stops_the_start(container, monkeypatch):
    # Without it, the broker would not require the clients' certificates.
    make_unreadable(container.root / "kafka.keystore.jks", monkeypatch)
    with pytest.raises(ConfigError, match=r"kafka\.keystore\.jks: Input/output error"):
        container.start()


def test_a_failed_volume_does_not_move_the_broker_to_the_files_directory(container, monkeypatch):
    container.add_data()
    container.mount(container.root / "other")
    make_unreadable(container.own, monkeypatch)
    with pytest.raises(ConfigError, match=f"Cannot read {container.own}/.*: Input/output error"):
        container.start(f"log.dirs={container.root / 'other'}")


def test_a_failed_disk_of_two_does_not_stop_the_start(container, monkeypatch):
    other = container.root / "other"
    container.add_data(other)
    make_unreadable(container.own, monkeypatch)
    directories = f"{other},{container.own}"
    config = container.start(
        AUTHORIZER, "zookeeper.connect=zk:2181", KAVKA_CFG_LOG_DIRS=directories
    )
    assert config.value("authorizer.class.name")
    assert config.embedded
    file_adoption.record(config.log_dirs, ["broker.id"])
    assert "broker.id" in (other / file_adoption.RECORD_FILE).read_text()


def test_variables_override_the_base_file(container):
    config = container.start(FOREVER, AUTHORIZER, "num.partitions=5", KAFKA_NUM_PARTITIONS="6")
    assert (config.retention_ms, config.value("num.partitions")) == (-1, 6)
    assert config.value("authorizer.class.name")
    assert container.log == (
        f"Reading the settings in {container.base}\nThese are NOT applied:\n  num.partitions "
        f"({container.base}, line 3): environment variable KAFKA_NUM_PARTITIONS takes precedence"
    )


@pytest.mark.parametrize("name", ["shared", "bitnami", "appended", "base"])
def test_a_file_for_kafka_keeps_kafkas_retention(container, name):
    def hours(*lines, **variables):
        config = container.start(*lines, file=getattr(container, name), **variables)
        return config.retention_ms / 3_600_000

    assert hours() == 72  # there is no file yet
    assert hours("num.partitions=5") == 168
    assert hours("log.retention.minutes=60") == 1
    assert hours("num.partitions=5", KAVKA_CFG_LOG_RETENTION_HOURS="72") == 72


def test_appended_lines_override_only_kafkas_variables(container):
    def partitions(**variables):
        config = container.start("num.partitions=5", file=container.appended, **variables)
        return config.value("num.partitions")

    assert partitions(KAFKA_NUM_PARTITIONS="6") == 5
    assert partitions(KAVKA_CFG_NUM_PARTITIONS="7") == 7
    container.mount(container.appended)
    assert partitions(KAFKA_NUM_PARTITIONS="6") == 6


def test_only_the_images_own_broker_reads_the_files(container):
    container.base.write_text(FOREVER)
    loaded = load.read(None, {"JMX_PORT": "1"}, kafka_env=True)
    assert (loaded.config.static, loaded.warnings) == ({}, ())
    of_fixture = container.start(KAVKA_READY_FILE="")
    assert of_fixture.retention_ms != -1 and not container.log


def test_whatever_is_not_read_or_run_is_named(container):
    names = ("unread.properties", "init.sh", "log4j.properties", "other/server.properties")
    (container.root / "other").mkdir()
    for name in ("shared.properties", *names):
        (container.root / name).touch()
    variables = {"CUSTOM_INIT_SCRIPT": "true", "JMX_PORT": "1", "LOG4J_LOGGER_KAFKA": "WARN"}
    other = f"{container.root}/other"
    config = container.start("num.partitions=5", KAFKA_MOUNTED_CONF_DIR=other, **variables)
    assert config.get_int("num.partitions") != 5
    assert f"Reading the settings in {container.root}/shared.properties" in container.log
    assert f"WARNING: {container.base} is NOT read" in container.log
    assert [name for name in (*names, *variables) if name not in container.log] == []


@pytest.mark.parametrize("file", ["base", "appended"])
@pytest.mark.parametrize("name", ["log.dirs", "log.dir"])
def test_the_file_does_not_move_the_broker_away_from_its_data(container, file, name):
    other = container.root / "other"
    container.mount(other)
    line, file = f"{name}={other}", getattr(container, file)
    assert container.start(line, file=file).log_dirs == [str(other)]
    container.add_data()
    container.add_data(other, files=())  # what Kafka has left
    assert container.start().log_dirs == [str(container.own)]
    assert f"and not in {other} as {file} says" in container.log


@pytest.mark.parametrize("variable", ["KAFKA_LOG_DIRS", "KAFKA_LOG_DIR"])
def test_appended_lines_do_not_move_the_data_of_a_variable(container, variable):
    data = container.root / "data"
    container.add_data(data)
    container.mount(container.root / "other")
    line = f"log.dirs={container.root}/other"
    config = container.start(line, file=container.appended, **{variable: str(data)})
    assert config.log_dirs == [str(data)]


def test_the_file_does_not_put_data_outside_the_volumes(container):
    container.mount("/")
    container.mount("/scratch", "tmpfs")
    assert container.start("log.dirs=/scratch/kafka-logs").log_dirs == [str(container.own)]
    assert "no volume is mounted" in container.log
    assert container.start("log.dirs=").log_dirs == [str(container.own)]


def test_a_start_without_the_file_does_not_hide_its_data(container):
    other = container.root / "other"
    container.add_data(other)
    container.start(f"log.dirs={other}")
    file_adoption.record([str(other)], container.adopted)
    assert "does NOT serve" not in container.log
    container.add_data()  # as after a downgrade
    assert container.start().log_dirs == [str(other)]
    assert f"does NOT serve the records in {container.own}" in container.log


@pytest.mark.parametrize("has_data", [False, True])
@pytest.mark.parametrize(
    "line",
    [
        "authorizer.class.name=com.example.Ldap",
        "listener.security.protocol.map=PLAINTEXT:KERBEROS",
        "log.retention.hours=forever",
        r"a=\u1",
    ],
)
def test_an_invalid_setting_stops_the_start(container, line, has_data):
    if has_data:
        container.add_data()
    with pytest.raises(ConfigError, match=str(container.base)):
        container.start(FOREVER, line)


def test_only_what_concerns_the_data_is_recorded(container):
    container.start(FOREVER, "node.id=1", "ssl.key.password=", "hunter2")
    assert container.adopted == ("broker.id",)


def test_an_id_that_has_applied_is_never_left_out(container):
    container.add_data()
    container.start("broker.id=1")
    file_adoption.record([str(container.own)], container.adopted)
    assert container.start("broker.id=2").broker_id == 2  # the broker then refuses the data


def test_the_file_does_not_change_whose_data_it_is(container):
    sample = ("broker.id=0", "zookeeper.connect=localhost:2181")
    assert not container.start(*sample).embedded
    container.add_data()
    config = container.start()
    assert (config.broker_id, config.embedded) == (1, True)
    assert f"broker.id ({container.base}, line 1) is NOT applied" in container.log
    config = container.start("zookeeper.connect=other:1", file=container.appended, **ZOOKEEPER)
    assert config.value("zookeeper.connect") == "zk:2181"


def test_wurstmeisters_brokers_can_share_a_file(container):
    assert container.start("broker.id=0", **ZOOKEEPER).broker_id == -1


def test_wurstmeisters_directory_is_used_unless_kavka_has_data(container):
    def log_dirs(host):
        return list(map(Path, container.start(HOSTNAME=host, **ZOOKEEPER).log_dirs))

    of_host, default = container.root / "kafka-logs-one", container.root / "kafka-logs"
    warning = f"does NOT serve the records in {of_host}"
    container.mount("/kafka")
    container.add_data(of_host, files=())
    assert log_dirs("one") == [of_host] and warning not in container.log
    assert log_dirs("two") == [default] and warning in container.log
    container.add_data(default)
    assert log_dirs("one") == [default] and warning in container.log
    container.add_data()
    assert log_dirs("one") == [container.own] and warning in container.log


def plain_users(config):
    entry = config.listener_value("SASL_PLAINTEXT", "sasl.jaas.config", "PLAIN")
    return jaas.parse_one(entry).users if entry else {}


def test_bitnamis_secrets_are_read_from_files(container):
    sasl = {"KAFKA_CFG_LISTENERS": "SASL_PLAINTEXT://:1"}
    secret = container.root / "secret"
    secret.write_text("first\r\n")
    file = {"KAFKA_CLIENT_PASSWORDS_FILE": str(secret)}
    assert plain_users(container.start(**sasl, **file)) == {"user": "first"}
    config = container.start(**sasl, **file, KAFKA_CLIENT_USERS="a", KAFKA_CLIENT_PASSWORDS="old")
    assert plain_users(config) == {"a": "first"}
    assert "FILE" not in container.log


def test_the_trust_store_variable_stays_a_path(container):
    (container.root / "kafka.keystore.jks").touch()
    (container.root / "secret").write_text("s3\n")
    config = container.start(
        KAFKA_TLS_TRUSTSTORE_FILE=os.devnull,
        KAFKA_CERTIFICATE_PASSWORD_FILE=f"{container.root}/secret",
    )
    assert config.value("ssl.truststore.location") == os.devnull
    assert config.value("ssl.truststore.password") == "s3"


def test_bitnamis_client_files_have_the_first_users_login(container):
    (container.root / "kafka.keystore.jks").touch()
    variables = {
        "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP": "CLIENT:SASL_SSL,INNER:PLAINTEXT",
        "KAFKA_CLIENT_USERS": "a,b",
        "KAFKA_CLIENT_PASSWORDS": "1,2",
    }
    values = images.with_bitnami_client({"acks": "1"}, variables)
    assert (values["security.protocol"], values["acks"]) == ("SASL_SSL", "1")
    assert jaas.parse_one(values["sasl.jaas.config"]).options == {"username": "a", "password": "1"}
    assert values["ssl.truststore.location"] == f"{container.root}/kafka.truststore.jks"
    own = {"security.protocol": "PLAINTEXT"}
    assert images.with_bitnami_client(own, variables) == own
    assert not images.with_bitnami_client({}, {**variables, "KAFKA_CLIENT_LISTENER_NAME": "INNER"})
