"""The commands that use the REST API, against a console with TLS and authentication."""

import json
import socket
import ssl
import subprocess
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kavka.client import producer
from kavka.client.admin import topics
from kavka.client.connection import ClusterClient
from kavka.client.producer import ProducerRecord
from kavka.protocol.topics import TopicPartition
from tests.support import secured
from tests.support.admin import produce_numbers, run_admin
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka, run
from tests.support.tls_broker import TlsBroker, tls_broker, values

START = 1_600_000_000_000


@pytest.fixture(scope="module", autouse=True)
def console_broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsBroker]:
    """A broker whose console the environment variables point to, with the admin's token.

    Alice's token is in ``alice.token`` in the certificate directory.
    """
    base = tmp_path_factory.mktemp("console-commands")
    assert run("certs", "generate", "--dir", str(base / "certs")).returncode == 0
    settings = secured.settings(["alice"])
    port = free_port()
    settings["listeners"] += f",SSL://127.0.0.1:{port}"
    settings["super.users"] += ";User:ANONYMOUS"
    settings |= {"management.listener": f"127.0.0.1:{free_port()}", "log.retention.ms": "-1"}
    with (
        tls_broker(base, settings, base / "certs") as broker,
        pytest.MonkeyPatch.context() as patch,
    ):
        broker.port = port
        (broker.certs / "alice.token").write_text(token(broker, "alice") + "\n")
        patch.setenv("KAVKA_TOKEN", token(broker, secured.ADMIN))
        patch.setenv("KAVKA_CONSOLE", broker.process.console)
        patch.setenv("KAVKA_CA_FILE", str(broker.certs / "ca.crt"))
        yield broker


def token(broker: TlsBroker, user: str, label: str = "") -> str:
    browser = Browser(broker.process.console, broker.context())
    browser.send("POST", "/api/v1/session", {"name": user, "password": secured.secret(user)})
    return browser.send("POST", "/api/v1/tokens", {"label": label}).json["token"]


