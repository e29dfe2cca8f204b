"""The variables of Kafka's container images, and the defaults of Kavka's own image."""

import pytest

from kavka.config import images, jaas, volumes
from kavka.config.load import load, read
from kavka.config.option import ConfigError
from tests.support.image import image_environment, move_image_files

PLAIN_JAAS = "listener.name.sasl_plaintext.plain.sasl.jaas.config"


@pytest.fixture(autouse=True)
def mounts(tmp_path, monkeypatch):
    move_image_files(monkeypatch, tmp_path)
    monkeypatch.setattr(images, "MOUNTED_FILES", (str(tmp_path / "mounted.properties"),))
    monkeypatch.setattr(images, "SECRETS_DIR", str(tmp_path))
    monkeypatch.setattr(images, "CERTS_DIRS", (str(tmp_path),))
    monkeypatch.setattr(images, "JAAS_FILES", (str(tmp_path / "kafka_jaas.conf"),))
    monkeypatch.setattr(images, "EMBEDDED_ZOOKEEPER_FILES", (str(tmp_path / "zoo.properties"),))
    monkeypatch.setattr(volumes, "MOUNT_TABLE", str(tmp_path / "mountinfo"))


@pytest.fixture
def in_image(tmp_path):
    """Load a file and variables as the image's entrypoint does."""

    def start(*lines, **variables):
        file = tmp_path / "server.properties"
        file.write_text("\n".join(lines))
        return read(file, {**image_environment(), **variables})

    return start


def addresses(config):
    return tuple(",".join(map(str, e)) for e in (config.listeners, config.advertised_listeners))


def test_kafka_variables_are_named_but_not_applied_by_default():
    loaded = read(
        None,
        {
            "KAFKA_NUM_PARTITIONS": "9",
            "KAFKA_CFG_LISTENERS": "nonsense",
            "CLUSTER_ID": "abc",
            "KAFKA_BOOTSTRAP_SERVERS": "for-a-client:9092",
            "KAFKA_PORT": "tcp://10.0.0.1:9092",
        },
    )
    assert loaded.config.static == {}
    (warning,) = loaded.warnings
    assert "variables CLUSTER_ID, KAFKA_NUM_PARTITIONS, KAFKA_CFG_LISTENERS." in warning
    assert "--kafka-env" in warning


def test_the_switch_must_be_a_boolean():
    with pytest.raises(ConfigError, match="KAVKA_KAFKA_ENV must be true or false"):
        load(None, {"KAVKA_KAFKA_ENV": "maybe"})


def test_precedence_of_all_sources(tmp_path):
    file = tmp_path / "server.properties"
    file.write_text("broker.rack=file")
    environment = {
        "KAVKA_CFG_BROKER_RACK": "kavka",
        "KAFKA_CFG_BROKER_RACK": "bitnami",
        "KAFKA_BROKER_RACK": "apache",
        "KAVKA_DEFAULT_BROKER_RACK": "default",
    }

    def rack(path=file, *assignments):
        return read(path, environment, assignments, kafka_env=True).config.value("broker.rack")

    assert rack(file, "broker.rack=set") == "set"
    for variable in list(environment)[:3]:
        assert rack() == environment[variable]
        del environment[variable]
    assert (rack(), rack(None)) == ("file", "default")


def test_kubernetes_and_jvm_variables_change_nothing(in_image):
    links = {
        "KAFKA_PORT": "tcp://10.0.0.1:9092",
        "KAFKA_PORT_9092_TCP": "tcp://10.0.0.1:9092",
        "KAFKA_PORT_9092_TCP_ADDR": "10.0.0.1",
        "KAFKA_SERVICE_HOST": "10.0.0.1",
        "KAFKA_SERVICE_PORT_CLIENT": "9092",
        "KAFKA_ADVERTISED_PORT": "tcp://10.0.0.2:9092",
        "KAFKA_UI_SERVICE_PORT": "8080",
    }
    loaded = in_image(KAFKA_HEAP_OPTS="-Xmx1G", KAFKA_OPTS="-Da=b", KAFKA_LISTENERS="", **links)
    assert loaded.config.static == in_image().config.static
    assert loaded.warnings == (
        "Ignoring variables for the JVM or Kafka's image: KAFKA_HEAP_OPTS, KAFKA_OPTS",
    )


