"""Loading settings from files, variables and arguments, with its errors and warnings."""

from pathlib import Path

import pytest

from kavka.config import spelling
from kavka.config.load import from_mapping, load, read, secret_names
from kavka.config.options import ConfigError

# The settings in the server.properties that Kafka 2.3 ships.
SHIPPED = """\
broker.id=0
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
log.dirs=/tmp/kafka-logs
num.partitions=1
num.recovery.threads.per.data.dir=1
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824
log.retention.check.interval.ms=300000
zookeeper.connect=localhost:2181
zookeeper.connection.timeout.ms=6000
group.initial.rebalance.delay.ms=0
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "server.properties"


def error_message(path: Path | None = None, env: dict[str, str] | None = None, *sets: str) -> str:
    with pytest.raises(ConfigError) as caught:
        load(path, env, sets)
    assert "\n" not in caught.value.message
    return caught.value.message


def test_no_sources_give_an_empty_configuration() -> None:
    assert load().static == {}


def test_kafkas_sample_file_loads(file: Path) -> None:
    file.write_text(SHIPPED)
    config = load(file)
    assert config.broker_id == 0
    assert config.log_dirs == ["/tmp/kafka-logs"]
    assert config.get_int("group.initial.rebalance.delay.ms") == 0
    assert warning_text(file).endswith("(see: kavka configs): num.io.threads, num.network.threads")


def test_later_sources_win(file: Path) -> None:
    file.write_text("num.partitions=4\nlog.dir=/file\nbroker.rack=a\n")
    config = load(
        str(file),
        {"KAVKA_CFG_NUM_PARTITIONS": "5", "KAVKA_CFG_LOG_DIR": "/env", "PATH": "/bin"},
        ["num.partitions=6", " log.level = DEBUG", "sasl.jaas.config=a=b"],
    )
    assert config.get_int("num.partitions") == 6
    assert config.log_dirs == ["/env"]
    assert config.get_str("broker.rack") == "a"
    assert config.get_str("log.level") == "DEBUG"
    assert config.get_str("sasl.jaas.config") == "a=b"


def test_an_overridden_value_is_not_validated(file: Path) -> None:
    file.write_text("num.partitions=many\n")
    assert load(file, None, ["num.partitions=2"]).get_int("num.partitions") == 2


def test_per_listener_settings(file: Path) -> None:
    file.write_text("listener.name.public.ssl.keystore.location=/k\n")
    assert load(file).listener_value("PUBLIC", "ssl.keystore.location") == "/k"
    file.write_text("listener.name.public.ssl.keystore.lcation=/k\n")
    assert "did you mean ssl.keystore.location?" in warning_text(file)


def warning_text(path: Path | None = None, env: dict[str, str] | None = None, *sets: str) -> str:
    return "\n".join(read(path, env, sets).warnings)


def test_unknown_names_cause_grouped_warnings(file: Path) -> None:
    file.write_text(
        "num.partitions=2\nconfluent.support.metrics.enable=false\ndelete.topic.enble=true\n"
        "zookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty\nmy.plugin=1\n"
        "fetch.max.bytes=57671680\nssl.client.auht=required\nnum.io.threads=8\n"
    )
    assert load(file).get_int("num.partitions") == 2
    assert warning_text(file) == (
        "WARNING: these unknown settings are NOT applied and may affect security or durability:\n"
        f"  ssl.client.auht ({file}, line 7): did you mean ssl.client.auth?\n"
        "Ignoring unknown settings:\n"
        f"  delete.topic.enble ({file}, line 3): did you mean delete.topic.enable?\n"
        f"  my.plugin ({file}, line 5)\n"
        "Ignoring Kafka settings that Kavka does not use (see: kavka configs): "
        "confluent.support.metrics.enable, fetch.max.bytes, zookeeper.clientCnxnSocket\n"
        "These settings have no effect in Kavka (see: kavka configs): num.io.threads"
    )


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("log.retention.hour", "log.retention.hours"),
        ("log_dirs", "log.dirs"),
        ("logDirs", "log.dirs"),
        ("Num.Partitions", "num.partitions"),
        ("ssl.client.auht", "ssl.client.auth"),
        ("controller.quorum.voter", "controller.quorum.voters"),
        ("max.bytes", None),
        ("replica.bytes", None),
        ("a", None),
        ("leader.replication.throttled.rate", None),
    ],
)
def test_only_typos_get_suggestions(name: str, meant: str | None) -> None:
    assert spelling.suggestion(name) == meant


def test_a_dynamic_only_setting_gets_advice() -> None:
    output = warning_text(None, None, "leader.replication.throttled.rate=1")
    assert "can only be set dynamically" in output


def test_variable_names_map_to_setting_names(file: Path) -> None:
    assert "did you mean log.dirs?" in warning_text(None, {"KAVKA_CFG_LOG_DIRZ": "1"})
    config = load(None, {"KAVKA_CFG_LISTENER_NAME_X__Y_SSL_CLIENT_AUTH": "required"})
    assert config.listener_value("X_Y", "ssl.client.auth") == "required"
    assert load(None, {"KAVKA_CFG_NODE_ID": "7"}).broker_id == 7


@pytest.mark.parametrize(
    ("assignment", "why"),
    [
        ("zookeeper.ssl.crl.enable=true", "revoked ZooKeeper certificates"),
        ("remote.log.storage.system.enable=TRUE", "could not be read"),
        ("ssl.engine.factory.class=a.B", "cannot load Java classes"),
        ("zookeeper.conect=zoo:2181", "did you mean zookeeper.connect?"),
    ],
)
def test_settings_that_are_unsafe_to_ignore_are_rejected(assignment: str, why: str) -> None:
    assert why in error_message(None, None, assignment)


def test_unsupported_features_are_accepted_when_disabled() -> None:
    load(None, None, ["zookeeper.ssl.crl.enable=false", "remote.log.storage.system.enable=false"])


def test_newer_names_are_aliases(file: Path) -> None:
    file.write_text("node.id=4\ndelegation.token.secret.key=k\n")
    config = load(file)
    assert config.broker_id == 4
    assert config.get_str("delegation.token.master.key") == "k"
    assert load(file, None, ["broker.id=5"]).broker_id == 5
    assert "node.id; it must" not in error_message(file, None, "node.id=x")
    assert "Invalid value x for configuration node.id" in error_message(file, None, "node.id=x")
    file.write_text("broker.id=1\nnode.id=4\n")
    assert error_message(file) == (
        f"broker.id ({file}, line 1) and node.id ({file}, line 2) are the same setting: "
        "remove one of them"
    )


def test_an_invalid_value_reports_its_origin_and_the_valid_values(file: Path) -> None:
    file.write_text("\nnum.partitions=0\n")
    assert error_message(file) == (
        "Invalid value 0 for configuration num.partitions: Value must be at least 1; it must be a "
        f"whole number of at least 1 ({file}, line 2)"
    )
    assert error_message(None, {"KAVKA_CFG_COMPRESSION_TYPE": "zip"}) == (
        "Invalid value zip for configuration compression.type: String must be one of: "
        "uncompressed, zstd, lz4, snappy, gzip, producer "
        "(environment variable KAVKA_CFG_COMPRESSION_TYPE)"
    )
    assert "it must be true or false" in error_message(None, None, "delete.topic.enable=yes")
    assert "write it without quotes" in error_message(None, None, 'num.partitions="3"')
    assert "write it without quotes" in error_message(None, None, "compression.type='gzip'")
    assert "a placeholder that was not substituted" in error_message(None, None, "broker.id=${ID}")


def test_a_conflict_reports_its_origin() -> None:
    assert error_message(None, None, "log.retention.ms=0") == (
        "log.retention.ms must be unlimited (-1) or, equal or greater than 1 (--set)"
    )
    assert error_message(None, None, "log.cleaner.threads=200").endswith(
        "at least 1MB per cleaner thread (log.cleaner.threads, --set)"
    )


@pytest.mark.parametrize(
    "line",
    [
        "log.retention.hours=0",
        "log.retention.minutes=0",
        "log.roll.ms=0",
        "log.roll.jitter.ms=-1",
        "log.dirs=",
        "security.inter.broker.protocol=SSL\nzookeeper.connect=z",
        "advertised.host.name=0.0.0.0",
    ],
)
def test_a_conflict_reports_the_name_as_written_and_its_line(file: Path, line: str) -> None:
    file.write_text(f"\n{line}\n")
    output = error_message(file)
    assert line.partition("=")[0] in output
    assert f"({file}, line 2)" in output or f", {file}, line 2)" in output


def test_all_errors_are_reported_together(file: Path) -> None:
    file.write_text("num.partitions=many\nlog.dirs=/a\nport=-1\nzookeeper.ssl.ocsp.enable=true\n")
    with pytest.raises(ConfigError) as caught:
        load(file)
    first, *lines = caught.value.message.splitlines()
    assert first == "3 settings are invalid:"
    assert [line.rpartition("line ")[2] for line in lines] == ["4)", "1)", "3)"]


@pytest.mark.parametrize("text", ["x", "=1", " =1"])
def test_assignments_need_a_name_and_a_value(text: str) -> None:
    assert "must have the form name=value" in error_message(None, None, text)


def test_files_that_cannot_be_read(file: Path) -> None:
    assert "No such file or directory; check --config" in error_message(file)
    file.write_text("a=\\u00zz\n")
    assert error_message(file).startswith(f"{file} is not a valid properties file: line 1: ")


@pytest.mark.parametrize(
    "assignment",
    [
        "authorizer.class.name=com.example.Authorizer",
        "principal.builder.class=a.B",
        "sasl.login.class=a.B",
        "client.quota.callback.class=a.B",
    ],
)
def test_custom_java_classes_are_rejected(assignment: str) -> None:
    assert "unset" in error_message(None, None, assignment)


@pytest.mark.parametrize(
    "name",
    [
        "kafka.security.auth.SimpleAclAuthorizer",
        "kafka.security.authorizer.AclAuthorizer",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ],
)
def test_built_in_authorizers_are_accepted(name: str) -> None:
    config = load(None, {}, [f"authorizer.class.name={name}"])
    assert config.get_str("authorizer.class.name") == name


@pytest.mark.parametrize(
    "assignment",
    ["super.users=alice", "super.users=User:a,b;c", "allow.everyone.if.no.acl.found=yes"],
)
def test_malformed_authorizer_settings_are_rejected(assignment: str) -> None:
    assert assignment.partition("=")[0] in error_message(None, None, assignment)


def test_secrets_among_arguments_are_named() -> None:
    given = [
        "num.partitions=3",
        "listener.name.x.plain.sasl.jaas.config=a b;",
        "ssl.key.password=x",
    ]
    assert secret_names(given) == [
        "listener.name.x.plain.sasl.jaas.config",
        "ssl.key.password",
    ]


@pytest.mark.parametrize(
    "assignment",
    [
        "principal.builder.class="
        "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder",
        "sasl.login.class=org.apache.kafka.common.security.authenticator.DefaultLogin",
        "listener.name.x.plain.sasl.server.callback.handler.class="
        "org.apache.kafka.common.security.plain.internals.PlainServerCallbackHandler",
        "ssl.engine.factory.class=org.apache.kafka.common.security.ssl.DefaultSslEngineFactory",
    ],
)
def test_built_in_classes_are_accepted(assignment: str) -> None:
    load(None, None, [assignment])


def test_unsupported_authentication_gets_advice() -> None:
    for prefix in ("", "listener.name.sasl_ssl."):
        assert "remove GSSAPI" in error_message(
            None, None, "listeners=SASL_SSL://:1", f"{prefix}sasl.enabled.mechanisms=GSSAPI"
        )
    handler = "listener.name.x.plain.sasl.server.callback.handler.class"
    assert f"leave {handler} unset" in error_message(None, None, f"{handler}=com.example.Ldap")


def test_kafkas_sample_file_warns_about_the_replication_factor(file: Path) -> None:
    file.write_text(SHIPPED)
    assert "set default.replication.factor=1" in warning_text(file)
    for settled in ("default.replication.factor=3", "zookeeper.connect="):
        assert "New topics need" not in warning_text(file, {}, settled)


@pytest.mark.parametrize(
    ("settings", "remedy"),
    [
        ("advertised.listeners=PLAINTEXT://kafka.example.org:9092", "listeners=PLAINTEXT://:9092"),
        ("advertised.listeners=PLAINTEXT://:9092", "listeners=PLAINTEXT://:9092"),
        ("advertised.host.name=127.0.0.2 port=9192", "listeners=PLAINTEXT://:9192"),
        ("advertised.host.name=kafka.example.org profile=managed", "host.name=0.0.0.0"),
    ],
)
def test_an_advertised_address_that_is_not_bound_gets_a_remedy(
    file: Path, settings: str, remedy: str
) -> None:
    file.write_text(SHIPPED)
    assert f"as Kafka does, set {remedy}." in warning_text(file, {}, *settings.split())
    for settled in (remedy, "host.name=127.0.0.1"):
        assert "cannot reach" not in warning_text(file, {}, *settings.split(), settled)


@pytest.mark.parametrize(
    "setting",
    [
        "port=9192",
        "profile=managed",
        "advertised.listeners=PLAINTEXT://localhost:9092",
        "advertised.listeners=PLAINTEXT://127.0.0.1:19092",
    ],
)
def test_a_broker_for_local_clients_gets_no_warning(setting: str) -> None:
    assert warning_text(None, {}, setting) == ""


@pytest.mark.parametrize(
    ("settings", "is_warned"),
    [
        ("inter.broker.protocol.version=2.3", True),
        ("inter.broker.protocol.version=0.10.2-IV0", True),
        ("inter.broker.protocol.version=3.4-IV0", True),
        ("inter.broker.protocol.version=3.5", False),
        ("inter.broker.protocol.version=2.3 compatibility=2.3.0", False),
        ("compatibility=1.1.0", False),
    ],
)
def test_an_old_protocol_version_warns_of_new_group_types(settings: str, is_warned: bool) -> None:
    warnings = warning_text(None, {}, *settings.split(), "zookeeper.connect=localhost:2181")
    assert ("set compatibility=2.3.0" in warnings) == is_warned


def test_a_standalone_broker_has_no_way_back_to_warn_of() -> None:
    assert warning_text(None, {}, "inter.broker.protocol.version=2.8") == ""


def test_a_mapping_is_loaded_like_a_file(file: Path) -> None:
    settings = {
        "process.roles": "broker,controller",
        "node.id": "4",
        "listeners": "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        "controller.listener.names": "CONTROLLER",
        "group.coordinator.rebalance.protocols": "classic,consumer",
        "config.providers": "env",
        "broker.rack": "${env:RACK}",
        "delete.topic.enble": "true",
    }
    file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    loaded = from_mapping(settings, {"RACK": "a"})
    assert loaded.config.static == load(file, {"RACK": "a"}).static
    assert (loaded.config.broker_id, loaded.config.value("broker.rack")) == (4, "a")
    assert "delete.topic.enble (settings): did you mean delete.topic.enable?" in loaded.warnings[0]
    with pytest.raises(ConfigError, match="cannot be ignored"):
        from_mapping({"zookeeper.ssl.crl.enable": "true"}, {})


@pytest.mark.parametrize(
    ("weaker", "stronger"),
    [
        ("port=1", "listeners=PLAINTEXT://:2"),
        ("advertised.host.name=localhost", "advertised.listeners=PLAINTEXT://127.0.0.1:2"),
        ("log.dir=a", "log.dirs=b"),
        ("log.retention.hours=1", "log.retention.ms=2"),
    ],
)
def test_a_setting_that_another_overrides_is_named(weaker: str, stronger: str) -> None:
    assert warning_text(None, None, weaker) == warning_text(None, None, stronger) == ""
    assert warning_text(None, None, weaker, stronger).splitlines()[1:] == [
        f"  {weaker.partition('=')[0]} (--set): {stronger.partition('=')[0]} takes precedence"
    ]