def run_command(command: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    return run(*command.split(), *map(str, arguments))


def output_of(command: str, *arguments: object) -> str:
    """Run a command that must succeed, and return its output."""
    done = run_command(command, *arguments)
    assert done.returncode == 0, done
    return done.stdout


def json_of(command: str, *arguments: object) -> Any:
    return json.loads(output_of(command, *arguments, "--json"))


def rows(table: str) -> list[list[str]]:
    return [line.split() for line in table.splitlines()]


def error_of(status: int, command: str, *arguments: object) -> str:
    done = run_command(command, *arguments)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (status, "", 1), done
    return done.stderr


def test_connection_and_authentication_errors_include_a_hint(
    console_broker: TlsBroker, closed_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "Start the broker" in error_of(1, "tasks list --console", f"http://{closed_address}")
    plain = console_broker.process.console.replace("https", "http")
    assert "use https://" in error_of(1, "tasks list --console", plain)
    as_alice = ("--token-file", console_broker.certs / "alice.token")
    assert "viewer role. Ask an admin" in error_of(1, "capacity show", *as_alice)
    assert "Specify a PEM file" in error_of(
        2, "tasks list --ca-file", console_broker.certs / "alice.token"
    )
    for wrong in ("", "kavka_wrong"):
        monkeypatch.setenv("KAVKA_TOKEN", wrong)
        assert "pass it in KAVKA_TOKEN" in error_of(1, "tasks list")
    monkeypatch.delenv("KAVKA_CA_FILE")
    assert "Specify its CA with --ca-file" in error_of(1, "tasks list")


@pytest.mark.parametrize(
    ("line", "status", "expected"),
    [
        ("capacity policy timebase", 1, "one of: produce_reject, time_base"),
        ("listeners probe a/b?c", 1, "a/b?c does not exist. For a list, run: kavka listeners"),
        ("listeners sources SSL --deny 10.0.0.0/8", 2, "Missing option '--allow'"),
        ("listeners users SSL", 2, "Specify users or --everybody"),
        ("listeners public --address one=h", 2, "Invalid number 'one' in --address"),
        ("listeners clients SSL --client jav", 2, "jav. Choose from: java, librdkafka"),
        ("tasks cancel none", 1, "kavka tasks list"),
        ("audit list --result deny", 2, "result: Invalid enum value 'deny' (see kavka audit list"),
        ("audit verify --console --noted 0a", 2, "can't be used with"),
        ("doctor --source 10.0.0.1", 2, "--source and --port must be used together"),
        ("doctor --console --broker 7", 1, "Broker 7 is not responding"),
    ],
)
def test_invalid_arguments_print_one_line(line: str, status: int, expected: str) -> None:
    assert expected in error_of(status, line)


def test_source_rules_and_allowed_users_are_changed(console_broker: TlsBroker) -> None:
    output_of("listeners sets office=192.0.2.0/24")
    output_of("listeners sources SSL --allow 127.0.0.0/8,@office --deny 192.0.2.7")
    listed = [
        "SSL",
        "SSL",
        "1",
        console_broker.bootstrap,
        console_broker.bootstrap,
        "127.0.0.0/8,@office",
        "192.0.2.7",
    ]
    assert listed in rows(output_of("listeners list"))
    assert json_of("listeners test 192.0.2.8 --port", console_broker.port)[0]["allowed"]
    for command, denial in (("listeners test", " no "), ("doctor --source", "FAIL Is the source")):
        done = run_command(command, "192.0.2.7", "--port", console_broker.port)
        assert done.returncode == 1 and denial in done.stdout and "source.deny" in done.stdout
    output_of("listeners sources SSL", "--allow", "", "--deny", "")
    output_of("listeners test 192.0.2.7")

    setting = "sasl_plaintext.allowed.principals=User:admin;User:alice"
    output_of("listeners users SASL_PLAINTEXT admin alice")
    assert setting in kavka(console_broker.process, "configs --describe --broker 1").stdout
    output_of("listeners users SASL_PLAINTEXT --everybody")
    assert setting not in kavka(console_broker.process, "configs --describe --broker 1").stdout


def test_public_listeners_are_opened_probed_and_closed(closed_address: str) -> None:
    port = free_port()
    opened = output_of("listeners public --address", f"1={closed_address}", "--port", f"1={port}")
    assert opened == "Done: Enable public access\n"
    probed = run_command("listeners probe PUBLIC_PLAIN")
    assert probed.returncode == 1 and probed.stdout.startswith(f"FAIL broker 1 {closed_address}: ")
    task = json_of("listeners advertise PUBLIC_PLAIN --address", f"1=127.0.0.1:{port}")
    assert task["state"] == "success"
    assert json_of("listeners probe PUBLIC_PLAIN")[0]["good"]
    java = output_of("listeners clients PUBLIC_PLAIN --client java")
    assert java.startswith(f"bootstrap.servers=127.0.0.1:{port}\n")
    output_of("listeners public --off")
    assert "PUBLIC_PLAIN" not in output_of("listeners list")
    all_clients = output_of(
        "listeners clients SASL_PLAINTEXT --user alice --mechanism SCRAM-SHA-256"
    )
    assert (
        "==> kafkajs-" in all_clients and "alice" in all_clients and "SCRAM-SHA-256" in all_clients
    )


def test_export_downloads_a_file_and_manages_its_task(
    console_broker: TlsBroker, topic: str, tmp_path: Path
) -> None:
    async def write(cluster: ClusterClient) -> None:
        await topics.create_topics(cluster, [topics.NewTopic(topic, 2)])
        messages = [
            ProducerRecord(b"%d" % n * 400_000, timestamp=START + n * 1000) for n in range(2)
        ]
        places = [TopicPartition(topic, index) for index in range(2)]
        await producer.Producer(cluster).write(dict.fromkeys(places, messages))

    run_admin(console_broker.process, write)
    file = tmp_path / "file"
    export = f"export --topic {topic} --output"
    before = json_of("tasks list")
    assert "Cannot write" in error_of(1, export, tmp_path / "missing" / "file")
    assert "format: Invalid enum value" in error_of(2, export, file, "--format", "xml")
    assert "kavka topics --describe" in error_of(1, "export --topic none --output", file)
    assert output_of(export, file) == f"Wrote 4 records, 1.5 MiB to {file}\n"
    assert [json.loads(line)["value"][0] for line in file.read_text().splitlines()] == [*"0101"]
    assert (list(tmp_path.iterdir()), file.stat().st_mode & 0o077) == ([file], 0)
    assert "add --overwrite" in error_of(1, export, file)
    (tmp_path / "link").symlink_to(file)
    assert "not a regular file" in error_of(2, export, tmp_path / "link", "--overwrite")
    assert json_of("tasks list") == before

    chosen = ("--format", "csv", "--partition", 1, "--since", "2020-09-13T12:26:41", "--keep")
    task = json_of(export, file, "--overwrite", *chosen)["task"]
    assert [line[:4] for line in file.read_text().splitlines()] == ["part", "1,1,"]
    output_of("export --task", task, "--output", tmp_path / "again")
    assert (tmp_path / "again").read_bytes() == file.read_bytes()
    assert rows(output_of("tasks list"))[1][2:] == ["admin", "success", "export", "of", topic]
    assert "has already finished" in error_of(1, "tasks cancel", task)
    output_of("tasks delete", task)
    assert json_of("tasks list") == before


def test_capacity_shows_the_policy_and_its_deletions(console_broker: TlsBroker, topic: str) -> None:
    produce_numbers(console_broker.process, topic, 1000)
    assert output_of("capacity policy time_base") == "Done: capacity.policy=time_base\n"
    assert json_of("capacity threshold 99")["state"] == "success"
    budget = "configs --alter --broker 1"
    kavka(console_broker.process, budget, "--add-config", "capacity.budget.bytes=1024")
    try:
        wait_for("a deletion", lambda: json_of("capacity show")["deletions"])
        shown = rows(output_of("capacity show"))
    finally:
        kavka(console_broker.process, budget, "--delete-config", "capacity.budget.bytes")
    assert shown[1][:4] == ["1", "time_base", "99", "%"] and shown[1][6:8] == ["1.0", "KiB"]
    assert "capacity.budget.bytes" in [row[-1] for row in shown if row]
    assert shown[-1][1] == "1" and shown[-1][4].startswith("0-")


def test_audit_lists_entries_and_detects_a_changed_line(console_broker: TlsBroker) -> None:
    token(console_broker, "alice", "eve\x1b[2J")
    [_, line] = rows(output_of("audit list --result done --user ali --contains eve"))
    assert line[1:7] == ["1", "alice", "127.0.0.1", "CreateToken", "done", "Token:eve\\x1b[2J"]
    assert json_of("audit list --until 2020-01-01T00:00:00")["entries"] == []
    assert "--until 20" in run_command("audit list --limit 1").stderr
    assert "broker 1 audit-console.log: intact" in output_of("audit verify --console")
    log = console_broker.process.data_dir / "audit-console.log"
    log.write_bytes(log.read_bytes().replace(b"eve", b"bob"))
    for where in ("--console", console_broker.process.data_dir):
        done = run_command("audit verify", where)
        assert done.returncode == 1 and "audit-console.log: 1 problems" in done.stdout


def test_doctor_diagnoses_a_group_through_the_console(
    console_broker: TlsBroker, topic: str
) -> None:
    produce_numbers(console_broker.process, topic, 5)
    kavka(console_broker.process, "consume --group a/b --from-beginning -n 1", topic, stdin="")
    done = run_command("doctor --console --group a/b")
    assert done.returncode == 1 and "FAIL" in done.stdout
    assert done.stdout == kavka(console_broker.process, "doctor --group a/b").stdout


def test_certificates_are_replaced_with_ones_from_another_ca(
    console_broker: TlsBroker, tmp_path: Path
) -> None:
    output_of("certs generate --dir", tmp_path)
    password = tmp_path / "password"
    password.write_text("wrong\n")
    replace = ("--key-store", tmp_path / "server.keystore.jks", "--password-file", password)
    assert "password" in error_of(1, "certs replace", *replace)
    password.write_text(values(tmp_path / "server.tls.properties")["ssl.keystore.password"] + "\n")
    assert "Nothing was changed" in output_of("certs replace --dry-run", *replace)
    assert rows(output_of("certs list"))[1][:3] == ["1", "SSL", "no"]

    # The command sees its task finish, although it does not trust the console's new certificate.
    assert output_of("certs replace", *replace).endswith("Done: Replace certificates\n")
    authorities = [(each / "ca.crt").read_bytes() for each in (console_broker.certs, tmp_path)]
    (console_broker.certs / "ca.crt").write_bytes(b"".join(authorities))
    assert json_of("certs list")["cert_replaced"]
    trusting = ssl.create_default_context(cafile=tmp_path / "ca.crt")
    with socket.create_connection(("127.0.0.1", console_broker.port)) as connection:
        trusting.wrap_socket(connection, server_hostname="127.0.0.1").close()
    for which, authority in zip(("--built-in", ""), authorities, strict=True):
        output_of(f"certs download {which} --overwrite --output", tmp_path / "zip")
        with zipfile.ZipFile(tmp_path / "zip") as archive:
            assert archive.read("ca.crt") == authority


def test_the_console_is_named_if_a_variable_names_another_cluster(
    console_broker: TlsBroker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def warnings(servers: str, *options: str) -> str:
        monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", servers)
        done = run_command("export --topic named --overwrite --output", tmp_path / "out", *options)
        assert done.returncode == 0, done
        return done.stderr

    own, url = console_broker.process.bootstrap, console_broker.process.console
    assert kavka(console_broker.process, "topics --create --topic named").returncode == 0
    assert "Warning" not in warnings(own)
    with running_broker(tmp_path / "other") as other:
        assert warnings(other.bootstrap).count(f"acts on the cluster of the console at {url}") == 1
        assert "Warning" not in warnings(other.bootstrap, "--console", url)