def test_a_misspelled_variable_is_named_without_its_value(in_image):
    (warning,) = in_image(KAFKA_SSL_KEY_PASWORD="hunter2").warnings
    assert "KAFKA_SSL_KEY_PASWORD): did you mean ssl.key.password?" in warning
    assert "hunter2" not in warning


def test_kafkas_defaults_apply_with_kafkas_variables(in_image):
    names = ("num.partitions", "log.retention.hours", "max.connections.per.ip")
    assert [in_image().config.value(name) for name in names] == [3, 72, 200]
    config = in_image("num.partitions=5", KAFKA_ZOOKEEPER_CONNECT="zk:2181").config
    assert [config.value(name) for name in names] == [5, 168, 2**31 - 1]
    assert config.value("offsets.topic.replication.factor") == 3
    assert addresses(config) == ("PLAINTEXT://:9092", "PLAINTEXT://:9092")


def test_renamed_variables_and_escapes(in_image):
    config = in_image(
        KAFKA_KRAFT_CLUSTER_ID="abc",
        KAFKA_LOG4J_ROOT_LOGLEVEL="warn",
        KAFKA_SSL_KEYSTORE_KEY=r"first\nsecond",
    ).config
    assert config.value("cluster.id") == "abc"
    assert config.value("log.level") == "WARN"
    assert config.value("ssl.keystore.key") == "first\nsecond"


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"KAFKA_SSL_KEY_CREDENTIALS": "missing"}, "Cannot read .*KAFKA_SSL_KEY_CREDENTIALS"),
        ({"KAFKA_OPTS": "-Djava.security.auth.login.config=missing"}, "Cannot read .*KAFKA_OPTS"),
        ({"KAFKA_NUM_PARTITIONS": "many"}, "Invalid value many .*KAFKA_NUM_PARTITIONS"),
        ({"KAFKA_BROKER_RACK": r"\u12"}, "Invalid escape .*KAFKA_BROKER_RACK"),
        ({"CLUSTER_ID": "a b"}, "Invalid value a b .*CLUSTER_ID"),
        (
            {"KAFKA_LISTENERS": "SASL_PLAINTEXT://:1", "KAFKA_CLIENT_USERS": "a"},
            "one password for each",
        ),
    ],
)
def test_an_error_names_the_variable(in_image, variables, message):
    with pytest.raises(ConfigError, match=message):
        in_image(**variables)


def test_a_jaas_file_ranks_below_settings(in_image, tmp_path):
    module = jaas.LOGIN_MODULES["PLAIN"]
    path = tmp_path / "jaas.conf"
    path.write_text(
        f'KafkaServer {{ {module} required user_a="1"; }};\n'
        f'inner.KafkaServer {{ {module} required user_b="q\\"uote"; }};\n'
        "Client { org.apache.zookeeper.server.auth.DigestLoginModule required; };"
    )
    loaded = in_image(
        "listeners=SASL_PLAINTEXT://:1,INNER://:2,OWN://:3",
        "listener.security.protocol.map="
        "SASL_PLAINTEXT:SASL_PLAINTEXT,INNER:SASL_PLAINTEXT,OWN:SASL_PLAINTEXT",
        f'listener.name.own.plain.sasl.jaas.config={module} required user_c="3";',
        KAFKA_OPTS=f"-Xss1m -Djava.security.auth.login.config={path}",
    )
    assert [
        jaas.parse_one(loaded.config.listener_value(each.name, "sasl.jaas.config", "PLAIN")).users
        for each in loaded.config.listeners
    ] == [{"a": "1"}, {"b": 'q"uote'}, {"c": "3"}]
    assert loaded.warnings == ("Ignoring sections of the JAAS file: Client",)


