"""The settings files, secrets and volumes that were meant for Kafka's images."""

import gc
import os
import socket
from pathlib import Path

import pytest

from kavka.cli.commands import serve
from kavka.cli.machine.rehearsal import rehearse
from kavka.cli.main import execute
from kavka.config import file_adoption, image_files, images, jaas, load, volumes
from kavka.config.option import ConfigError
from kavka.storage.directories import meta
from tests.support.broker_process import free_port
from tests.support.image import image_environment, move_image_files
from tests.support.unreadable import make_unreadable

AUTHORIZER = "authorizer.class.name=kafka.security.authorizer.AclAuthorizer"
FOREVER = "log.retention.hours=-1"
ZOOKEEPER = {"KAFKA_ZOOKEEPER_CONNECT": "zk:2181"}


class Container:
    """The image's paths under a directory."""

    def __init__(self, root, monkeypatch):
        self.root = root
        self.own = root / "own"
        self.base, self.appended = root / "base.properties", root / "kafka.properties"
        self.listener = f"PLAINTEXT://127.0.0.1:{free_port()}"
        move_image_files(monkeypatch, root)
        monkeypatch.setattr(images, "MOUNTED_FILES", (str(root / "shared.properties"),))
        monkeypatch.setattr(images, "CERTS_DIRS", (str(root),))
        monkeypatch.setattr(volumes, "MOUNT_TABLE", str(root / "mountinfo"))
        monkeypatch.setattr(volumes, "DATA_DIRECTORIES", {"/kafka": str(root / "kafka-logs")})

    def mount(self, point, kind="ext4"):
        with (self.root / "mountinfo").open("a") as file:
            file.write(f"1 2 3:4 /a {point} rw,relatime - {kind} /dev/vda rw\n")

    def add_data(self, directory=None, files=(meta.BOOT, volumes.STORE_FILE)):
        directory = directory or self.own
        directory.mkdir()
        (directory / meta.META_PROPERTIES).write_text("version=0\nbroker.id=1\n")
        for name in files:
            (directory / name).touch()

    def environment(self):
        return {
            **image_environment(),
            "KAVKA_DEFAULT_LOG_DIRS": str(self.own),
            "KAVKA_DEFAULT_LISTENERS": self.listener,
        }

    def start(self, *lines, file=None, **variables):
        """Load the settings as ``kavka serve`` does. Return them, and keep the messages."""
        if lines:
            (file or self.base).write_text("\n".join(lines))
        environment = {**self.environment(), **variables}
        loaded, used = load.read_for_start(None, environment, (), kafka_env=False, check=rehearse)
        self.log = "\n".join((*used.notes, *loaded.warnings))
        self.adopted = used.adopted
        return loaded.config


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


def test_a_failed_volume_with_an_unused_file_does_not_stop_the_start(container, monkeypatch):
    make_unreadable(container.root / "unread.properties", monkeypatch)
    make_unreadable(container.base, monkeypatch)
    config = container.start(AUTHORIZER, file=container.root / "shared.properties")
    assert config.value("authorizer.class.name")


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
    file_adoption.record(config.log_dirs, container.adopted)
    assert "authorizer" in (other / file_adoption.RECORD_FILE).read_text()


@pytest.mark.parametrize("mistake", [f"{AUTHORIZER}s", r"a=\u1"])
def test_a_setting_that_may_have_applied_is_not_left_out(container, monkeypatch, mistake):
    container.add_data()
    container.start(AUTHORIZER)
    file_adoption.record([str(container.own)], container.adopted)
    make_unreadable(container.own / file_adoption.RECORD_FILE, monkeypatch)
    with pytest.raises(ConfigError):
        container.start(mistake)


def test_a_parent_that_hides_a_settings_file_is_named(container, monkeypatch):
    def access(path, mode):
        is_below = private in Path(path).parents
        return not is_below and not (Path(path) == private and mode == os.X_OK)

    private = container.root / "private"
    monkeypatch.setattr(images, "MOUNTED_FILES", (str(private / "config/server.properties"),))
    monkeypatch.setattr(os, "access", access)  # root can enter any directory
    warnings = image_files.unread_settings(container.environment(), None)
    assert f"cannot enter {private}, so a settings file" in "".join(warnings)


def test_variables_override_the_base_file(container):
    config = container.start(FOREVER, AUTHORIZER, "num.partitions=5", KAFKA_NUM_PARTITIONS="6")
    assert (config.retention_ms, config.value("num.partitions")) == (-1, 6)
    assert config.value("authorizer.class.name")
    assert container.log == (
        f"Reading the settings in {container.base}\nThese are NOT applied:\n  num.partitions "
        f"({container.base}, line 3): environment variable KAFKA_NUM_PARTITIONS takes precedence"
    )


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
    config = container.start(
        AUTHORIZER, KAFKA_MOUNTED_CONF_DIR=f"{container.root}/other", **variables
    )
    assert not config.value("authorizer.class.name")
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


IMPOSSIBLE = [
    ["authorizer.class.name=com.example.Ldap"],
    ["num.partitions=many", "remote.log.storage.system.enable=true"],
    ["process.roles=broker", "controller.quorum.voters=1@a:1,2@b:1"],
    ["listeners=SSL://127.0.0.1:0", "ssl.keystore.location=/missing.jks"],
    ["listeners=SASL_PLAINTEXT://127.0.0.1:0", "sasl.jaas.config=nonsense"],
    ["listener.security.protocol.map=PLAINTEXT:KERBEROS", "listeners=PLAINTEXT://127.0.0.1:0"],
    ["management.listener=192.0.2.7:9999"],  # an address of the container's host
    ["schema.registry.listener=192.0.2.7:8081"],
    ["log.encryption.enable=true"],
    ["log.encryption.key.location=/missing.key", "log.encryption.enable=true"],
    ["log.encryption.key.command=missing-vault read key"],
    [
        "sasl.oauthbearer.jwks.endpoint.url=file:///missing.json",
        "sasl.enabled.mechanisms=OAUTHBEARER",
        "listeners=SASL_PLAINTEXT://127.0.0.1:0",
    ],
]


