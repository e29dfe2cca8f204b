"""Verbs, shell completion and ``kavka users`` with a running broker."""

import socket
from pathlib import Path

import pytest
from click.shell_completion import ShellComplete

from kavka.cli import connection
from kavka.cli.commands.produce import produce
from kavka.cli.image.arguments import parse
from kavka.cli.main import cli
from kavka.cli.syntax import completion
from tests.support.broker_process import BrokerProcess, free_port, running_broker
from tests.support.cli import run

PASSWORD = "Nests-in-9-chimneys"


@pytest.fixture(autouse=True)
def environment(broker: BrokerProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", broker.bootstrap)
    monkeypatch.chdir(tmp_path)
    Path("password").write_text(PASSWORD)


def output(line: str, code: int = 0) -> str:
    done = run(*line.split())
    assert done.returncode == code, done.stderr
    return done.stderr if code else done.stdout


def completed(line: str) -> list[str]:
    *words, start = line.split(" ")
    return [
        each.value for each in ShellComplete(cli, {}, "kavka", "").get_completions(words, start)
    ]


def test_the_name_to_delete_is_not_a_pattern() -> None:
    output("topics create a-b")
    output("topics create a.b")
    output("topics delete a.b")
    assert "does not exist" in output("topics delete a.b", 1)
    assert output("topics list --topic a.*") == "a-b\n"


def test_messages_with_a_key() -> None:
    output("topic create keyed")
    output("produce keyed -k ключ --value v --value w")
    assert output("consume keyed -o start -n 2 --print-keys") == "ключ\tv\nключ\tw\n"
    assert parse(produce, ["--value"])[0].name == "--value-schema"  # the script's abbreviation


def test_brokers_are_listed(broker: BrokerProcess) -> None:
    *_, head, row = output("get brokers").splitlines()
    shown = dict(zip(head.split(), row.split(), strict=True))
    assert (shown["PORT"], shown["STATE"]) == (str(broker.port), "up")


def test_completion(
    broker: BrokerProcess, closed_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(completion, "_TIMEOUT_SECONDS", 60)
    output("topics create orders")
    for group in ("billing", "bill;ing"):
        output(f"groups reset-offsets {group} -t orders --to-earliest --execute")
    assert completed("top") == ["topics"]
    assert completed("topic de") == ["describe", "delete"]
    assert completed("configs a") == ["alter"]
    assert completed("topics describe or") == ["orders"]
    monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", closed_address)
    assert completed(f"consume orders -b 127.0.0.1 : {broker.port} -g b") == ["billing"]


def test_completion_gives_up_on_a_silent_broker() -> None:
    with socket.create_server(("127.0.0.1", free_port())) as silent:
        assert completed(f"consume -b 127.0.0.1:{silent.getsockname()[1]} ") == []


def test_users_through_a_bootstrap_server(broker: BrokerProcess) -> None:
    target = f"-b {broker.bootstrap}"
    output(f"users set bob --password-file password --iterations 5000 {target}")
    output(f"users delete bob --mechanism SCRAM-SHA-256 {target}")
    assert "bob: SCRAM-SHA-512 (5000)\n" in output(f"users list {target}")
    local = run("users", "list")
    assert local.stdout == "" and "ignores KAVKA_BOOTSTRAP_SERVER" in local.stderr
    output(f"users delete bob {target}")
    assert "does not exist" in output(f"users delete bob {target}", 1)


def test_users_of_a_running_standalone_broker(
    broker: BrokerProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    plain, sasl = (f"{each}://127.0.0.1:{free_port()}" for each in ("PLAINTEXT", "SASL_PLAINTEXT"))
    other = f"PLAINTEXT://{broker.bootstrap}"
    settings = {
        "listeners": f"{plain},{sasl}",
        "advertised.listeners": f"{other},{sasl}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
    }
    at = f"--set log.dirs={tmp_path}/data --set listeners="
    secured = f"--set inter.broker.listener.name=SASL_PLAINTEXT {at}{sasl}"
    with running_broker(tmp_path / "data", settings):
        set_user = "users set eve --password-file password"
        assert "another broker listens" in output(f"{set_user} {at}{other}", 1)
        assert "--command-config" in output(f"{set_user} {secured}", 1)
        output(f"{set_user} {at}{plain}")
        assert "eve" not in output(f"users list -b {broker.bootstrap}")
        Path("login").write_text(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config="
            "org.apache.kafka.common.security.scram.ScramLoginModule required "
            f'username="eve" password="{PASSWORD}";'
        )
        monkeypatch.setenv("KAVKA_COMMAND_CONFIG", "login")
        listed = output(f"users list {secured}")
    assert "eve" in listed and listed == output(f"users list {secured}")


def test_users_while_the_environment_names_another_cluster(
    broker: BrokerProcess, closed_address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def warnings(line: str, servers: str) -> str:
        Path("client").write_text(f"bootstrap.servers={servers}")
        done = run(*line.split())
        assert done.returncode == 0, done.stderr
        return done.stderr

    data, listener = tmp_path / "data", f"PLAINTEXT://127.0.0.1:{free_port()}"
    named = f"ignores KAVKA_COMMAND_CONFIG and acts on the local broker in {data}"
    monkeypatch.setattr(connection, "_PROBE_SECONDS", 1.0, raising=False)
    monkeypatch.delenv("KAVKA_BOOTSTRAP_SERVER")
    monkeypatch.setenv("KAVKA_COMMAND_CONFIG", "client")
    with running_broker(data, {"listeners": listener}) as local:
        monkeypatch.setenv("KAVKA_CFG_LOG_DIRS", str(data))
        monkeypatch.setenv("KAVKA_CFG_LISTENERS", listener)
        assert named in warnings("users set eve --password-file password", closed_address)
        monkeypatch.setattr(connection, "_PROBE_SECONDS", 60.0)
        assert not warnings("users list", local.bootstrap)
        assert named in warnings(f"users list --set log.dirs={data}", broker.bootstrap)
        assert named in warnings("users list", broker.bootstrap)
        message = output("users delete eve", 1)
        assert all(each in message for each in ("--bootstrap-server", "--config", "--set"))
        assert "eve" in output(f"users list -b {local.bootstrap}")
        monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", broker.bootstrap)
        assert "ignores KAVKA_BOOTSTRAP_SERVER" in warnings("users list", local.bootstrap)
        assert "ignores KAVKA_BOOTSTRAP_SERVER" in warnings("users list", "")
    assert f"metadata in {data}" in warnings("users delete eve", broker.bootstrap)


def test_variables_that_disagree(
    broker: BrokerProcess, closed_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("client").write_text(f"bootstrap.servers=localhost:{broker.port}")
    monkeypatch.setenv("KAVKA_COMMAND_CONFIG", "client")
    assert not run("topics", "list").stderr
    monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", closed_address)
    done = run("topics", "list")
    assert done.returncode == 1 and "Unset one of them" in done.stderr
    done = run("topics", "list", "--command-config", "client")
    assert done.returncode == 0 and f"and acts on localhost:{broker.port}" in done.stderr
    assert not run("topics", "list", "-b", broker.bootstrap).stderr


def test_a_header_in_the_form_of_kcat() -> None:
    output("topic create linked -p 1")
    refused = run("produce", "linked", "-H", "url=http://x", "--value=v")
    assert refused.returncode == 2 and "named 'url=http'" in refused.stderr
    assert not run("produce", "linked", "-H", "url:http://x?a=b", "--value=v").stderr
    assert output("consume linked -n 1 --from-beginning --print-headers") == "url:http://x?a=b\tv\n"


def test_a_message_with_headers_to_one_partition() -> None:
    output("topic create placed -p 30")
    output("topic produce placed -k k -p 7 -H a:b:c -H d: --value v")
    shown = output("topic consume placed -n 1 --print-headers --print-partitions")
    assert shown == "Partition:7\ta:b:c,d:\tv\n"
    assert "has no partition 30" in output("produce placed -p 30 --value v", 1)


def test_the_verb_alter_changes_settings() -> None:
    output("topics create tuned -p 1")
    output("topics alter tuned --config cleanup.policy=compact,delete -c retention.ms=7200000")
    output("alter topic tuned -c segment.ms=3600000 -p 2")
    assert "nonsense" in output("topics alter tuned -c nonsense=1 -p 3", 1)
    assert "--partitions" in output("topics alter tuned -c segment.ms=1 --replica-assignment 1", 2)
    assert "can't be used" in output("topics --alter --topic tuned --config segment.ms=1", 2)
    assert "does not exist" in output("topics alter tun.d -c segment.ms=1", 1)
    assert output("topics alter absent -c segment.ms=1 --if-exists") == ""
    shown = output("topics describe tuned")
    settings = ("cleanup.policy=compact,delete", "retention.ms=7200000", "segment.ms=3600000")
    assert all(each in shown for each in ("PartitionCount: 2", *settings))


def test_the_example_for_purge_empties_a_topic() -> None:
    output("topics create purged -p 2")
    output("produce purged --value a --value b")
    example = output("topics purge purged", 2).partition("emptying a topic: kavka ")[2]
    example = example.partition("|")[0].replace("TOPIC", "purged").strip()
    output(example)
    assert len(output("records find purged").splitlines()) == 2
    output(f"{example} --execute")
    assert output("records find purged") == ""