@pytest.mark.parametrize("text", ["KafkaServer", "A { m required; }", "A { m required };", "{};"])
def test_a_malformed_jaas_file_is_rejected(text):
    with pytest.raises(jaas.JaasError):
        jaas.parse_file(text)


def test_bitnami_users(in_image):
    sasl = {
        "KAFKA_CFG_LISTENERS": "SASL_PLAINTEXT://:9092",
        "KAFKA_CFG_INTER_BROKER_LISTENER_NAME": "SASL_PLAINTEXT",
    }
    assert not in_image(**sasl).config.has_value(PLAIN_JAAS)
    users = {"KAFKA_CLIENT_USERS": "a@x,b", "KAFKA_CLIENT_PASSWORDS": '1,2"\\'}
    loaded = in_image(**sasl, **users, KAFKA_INTER_BROKER_PASSWORD="3")
    entry = jaas.parse_one(loaded.config.value(PLAIN_JAAS))
    assert entry.users == {"a@x": "1", "b": '2"\\', "user": "3"}
    assert (entry.options["username"], entry.options["password"]) == ("user", "3")
    assert "only authenticate with PLAIN" in loaded.warnings[0]
    assert "no listener uses SASL" in in_image(**users).warnings[0]


def test_bitnami_certificates(in_image, tmp_path):
    for name in ("jks", "pem", "key"):
        (tmp_path / f"kafka.keystore.{name}").write_text(name)
    tls = {"KAFKA_CFG_LISTENERS": "SSL://:9093", "KAFKA_CERTIFICATE_PASSWORD": "secret"}
    config = in_image(**tls).config
    assert config.value("ssl.keystore.location") == str(tmp_path / "kafka.keystore.jks")
    assert config.value("ssl.truststore.password") == "secret"
    assert config.value("ssl.client.auth") == "required"
    config = in_image(**tls, KAFKA_TLS_TYPE="PEM", KAFKA_TLS_CLIENT_AUTH="none").config
    assert config.value("ssl.keystore.key") == "key"
    assert config.value("ssl.truststore.location") == str(tmp_path / "kafka.truststore.pem")
    assert config.value("ssl.client.auth") == "none"


def test_the_image_starts_without_any_setting(in_image):
    loaded = in_image()
    assert addresses(loaded.config) == ("PLAINTEXT://:9092", "PLAINTEXT://localhost:9092")
    assert loaded.config.log_dirs == ["/var/lib/kavka"]
    assert loaded.config.value("management.listener") == ":9999"
    assert loaded.warnings == ()


@pytest.mark.parametrize(
    ("line", "listeners", "advertised"),
    [
        ("listeners=SASL_SSL://:9093", "SASL_SSL://:9093", "SASL_SSL://:9093"),
        ("listeners=PLAINTEXT://kafka:9092", "PLAINTEXT://kafka:9092", "PLAINTEXT://kafka:9092"),
        (
            "listeners=PLAINTEXT://0.0.0.0:9092",
            "PLAINTEXT://0.0.0.0:9092",
            "PLAINTEXT://localhost:9092",
        ),
        ("advertised.listeners=PLAINTEXT://a:1", "PLAINTEXT://:9092", "PLAINTEXT://a:1"),
        ("advertised.host.name=a", "PLAINTEXT://:9092", "PLAINTEXT://a:9092"),
        ("port=1", "PLAINTEXT://:1", "PLAINTEXT://:1"),
        ("host.name=127.0.0.1", "PLAINTEXT://127.0.0.1:9092", "PLAINTEXT://127.0.0.1:9092"),
    ],
)
def test_a_file_overrides_the_images_listeners(in_image, line, listeners, advertised):
    loaded = in_image(line)
    assert addresses(loaded.config) == (listeners, advertised)
    assert loaded.warnings == ()