@pytest.mark.parametrize("lines", IMPOSSIBLE, ids=lambda lines: lines[0])
def test_an_impossible_setting_stops_only_a_container_without_data(container, lines):
    with pytest.raises(ConfigError, match=str(container.base)):
        container.start(FOREVER, *lines)
    container.add_data()
    config = container.start()
    assert config.retention_ms == -1
    assert "PLAINTEXT://127.0.0.1:0" not in map(str, config.listeners)
    assert "are NOT applied, so clients that they would bar are admitted" in container.log
    settings = dict(line.split("=", 1) for line in lines)
    left_out = [name for name, value in settings.items() if config.static.get(name) != value]
    assert left_out and all(name in container.log for name in left_out)


def test_a_listener_that_cannot_be_bound_is_left_out(container):
    container.add_data()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        config = container.start(f"listeners=PLAINTEXT://127.0.0.1:{taken.getsockname()[1]}")
    assert [str(each) for each in config.listeners] == [container.listener]


def test_working_keys_apply_and_their_command_is_not_run(container):
    container.add_data()
    key, trace = container.root / "key", container.root / "trace"
    key.write_text("ab" * 32)
    for source in (f"location={key}", f"command=touch {trace}"):
        config = container.start(f"log.encryption.key.{source}", "log.encryption.enable=true")
        assert config.value("log.encryption.enable") and "NOT applied" not in container.log
    assert not trace.exists()


def test_encryption_applies_if_a_dynamic_config_has_supplied_the_key(container):
    container.add_data()
    (container.own / meta.META_PROPERTIES).write_text("version=2\nbroker.id=1\nencryption.keys=ab")
    assert container.start("log.encryption.enable=true").value("log.encryption.enable")


def test_the_port_option_does_not_stop_a_container_with_data(container, monkeypatch):
    started = []
    monkeypatch.setattr(serve, "_serve_machine", lambda config, *_: started.append(config) or 0)
    monkeypatch.setattr(gc, "disable", lambda: None)
    for name, value in container.environment().items():
        monkeypatch.setenv(name, value)
    container.base.write_text(f"{FOREVER}\nlisteners={container.listener}")
    port = free_port()
    line = ["serve", "--port", str(port)]
    assert execute(line) != 0
    container.add_data()
    assert execute(line) == 0
    (config,) = started
    assert ([each.port for each in config.listeners], config.retention_ms) == ([port], -1)


def test_an_error_that_names_no_setting_of_the_file_spares_the_others(container):
    container.add_data()
    sasl = container.listener.replace("PLAINTEXT", "SASL_PLAINTEXT")
    mechanisms = "sasl.enabled.mechanisms=PLAIN,OAUTHBEARER"  # the error names the missing JWKS
    advertised = "advertised.listeners=SASL_PLAINTEXT://kafka:1"
    lines = (FOREVER, mechanisms, AUTHORIZER, advertised, mechanisms)
    config = container.start(*lines, KAFKA_LISTENERS=sasl)
    assert config.retention_ms == -1 and config.value("authorizer.class.name")
    assert config.advertised_listeners[0].host == "kafka"
    assert "\n  sasl.enabled.mechanisms" in container.log


def test_a_stray_secret_is_not_recorded(container):
    container.start(FOREVER, "process.roles=broker,controller", "ssl.key.password=", "hunter2")
    assert container.adopted == ("log.retention.hours", "process.roles", "ssl.key.password")


def test_kafkas_data_does_not_excuse_an_impossible_setting(container):
    container.add_data(files=())
    with pytest.raises(ConfigError, match=r"com\.example\.Ldap"):
        container.start(*IMPOSSIBLE[0])


@pytest.mark.parametrize("mistake", ["authorizer.class.name=Acl", "log.retention.hours=", r"\u1"])
def test_a_setting_that_has_applied_is_never_left_out(container, mistake):
    container.add_data()
    container.start(AUTHORIZER, FOREVER, "num.partitions=many")
    file_adoption.record([str(container.own)], container.adopted)
    assert container.start().value("authorizer.class.name")
    with pytest.raises(ConfigError, match=str(container.base)):
        container.start(AUTHORIZER, FOREVER, mistake)


def test_a_malformed_file_does_not_stop_a_container_with_data(container):
    container.add_data()
    container.start(AUTHORIZER, r"a=\u1")
    assert "clients that they would bar are admitted" in container.log


def test_a_mistake_in_a_variable_is_not_blamed_on_the_file(container):
    container.add_data()
    with pytest.raises(ConfigError, match="KAFKA_NUM_PARTITIONS"):
        container.start(FOREVER, KAFKA_NUM_PARTITIONS="many")


def test_the_file_does_not_change_whose_data_it_is(container):
    sample = ("broker.id=0", "zookeeper.connect=localhost:2181")
    assert not container.start(*sample).embedded
    container.add_data()
    config = container.start()
    assert (config.broker_id, config.embedded) == (1, True)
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

    secret.unlink()
    assert plain_users(container.start(**sasl, **file, KAFKA_CLIENT_USERS="a")) == {}
    assert f"KAFKA_CLIENT_PASSWORDS_FILE is NOT applied: Cannot read {secret}" in container.log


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
