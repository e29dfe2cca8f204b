"""``sasl.required``, and what a managed profile does without it."""

import pytest

from kavka.config.load import load, read
from kavka.config.option import ConfigError
from tests.support.cli import run

SECURED = ["profile=managed", "ssl.keystore.location=/keys"]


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


def test_open_ports_beside_secured_ones_get_a_warning():
    (warning,) = read(None, {}, SECURED).warnings
    advice, *listeners = warning.split("\n  ")
    assert "sasl.required=true" in advice
    assert listeners == ["REPLICATION://127.0.0.1:9091", "INTERNAL_PLAIN://127.0.0.1:9092"]


@pytest.mark.parametrize(
    "settings",
    [
        ["profile=managed"],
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
    secured = {e.stem for e in tmp_path.glob("clients/java-*") if "SASL_SSL" in e.read_text()}
    assert secured == {"java-9093", "java-9011"}