def test_a_file_overrides_the_images_other_defaults(in_image):
    assert in_image("log.dirs=/a").config.log_dirs == ["/a"]
    assert in_image("log.dir=/b").config.log_dirs == ["/b"]
    assert in_image("management.listener=").config.value("management.listener") == ""
    assert "INTERNAL_PLAIN://:9092" in addresses(in_image("profile=managed").config)[0]


def test_derived_listeners_rank_below_a_file(in_image):
    loaded = in_image("listeners=SSL://[::1]:1", KAFKA_ADVERTISED_LISTENERS="SSL://a:2")
    assert addresses(loaded.config) == ("SSL://[::1]:1", "SSL://a:2")


def test_data_left_in_the_default_directory_is_reported(in_image, tmp_path):
    (tmp_path / "meta.properties").touch()
    default = {"KAVKA_DEFAULT_LOG_DIRS": str(tmp_path)}
    assert in_image(**default).warnings == ()
    (warning,) = in_image(f"log.dirs={tmp_path}/new", **default).warnings
    assert warning.endswith(f"set KAVKA_CFG_LOG_DIRS={tmp_path}")


ANONYMOUS = f"/volumes/{'0f' * 32}/_data /var/lib/kavka rw"


def mount(directory, *mounts):
    """Write a mount table from texts with a source, a mount point and options."""
    lines = (f"1 2 3:4 {each},relatime - ext4 /dev/vda rw\n" for each in mounts)
    (directory / "mountinfo").write_text("".join(lines))


@pytest.mark.parametrize(
    ("table", "log_dir"),
    [
        ([ANONYMOUS, "/a /var/lib/kafka/data rw"], "/var/lib/kafka/data"),
        ([ANONYMOUS, "/a /bitnami rw"], "/bitnami/kafka/data"),
        ([ANONYMOUS.replace("/_data", ""), "/ /bitnami rw"], "/bitnami/kafka/data"),  # containerd
        (["/a /bitnami/kafka rw"], "/bitnami/kafka/data"),
        ([ANONYMOUS, "/a /bitnami/kafka/config rw"], "/var/lib/kavka"),
        ([ANONYMOUS, "/a /bitnami ro"], "/var/lib/kavka"),
        ([ANONYMOUS, "/scripts /kafka rw"], "/var/lib/kavka"),
        (["/volumes/named/_data /var/lib/kavka rw", "/a /bitnami rw"], "/var/lib/kavka"),
    ],
)
def test_the_data_goes_to_the_mounted_volume(in_image, tmp_path, monkeypatch, table, log_dir):
    monkeypatch.setattr(volumes, "has_data", lambda _: False)  # whatever this machine has
    mount(tmp_path, *table)
    assert in_image().config.log_dirs == [log_dir]
    assert in_image("log.dir=/b").config.log_dirs == ["/b"]


@pytest.mark.parametrize("file", ["meta.properties", "metadata.db"])
def test_existing_data_wins_over_a_volume(in_image, tmp_path, file):
    mount(tmp_path, "/a /bitnami rw")
    (tmp_path / file).touch()
    loaded = in_image(KAVKA_DEFAULT_LOG_DIRS=str(tmp_path))
    assert loaded.config.log_dirs == [str(tmp_path)]
    (warning,) = loaded.warnings
    assert "not in the volume at /bitnami" in warning


def test_wurstmeisters_variables_mean_one_replica(in_image):
    variables = {"KAFKA_ZOOKEEPER_CONNECT": "zk:2181", "KAFKA_CREATE_TOPICS": "a:1:1"}
    loaded = in_image(**variables)
    assert loaded.config.value("offsets.topic.replication.factor") == 1
    assert loaded.warnings == ()


