"""A container applies each security setting that it is given, or does not start."""

import re

import pytest

from kavka.config import jaas, load
from kavka.config.option import ConfigError
from tests.support.image import Container
from tests.support.unreadable import make_unreadable

AUTHORIZER = "authorizer.class.name=kafka.security.authorizer.AclAuthorizer"
PLAIN = jaas.LOGIN_MODULES["PLAIN"]
OPEN = {"KAFKA_LISTENERS": "PLAINTEXT://:9092"}
TLS = {"KAFKA_LISTENERS": "SSL://:9092"}
MUTUAL_TLS = {**TLS, "KAFKA_SSL_CLIENT_AUTH": "required"}
SASL = {"KAFKA_LISTENERS": "SASL_PLAINTEXT://:9092"}
SASL_SSL = {"KAFKA_LISTENERS": "SASL_SSL://:9092"}
CLUSTER = {"KAFKA_ZOOKEEPER_CONNECT": "zk:2181"}
ACLS = {"KAFKA_AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
# What Kafka's sample for KRaft says about listeners and retention
SAMPLE = """process.roles=broker,controller
node.id=1
controller.quorum.voters=1@localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,\\
  SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
log.retention.hours=168"""


@pytest.fixture
def container(tmp_path, monkeypatch):
    return Container(tmp_path, monkeypatch)


def refused(*words):
    return pytest.raises(ConfigError, match="(?s)" + ".*".join(map(re.escape, map(str, words))))


@pytest.mark.parametrize(
    ("text", "variables"),
    [
        ("listeners=SASL_PLAINTEXT://:9092", OPEN),
        ("listeners=SASL_SSL://:9093", {}),
        ("listeners=SASL_SSL://:9092", SASL),
        ("listeners=in://:9092\nlistener.security.protocol.map=IN:SSL", OPEN),
        ("listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT", OPEN),
        ("security.inter.broker.protocol=SSL", CLUSTER),
        ("inter.broker.listener.name=SASL_SSL", CLUSTER),
        ("ssl.client.auth=required", TLS),
        ("ssl.client.auth=required", {**TLS, "KAFKA_SSL_CLIENT_AUTH": "requested"}),
        ("listener.name.sasl_ssl.ssl.client.auth=required", {**MUTUAL_TLS, **SASL_SSL}),
        ("ssl.truststore.location=/ca.pem", MUTUAL_TLS),
        ("ssl.enabled.protocols=TLSv1.3", TLS),
        ("ssl.engine.factory.class=com.example.Factory", TLS),
        ("sasl.enabled.mechanisms=SCRAM-SHA-512", SASL),
        (f"listener.name.sasl_plaintext.plain.sasl.jaas.config={PLAIN} required;", SASL),
        (AUTHORIZER, {}),
        ("authoriser.class.name=kafka.security.authorizer.AclAuthorizer", {}),
        ("super.users=User:admin", ACLS),
        (
            "allow.everyone.if.no.acl.found=false",
            {**ACLS, "KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND": "true"},
        ),
        ("source.deny=10.0.0.0/8", {"KAFKA_SOURCE_DENY": "192.0.2.1"}),
        ("listener.name.plaintext.allowed.principals=User:a", {}),
        ("max.connections.per.ip.overrides=10.0.0.1:0,10.0.0.2:5", {}),
        ("zookeeper.ssl.client.enable=true", CLUSTER),
        ("log.encryption.enable=true", {}),
    ],
)
def test_a_protection_in_a_file_that_is_not_read_stops_the_start(container, text, variables):
    with refused(f"{text.partition('=')[0]} ({container.unread}, line 1)", container.shared):
        container.start(text, file=container.unread, **variables)


@pytest.mark.parametrize(
    ("text", "variables"),
    [
        (SAMPLE, {}),
        (SAMPLE, {**SASL_SSL, **ACLS}),
        (SAMPLE, {**TLS, **CLUSTER, "KAFKA_INTER_BROKER_LISTENER_NAME": "SSL"}),
        ("{% for name, value in props.items() -%}\n{{name}}={{value}}\n{% endfor -%}", SASL),
        ("listeners=PLAINTEXT://:1,C://:2\nlistener.security.protocol.map=C:SSL\n"
         "controller.listener.names=C", {}),
        # No listener uses these.
        ("ssl.keystore.location=/a\nssl.client.auth=required\nsasl.enabled.mechanisms=PLAIN", {}),
        ("super.users=User:a\nallow.everyone.if.no.acl.found=false\nzookeeper.set.acl=true", {}),
        ("listener.name.other.ssl.client.auth=required\nssl.truststore.location=/ca.pem", TLS),
        ("ssl.keystore.type=PKCS12\nmax.connections.per.ip=100\nauthorizer.class.name=", TLS),
        # Another source provides these.
        (f"listeners=SASL_PLAINTEXT://:9093\n{AUTHORIZER}", {**SASL_SSL, **ACLS}),
        ("ssl.client.auth=requested", MUTUAL_TLS),
        ("ssl.key.password=changeme", {**TLS, "KAFKA_SSL_KEY_PASSWORD": "real"}),
        ("listeners=SSL://:9092", {"KAVKA_CFG_LISTENERS": "PLAINTEXT://:9092"}),
    ],
)  # fmt: skip
def test_a_file_that_takes_no_protection_away_causes_only_a_warning(container, text, variables):
    container.start(text, file=container.unread, **variables)
    assert f"{container.unread} is NOT read" in container.log


@pytest.mark.parametrize("has_data", [False, True])
@pytest.mark.parametrize("name", ["shared", "bitnami", "appended", "base"])
def test_kafkas_sample_starts_in_every_place(container, name, has_data):
    if has_data:
        container.add_data()
    assert container.start(SAMPLE, file=getattr(container, name)).retention_ms == 168 * 3_600_000


def test_a_second_file_counts_as_not_read(container):
    container.shared.write_text("num.partitions=2")
    with refused(f"authorizer.class.name ({container.base}, line 1)"):
        container.start(AUTHORIZER)
    with refused(f"authorizer.class.name ({container.base}, line 1)"):
        container.start(config=container.shared)


def test_a_tool_is_not_refused_for_the_file_that_the_broker_was_started_with(container):
    container.start(AUTHORIZER, file=container.unread, config=container.unread)
    assert load.read(None, container.environment()).config.log_dirs == [str(container.own)]


@pytest.mark.parametrize("name", ["shared", "base", "unread"])
@pytest.mark.parametrize("mistake", ["directory", "link"])
def test_a_mount_that_is_no_file_stops_the_start(container, name, mistake):
    path = getattr(container, name)
    if mistake == "directory":  # an engine creates one for a source that does not exist
        path.mkdir()
    else:
        path.symlink_to("missing")
    with refused(path, "Correct or remove"):
        container.start()


def test_a_failed_volume_may_hide_a_protection(container, monkeypatch):
    container.unread.write_text(AUTHORIZER)
    make_unreadable(container.unread, monkeypatch)
    with refused(container.unread):
        container.start()


@pytest.mark.parametrize(
    ("text", "variables"),
    [
        ("listeners=SASL_PLAINTEXT://:9092", {"KAFKA_CFG_LISTENERS": "PLAINTEXT://:9092"}),
        ("listeners=SSL://:1", {"KAFKA_CFG_LISTENERS": "SSL://:1,PLAINTEXT://:2"}),
        (AUTHORIZER, {"KAFKA_CFG_AUTHORIZER_CLASS_NAME": ""}),
        ("ssl.client.auth=required\nlisteners=SSL://:1", {"KAFKA_TLS_CLIENT_AUTH": "none"}),
        ("ssl.client.auth=required\nlisteners=SSL://:1", {"KAFKA_TLS_SSL_CLIENT_AUTH": "none"}),
    ],
)
def test_a_variable_opens_a_file_only_where_kafkas_image_lets_it(container, text, variables):
    with refused(f"{container.bitnami}, line 1", *variables):
        container.start(text, file=container.bitnami, **variables)
    container.bitnami.unlink()
    with refused(f"{container.shared}, line 1", *variables):  # as with kafka-server-start
        container.start(text, file=container.shared, config=container.shared, **variables)
    container.start(**variables)


def test_a_variable_does_not_open_confluents_mounted_file(container):
    config = container.start("listeners=SSL://:9092", file=container.appended, **OPEN)
    assert config.listeners[0].protocol == "SSL"
    container.mount(container.appended)
    with refused(f"listeners ({container.appended}, line 1)", *OPEN):
        container.start(**OPEN)


def test_a_variable_can_move_a_protected_listener_beside_an_open_one(container):
    text, moved = "listeners=PLAINTEXT://:1,SSL://:2", "PLAINTEXT://:1,SSL://:3"
    container.start(text, file=container.bitnami, KAFKA_CFG_LISTENERS=moved)


def test_a_variable_can_still_complete_bitnamis_file(container):
    lines = ("listeners=SSL://:1", "ssl.key.password=changeme", "ssl.client.auth=none")
    variables = {"KAFKA_CFG_LISTENERS": "SSL://:2", "KAFKA_CFG_SSL_KEY_PASSWORD": "real"}
    config = container.start(
        *lines, file=container.bitnami, KAFKA_TLS_CLIENT_AUTH="required", **variables
    )
    assert config.value("ssl.key.password") == "real"


ADMINS = "super.users=User:a;User:b"


@pytest.mark.parametrize(
    ("lines", "variables"),
    [
        ([ADMINS], {"KAFKA_CFG_SUPER_USERS": "User:a;User:ANONYMOUS"}),
        (["super.users="], {"KAFKA_SUPER_USERS": "User:ANONYMOUS"}),
        ([], {"KAFKA_CFG_SUPER_USERS": "User:ANONYMOUS"}),
        ([], {"KAFKA_CFG_ALLOW_EVERYONE_IF_NO_ACL_FOUND": "true"}),
    ],
)
def test_a_variable_admits_nobody_whom_bitnamis_file_bars(container, lines, variables):
    with refused(container.bitnami, *variables):
        container.start(AUTHORIZER, *lines, file=container.bitnami, **variables)
    container.bitnami.unlink()
    container.start(AUTHORIZER, *lines, file=container.shared, **variables)  # as in Apache's image


@pytest.mark.parametrize(
    ("lines", "variables"),
    [
        ([AUTHORIZER, ADMINS], {"KAFKA_CFG_SUPER_USERS": "User:b; User:a;"}),
        ([AUTHORIZER, ADMINS], {"KAFKA_CFG_SUPER_USERS": "User:a"}),
        ([AUTHORIZER, ADMINS], {"KAVKA_CFG_SUPER_USERS": "User:c", "KAFKA_SUPER_USERS": "User:c"}),
        ([AUTHORIZER], {"KAFKA_CFG_ALLOW_EVERYONE_IF_NO_ACL_FOUND": "false"}),
        ([ADMINS], {"KAFKA_CFG_SUPER_USERS": "User:c"}),
        (["num.partitions=2"], {**ACLS, "KAFKA_CFG_SUPER_USERS": "User:c"}),
    ],
)
def test_a_variable_that_admits_nobody_else_starts(container, lines, variables):
    container.start(*lines, file=container.bitnami, **variables)


def test_a_variable_replaces_the_super_users_of_a_file_that_is_not_read(container):
    container.start(ADMINS, file=container.unread, **ACLS, KAFKA_SUPER_USERS="User:c")


# The last variable of each case asks for the protection.
UNAPPLIED_VARIABLES = [
    {**TLS, "KAFKA_SSL_CLIENT_AUHT": "required"},
    {**TLS, "KAFKA_TLS_CLIENT_AUTH_FILE": "/missing"},
    {**TLS, "KAFKA_OPTS": "-Djdk.tls.server.cipherSuites=TLS_AES_256_GCM_SHA384"},
    {**MUTUAL_TLS, "KAFKA_TLS_TRUSTSTORE_FILE": "/ca.jks"},
    {**MUTUAL_TLS, "KAFKA_OPTS": "-Djavax.net.ssl.trustStore=/ca.jks"},
    {**MUTUAL_TLS, "KAFKA_OPTS": "-Dcom.sun.net.ssl.checkRevocation=true"},
    {**SASL, "KAFKA_CLIENT_PASSWORDS": "old", "KAFKA_CLIENT_PASSWORDS_FILE": "/missing"},
    {**SASL, "KAFKA_CLIENT_USERS": "a", "KAFKA_CLIENT_PASSWORDS_FILE": "/missing"},
    {**ACLS, "KAFKA_SUPER_USER": "User:admin"},
    {**CLUSTER, "KAFKA_ZOOKEEPER_PROTOCOL": "SSL"},
    {**CLUSTER, "KAFKA_OPTS": "-Dzookeeper.client.secure=true"},
]


@pytest.mark.parametrize("variables", UNAPPLIED_VARIABLES, ids=lambda each: list(each)[-1])
def test_a_variable_that_is_not_applied_stops_only_a_broker_that_would_use_it(container, variables):
    name = list(variables)[-1]
    with refused(name):
        container.start(**variables)
    container.start(**{name: variables[name]})


@pytest.mark.parametrize(
    "variables",
    [
        {"KAFKA_AUTHORISER_CLASS_NAME": "kafka.security.authorizer.AclAuthorizer"},
        {"KAFKA_LISTENER": "SASL_SSL://:9092"},
        {"KAFKA_MOUNTED_CONF_DIR_FILE": "/missing"},
        {"ALLOW_PLAINTEXT_LISTENER": "no"},
        {**SASL, "KAFKA_CFG_LISTENERS": "PLAINTEXT://:9092"},
    ],
    ids=lambda each: list(each)[-1],
)
def test_a_variable_that_would_close_the_broker_stops_the_start(container, variables):
    with refused(*variables):
        container.start(**variables)


@pytest.mark.parametrize(
    "variables",
    [
        {**SASL, "KAFKA_SECURITY_PROTOCOL": "SASL_SSL", "KAFKA_SASL_MECHANISM": "PLAIN"},
        {**SASL, "ALLOW_PLAINTEXT_LISTENER": "no", "KAFKA_HEAP_OPTS_FILE": "/missing"},
        {**TLS, "KAFKA_OPTS": "-Djavax.net.ssl.trustStore=/ca.jks"},
        {**TLS, "KAFKA_TLS_CLIENT_AUTH": "required", "KAFKA_CFG_SSL_CLIENT_AUTH": "none"},
        {**MUTUAL_TLS, "KAFKA_TLS_SSL_CLIENT_AUTH": "none"},
        {**MUTUAL_TLS, **SASL_SSL, "KAFKA_TLS_CONTROLLER_CLIENT_AUTH": "required"},
        {**CLUSTER, "KAFKA_ZOOKEEPER_PROTOCOL": "SSL", "KAFKA_ZOOKEEPER_SSL_CLIENT_ENABLE": "true"},
    ],
)
def test_variables_that_take_no_protection_away_start(container, variables):
    container.start(**variables)


def test_bitnamis_client_authentication_applies(container):
    variables = {
        "KAFKA_CFG_LISTENERS": "SASL_SSL://:1,SSL://:2",
        "KAFKA_TLS_SASL_SSL_CLIENT_AUTH": "required",
        "KAFKA_TLS_SSL_CLIENT_AUTH": "",
        "KAFKA_CFG_TLS_CLIENT_AUTH": "requested",
    }
    config = container.start(**variables)
    assert config.value("listener.name.sasl_ssl.ssl.client.auth") == "required"
    assert config.listener_value("SSL", "ssl.client.auth") == "requested"
    assert not container.log


@pytest.mark.parametrize("variable", ["KAFKA_TLS_CLIENT_AUTH", "KAFKA_CFG_SSL_CLIENT_AUTH"])
@pytest.mark.parametrize("earlier", ["none", ""])
def test_bitnamis_earlier_name_does_not_open_a_listener(container, variable, earlier):
    config = container.start(**TLS, **{variable: "required"}, KAFKA_CFG_TLS_CLIENT_AUTH=earlier)
    assert config.listener_value("SSL", "ssl.client.auth") == "required"


def test_bitnamis_empty_client_authentication_counts_as_unset(container):
    container.start(**TLS, KAFKA_CFG_TLS_CLIENT_AUTH="")


def plain_users(config):
    return jaas.parse_one(
        config.listener_value("SASL_SSL", "sasl.jaas.config", "PLAIN") or f"{PLAIN} required;"
    ).users


def test_bitnamis_other_directory_and_earlier_names_apply(container):
    (certs := container.root / "mine/certs").mkdir(parents=True)
    for name in ("pem", "key"):
        (certs / f"kafka.keystore.{name}").write_text(name)
    variables = {**SASL_SSL, "KAFKA_MOUNTED_CONF_DIR": str(certs.parent)}
    config = container.start(
        **variables, KAFKA_CFG_TLS_TYPE="PEM", KAFKA_BROKER_USER="a", KAFKA_BROKER_PASSWORD="1"
    )
    assert (config.value("ssl.keystore.key"), plain_users(config)) == ("key", {"a": "1"})
    certs.with_name("kafka_jaas.conf").write_text(f'KafkaServer {{{PLAIN} required user_b="2";}};')
    assert plain_users(container.start(**variables)) == {"b": "2"}


@pytest.mark.parametrize("variable", ["KAFKA_HEAP_OPTS", "JDK_JAVA_OPTIONS"])
def test_every_variable_of_the_jvm_can_name_the_jaas_file(container, variable):
    (file := container.root / "users").write_text(f'KafkaServer {{{PLAIN} required user_b="2";}};')
    option = {variable: f"-Djava.security.auth.login.config={file}"}
    assert plain_users(container.start(**SASL_SSL, **option)) == {"b": "2"}


def test_a_jaas_file_that_cannot_apply_stops_a_sasl_listener(container):
    file = container.root / "kafka_jaas.conf"
    file.write_text("KafkaServer { com.example.Ldap required; };")
    container.start()
    with refused("com.example.Ldap"):
        container.start(**SASL)
    file.unlink()
    with refused("com.example.Ldap"):
        container.start(**SASL, KAFKA_SASL_JAAS_CONFIG="com.example.Ldap required;")
    file.mkdir()
    container.start()
    with refused(file):
        container.start(**SASL)


def test_a_script_that_would_add_a_protection_stops_the_start(container):
    line = f"echo '{AUTHORIZER}' >> $KAFKA_HOME/config/server.properties"
    with refused("authorizer.class.name (CUSTOM_INIT_SCRIPT, line 1)"):
        container.start(CUSTOM_INIT_SCRIPT=line)
    script = container.root / "init.sh"
    script.write_text(f"# {line}\necho sasl.jaas.config=mine >client.properties")
    container.start(**SASL)
    script.write_text(f"#!/bin/sh\n{line}")
    with refused(f"authorizer.class.name ({script}, line 2)"):
        container.start()
    container.start(AUTHORIZER)  # the container's command has called it


@pytest.mark.parametrize(
    "command", [rf'echo -e "\n{AUTHORIZER}"', 'echo authorizer.class.name="$CLASS"']
)
def test_a_scripts_protection_is_found_after_an_escape_or_in_quotes(container, command):
    with refused("authorizer.class.name (CUSTOM_INIT_SCRIPT, line 1)"):
        container.start(CUSTOM_INIT_SCRIPT=f"{command} >>server.properties")


def test_a_scripts_search_pattern_is_no_setting(container):
    container.start(CUSTOM_INIT_SCRIPT="sed -i '/authorizer.class.name=.*/d' server.properties")


def test_a_refusal_shows_no_value(container):
    with pytest.raises(ConfigError) as caught:
        container.start("ssl.key.password=hunter2", file=container.unread, **TLS)
    assert "hunter2" not in caught.value.message


def test_a_protection_that_bitnamis_shell_function_sets_stops_the_start(container):
    with refused("authorizer.class.name (CUSTOM_INIT_SCRIPT, line 1)"):
        container.start(CUSTOM_INIT_SCRIPT='kafka_server_conf_set "authorizer.class.name" "$CLASS"')
