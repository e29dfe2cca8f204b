"""``sasl.required``, and when a managed profile implies it."""

import pytest

from kavka.config.load import load, read
from kavka.config.option import ConfigError
from tests.support.cli import run

SECURED = ["profile=managed", "ssl.keystore.location=/keys"]
OWN_LISTENERS = "listeners=REPLICATION://h:9092,INTERNAL_SASL_SSL://h:9093"


@pytest.mark.parametrize("more", [[], SECURED, ["zookeeper.connect=zk"], ["sasl.required= TRUE "]])
def test_every_port_of_the_profile_uses_sasl(more):
    config = load(None, {}, ["profile=strict", "sasl.required=true", *more])
    protocols = {each.port: each.protocol for each in config.listeners}
    assert protocols == dict.fromkeys((9091, 9093, 9011), "SASL_SSL")


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("listeners", "REPLICATION://h:9091,PUBLIC_PLAIN://h:9094"),
        ("listeners", "REPLICATION://h:9091,SSL://h:9094"),
        ("listener.security.protocol.map", "CROSS_VPC:PLAINTEXT"),
    ],
)
def test_a_listener_without_sasl_is_refused_in_the_file_and_at_runtime(name, value):
    required = [*SECURED, "sasl.required=true"]
    with pytest.raises(ConfigError, match="allows only SASL"):
        load(None, {}, [*required, f"{name}={value}"])
    config = load(None, {}, required)
    config.set_dynamic_broker({name: value})
    assert "allows only SASL" in config.rejected[0].reason
    assert {each.protocol for each in config.listeners} == {"SASL_SSL"}


@pytest.mark.parametrize("profile", ["managed", "strict"])
@pytest.mark.parametrize("prefix", ["", "listener.name.internal_sasl_ssl."])
@pytest.mark.parametrize("store", ["ssl.keystore.location=/keys", "ssl.keystore.key=PEM text"])
def test_a_key_store_implies_the_setting(profile, prefix, store):
    config = load(None, {}, [f"profile={profile}", f"{prefix}{store}"])
    protocols = {each.port: each.protocol for each in config.listeners}
    assert protocols == dict.fromkeys((9091, 9093, 9011), "SASL_SSL")
    config.set_dynamic_broker({"listeners": "REPLICATION://h:9091,INTERNAL_PLAIN://h:9092"})
    assert "allows only SASL" in config.rejected[0].reason


@pytest.mark.parametrize(
    "setting",
    [
        "advertised.listeners=INTERNAL_PLAIN://h:9092,INTERNAL_SASL_SSL://h:9093",
        "listener.security.protocol.map=CROSS_VPC:SSL",
    ],
)
def test_a_conflict_with_the_implied_setting_names_the_key_store(setting):
    with pytest.raises(ConfigError, match=r"key store implies.*sasl.required=false"):
        load(None, {}, [*SECURED, setting])
    load(None, {}, [*SECURED, setting, "sasl.required=false"])


@pytest.mark.parametrize("more", [[], ["brokers.per.machine=2"]])
def test_a_cluster_must_state_the_setting(more):
    with pytest.raises(ConfigError, match=r"must set sasl.required. With true.*With false"):
        load(None, {}, [*SECURED, "zookeeper.connect=zk", *more])


@pytest.mark.parametrize("cluster", [[], ["zookeeper.connect=zk"]])
@pytest.mark.parametrize(
    "settings",
    [
        ["profile=managed"],
        ["ssl.keystore.location=/keys"],
        [*SECURED, "sasl.required=false"],
        [*SECURED, OWN_LISTENERS],
    ],
)
def test_other_layouts_keep_their_open_port(settings, cluster):
    config = load(None, {}, [*settings, *cluster])
    assert {each.port: each.protocol for each in config.listeners}[9092] == "PLAINTEXT"


def test_own_open_listeners_beside_secured_ones_get_a_warning():
    (warning,) = read(None, {}, [*SECURED, OWN_LISTENERS]).warnings
    advice, *listeners = warning.split("\n  ")
    assert "sasl.required=true" in advice
    assert listeners == ["REPLICATION://h:9092"]


@pytest.mark.parametrize(
    "settings",
    [
        ["profile=managed"],
        SECURED,
        [*SECURED, "sasl.required=false"],
        [*SECURED, "listeners=SASL_SSL://h:1"],
        ["listeners=SASL_SSL://h:1,PLAINTEXT://h:2"],
    ],
)
def test_a_deliberate_layout_gets_no_warning(settings):
    assert read(None, {}, settings).warnings == ()


def test_generated_client_files_count_the_new_key_store(tmp_path):
    file = tmp_path / "server.properties"
    file.write_text("profile=managed\n")
    assert run("certs", "generate", "--dir", str(tmp_path), "--config", str(file)).returncode == 0
    is_secured = {e.stem: "SASL_SSL" in e.read_text() for e in tmp_path.glob("clients/java-*")}
    assert is_secured == {"java-9091": True, "java-9093": True, "java-9011": True}


def test_no_certificates_are_generated_for_a_cluster_until_it_states_the_setting(tmp_path):
    file = tmp_path / "server.properties"
    generate = ("certs", "generate", "--dir", str(tmp_path / "certs"), "--config", str(file))
    file.write_text("profile=managed\nzookeeper.connect=zk\n")
    refused = run(*generate)
    assert refused.returncode == 1
    assert "must set sasl.required" in refused.stderr
    assert not (tmp_path / "certs").exists()
    file.write_text(file.read_text() + "sasl.required=false\n")
    assert run(*generate).returncode == 0