def test_initial_topics():
    text = "a:3:2, b:1:1:compact --config=segment.ms=5,c,"
    assert images.initial_topics({"KAFKA_CREATE_TOPICS": text}) == [
        ("a", 3, 2, {}),
        ("b", 1, 1, {"cleanup.policy": "compact", "segment.ms": "5"}),
        ("c", -1, -1, {}),
    ]
    variables = {"KAFKA_CREATE_TOPICS": "a:1:1:compact,delete\nb:1:1"}
    first, _ = images.initial_topics({**variables, "KAFKA_CREATE_TOPICS_SEPARATOR": "\n"})
    assert first.configs == {"cleanup.policy": "compact,delete"}
    with pytest.raises(ConfigError, match=r"Invalid topic a:one:1.*KAFKA_CREATE_TOPICS"):
        images.initial_topics({"KAFKA_CREATE_TOPICS": "a:one:1"})


def test_only_the_zookeeper_of_testcontainers_is_dropped(in_image, tmp_path):
    assert not in_image(KAFKA_ZOOKEEPER_CONNECT="localhost:2181").config.embedded
    (tmp_path / "zoo.properties").write_text("clientPort=2181\ndataDir=/a\n")
    assert in_image(KAFKA_ZOOKEEPER_CONNECT="localhost:2181").config.embedded
    assert not in_image(KAFKA_ZOOKEEPER_CONNECT="zk:2181").config.embedded


def test_a_registry_container_serves_only_the_registry(in_image):
    store = {"SCHEMA_REGISTRY_KAFKASTORE_BOOTSTRAP_SERVERS": "kafka:9092"}
    loaded = in_image(**store, SCHEMA_REGISTRY_LISTENERS="http://0.0.0.0:8085")
    assert loaded.config.value("schema.registry.listener") == "0.0.0.0:8085"
    assert [each.host for each in loaded.config.listeners] == ["127.0.0.1"]
    assert "not in Kafka" in loaded.warnings[0]
    assert not in_image(SCHEMA_REGISTRY_URL="http://a").config.value("schema.registry.listener")
    for unsafe in (
        {"LISTENERS": "https://:8081"},
        {"AUTHENTICATION_METHOD": "BASIC"},
        {"REST_SERVLET_INITIALIZOR_CLASSES": "com.example.BearerTokens"},
    ):
        with pytest.raises(ConfigError, match="For TLS or authentication"):
            in_image(**store, **{f"SCHEMA_REGISTRY_{k}": v for k, v in unsafe.items()})


@pytest.mark.parametrize(
    "variables",
    [
        {"KAFKA_OPTS": "-Dsecret=s3"},  # the file is where Bitnami's image expects it
        {"EXTRA_ARGS": "-Dsecret=s3 -Ddir={dir} -Djava.security.auth.login.config=${{dir}}/other"},
        {"KAFKA_OPTS": "-Djava.security.auth.login.config==file://{dir}/other -Dsecret=s3"},
    ],
)
def test_the_jaas_file_is_found_as_by_java(in_image, tmp_path, variables):
    variables = {name: value.format(dir=tmp_path) for name, value in variables.items()}
    name = "other" if "other" in str(variables) else "kafka_jaas.conf"
    entry = f'{jaas.LOGIN_MODULES["PLAIN"]} required user_a="${{secret}}";'
    (tmp_path / name).write_text(f"KafkaServer {{ {entry} }};\nClient {{ }};")
    listeners = "listeners=SASL_PLAINTEXT://:1\ninter.broker.listener.name=SASL_PLAINTEXT"
    config = in_image(listeners, **variables).config
    assert jaas.parse_one(config.value(PLAIN_JAAS)).users == {"a": "s3"}


@pytest.mark.parametrize("encoding", ["latin-1", "utf-16"])
def test_a_secret_that_is_not_utf8_is_not_guessed(tmp_path, encoding):
    path = tmp_path / "password"
    path.write_text("größe", encoding)
    environment, errors = images.with_secrets({"KAFKA_CERTIFICATE_PASSWORD_FILE": str(path)})
    assert "KAFKA_CERTIFICATE_PASSWORD" not in environment
    assert "save the file as UTF-8" in errors["KAFKA_CERTIFICATE_PASSWORD_FILE"]
