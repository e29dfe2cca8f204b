"""The image's scripts and its broker's duties, outside a container."""

import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaException, Producer

from kavka.broker.embed import EmbeddedBroker
from kavka.cli.image import layout, scripts
from kavka.cli.main import execute
from kavka.config import load
from kavka.testing import Kavka
from tests.java import run_tool
from tests.support.broker_process import free_port, wait_for

_AUTHORIZER = "kafka.security.authorizer.AclAuthorizer"
_PLAN = '{"partitions": [{"topic": "my orders", "partition": 0, "replicas": [1], "offset": 1}]}'


@pytest.fixture(scope="module")
def address():
    address = f"127.0.0.1:{free_port()}"
    with EmbeddedBroker({"listeners": f"PLAINTEXT://{address}", "cluster.id": "ours"}):
        yield address


@pytest.mark.parametrize(
    ("line", "code", "output"),
    [
        ("kafka-topics --bootstrap {address} --create --topic a --partition 2", 0, "Created topic"),
        ("kafka-topics --bootstrap-server={address} --nonsense", 1, "--nonsense"),
        ("kafka-topics --bootstrap-server nonsense --list", 1, "Invalid address"),
        ("kafka-topics -bootstrap-server {address} -create -topic --li", 0, "Created topic --li."),
        ("kafka-topics --bootstrap {address} --list=true x", 0, "extra argument after --list"),
        ("kafka-topics --bootstrap {address} --list=false", 1, "does not take a value"),
        (
            "kafka-topics --bootstrap {address} --delete --topic x --topic y",
            1,
            "multiple arguments",
        ),
        ("kafka-run-class kafka.tools.ClusterTool cluster-id -b {address}", 0, "Cluster ID: ours"),
        ("kafka-run-class kafka.tools.JmxTool", 1, "Could not find or load main class"),
        ("kafka-broker-api-versions", 1, "Usage:"),
        ("kafka-transactions --bootstrap-server {address} list", 0, "TransactionalId"),
        ("kafka-cluster cluster-id -b {address}", 0, "Cluster ID: ours\n"),
        ("kafka-metadata-quorum --bootstrap-server {address} describe --status", 0, "LeaderId:"),
        ("kafka-broker-api-versions --bootstrap-server {address}", 0, "\tApiVersions(18): 0 to 5 "),
        ("cub kafka-ready -b {address} 1 20", 0, ""),
        ("cub kafka-ready -b {address} 2 3", 1, "Expected 2 brokers but found only 1"),
        ("kafka-configs --zookeeper z --alter --user a --add-config SCRAM-1=x", 1, "SCRAM cred"),
        ("kafka-storage format -t a -c /etc/kafka/kafka.properties -S x", 1, "must have the form"),
        ("kafka-storage format -t a -c file -I 1@a:1:x,2@b:1:y", 1, "cannot join a KRaft quorum"),
        ("kafka-topics --bootstrap {address} --list --force", 0, "Ignoring --force, which has no"),
        ("kafka-cluster list-endpoints -b {address} --include-fenced-brokers", 0, "Ignoring --inc"),
        ("kafka-consumer-groups --bootstrap {address} --new-consumer --list", 0, "Ignoring --new"),
        ("cub kafka-ready -b {address} -s PLAINTEXT 1 20", 0, "Ignoring -s"),
        ("kafka-run-class org.apache.kafka.tools.ConfigCommand --version", 0, "(Kavka)"),
    ],
)
def test_scripts(address, capsys, line, code, output):
    script, *arguments = line.format(address=address).split()
    assert scripts.run(script, arguments) == code
    assert output in "".join(capsys.readouterr())


def test_only_scripts_fail_like_kafkas_tools(address, capsys):
    server = ["--bootstrap-server", address]
    create = [*server, "--create", "--topic", "twice"]
    assert [scripts.run("kafka-topics", create) for _ in range(2)] == [0, 1]
    out, err = capsys.readouterr()
    assert "Error while executing topic command : Topic 'twice' already exists." in out
    assert "org.apache.kafka.common.errors.TopicExistsException: Topic 'twice'" in err
    delete = [*server, "--delete", "--group", "missing"]
    assert scripts.run("kafka-consumer-groups", delete) == 0
    assert "GroupIdNotFoundException" in capsys.readouterr().out
    assert execute(["topics", *create]) == execute(["groups", *delete]) == 1
    out, err = capsys.readouterr()
    assert not out and "Exception" not in err


def test_a_scripts_pattern_skips_the_internal_topics(capsys):
    with Kavka() as k:
        server = ["--bootstrap-server", k.bootstrap_servers]
        assert execute(["topics", *server, "--create", "--topic", "orders"]) == 0
        reset = ["--reset-offsets", "--group", "g", "--topic", "orders", "--to-latest", "--execute"]
        assert execute(["groups", *server, *reset]) == 0
        capsys.readouterr()
        for action in (["--alter", "--partitions", "99"], ["--delete"], ["--delete"]):
            assert scripts.run("kafka-topics", [*server, *action, "--topic", ".*"]) == 0
            assert "Skipping the internal topics __consumer_offsets\n" in capsys.readouterr().err
        assert scripts.run("kafka-topics", [*server, "--list"]) == 0
        assert capsys.readouterr().out == "__consumer_offsets\n"
        delete = [*server, "--delete", "--topic"]
        assert scripts.run("kafka-topics", [*delete, "__consumer_offsets"]) == 1
        assert execute(["topics", *delete, ".*"]) == 1


def test_the_authorizers_zookeeper_selects_the_cluster(monkeypatch, capsys):
    with Kavka({"authorizer.class.name": _AUTHORIZER, "super.users": "User:ANONYMOUS"}) as k:
        monkeypatch.setattr(scripts, "broker_of", lambda at, _: {"zk:1/a": k.bootstrap_servers}[at])
        words = f"""--authorizer {_AUTHORIZER} --authorizer-properties zookeeper.connect=zk:1/a
            --authorizer-properties zookeeper.ssl.keystore.password=hunter2
            --add --allow-principal User:carol --operation Read --topic a"""
        assert scripts.run("kafka-acls", words.split()) == 0
        warnings = capsys.readouterr().err
        assert "zookeeper.ssl.keystore.password" in warnings and "hunter2" not in warnings
        assert execute(["acls", "--bootstrap-server", k.bootstrap_servers, "--list"]) == 0
        assert "User:carol" in capsys.readouterr().out


def test_formatting_ignores_the_options_of_kraft(tmp_path, capsys):
    file = tmp_path / "server.properties"
    file.write_text(f"log.dirs={tmp_path}/data")
    ignored = "--release-version 4.0 --feature a=1 --feature=b=2 --initial-controllers 1@a:1:x -N"
    words = ["format", "-c", str(file), *ignored.split(), "-t", "ours"]
    assert scripts.run("kafka-storage", words) == 0
    out, err = capsys.readouterr()
    assert "cluster ID ours" in out and err.count("has no effect") == 5


def test_the_group_tool_fails_without_a_cluster(monkeypatch, capsys):
    monkeypatch.setattr(scripts, "_WAIT_SECONDS", 0)
    words = ["--bootstrap-server", f"127.0.0.1:{free_port()}", "--list", "--timeout", "200"]
    assert scripts.run("kafka-consumer-groups", words) == 1
    assert "TimeoutException" in capsys.readouterr().out


def test_the_group_tool_fails_without_its_coordinator():
    with Kavka() as k:
        for api in ("ConsumerGroupDescribe", "DescribeGroups", "DeleteGroups"):
            k.faults.on(api).disconnect().always()
        words = ["--bootstrap-server", k.bootstrap_servers, "--group", "g", "--timeout", "300"]
        for action in ("--describe", "--delete"):
            assert scripts.run("kafka-consumer-groups", [action, *words]) == 1


def test_no_value_of_a_repeated_option_is_dropped_silently(address, capsys):
    topic = ["--bootstrap-server", address, "--topic", "repeated"]
    assert execute(["topics", "--create", *topic]) == 0
    added = ["--add-config", "segment.ms=700000", "--add-config", "retention.ms=800000"]
    assert execute(["configs", "--alter", *topic, *added]) == 0
    assert execute(["configs", "--describe", *topic]) == 0
    assert execute(["records", "offsets", "--time", "earliest", "--time", "latest", *topic]) == 0
    out, err = capsys.readouterr()
    assert "segment.ms=700000" in out and "retention.ms=800000" in out
    assert err == "WARN: --time is repeated; only its last value is used\n"


def test_api_versions_succeeds_if_an_advertised_address_is_unreachable(capsys):
    own, advertised = (f"PLAINTEXT://127.0.0.1:{free_port()}" for _ in range(2))
    with EmbeddedBroker({"listeners": own, "advertised.listeners": advertised}):
        assert scripts.run("kafka-broker-api-versions", ["--bootstrap-server", own]) == 0
    assert " -> ERROR: " in capsys.readouterr().out


def test_an_open_transaction_is_terminated(address, capsys):
    server = ["--bootstrap-server", address]
    assert execute(["topics", *server, "--create", "--topic", "payments"]) == 0
    producer = Producer({"bootstrap.servers": address, "transactional.id": "stuck"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("payments", b"1")
    producer.flush()
    words = [*server, "forceTerminateTransaction", "--transactionalId", "stuck"]
    assert scripts.run("kafka-transactions", words) == 0
    with pytest.raises(KafkaException, match="fenced"):
        producer.commit_transaction()


@pytest.mark.parametrize(
    ("line", "text", "place"),
    [
        ("reassign --execute --reassignment-json-file", _PLAN, "entry 1"),
        ("records delete --offset-json-file", _PLAN, "entry 1"),
        (
            "reassign --generate --broker-list 1 --topics-to-move-json-file",
            _PLAN.replace("partitions", "topics"),
            "entry 1",
        ),
        ("groups --reset-offsets --group g --from-file", "a,0,1\nmy orders,0,1", "Line 2"),
    ],
)
def test_an_invalid_topic_in_a_file_is_named(address, tmp_path, capsys, line, text, place):
    (tmp_path / "file").write_text(text)
    assert execute([*line.split(), str(tmp_path / "file"), "--bootstrap-server", address]) == 1
    message = capsys.readouterr().err
    assert place in message and "'my orders'" in message


def test_every_script_is_installed_and_has_a_command(tmp_path, capsys):
    layout.install(tmp_path)
    for script in (*scripts.COMMANDS, *scripts.OWN_COMMANDS):
        assert os.access(tmp_path / f"opt/kafka/bin/{script}.sh", os.X_OK)
        assert scripts.run(script, ["--help"]) == 0
        assert "Usage:" in capsys.readouterr().out


def test_the_scripts_pass_on_variables_with_a_hyphen(tmp_path):
    layout.install(tmp_path)
    entrypoint, storage = tmp_path / "entrypoint.sh", tmp_path / "usr/bin/kafka-storage"
    done = subprocess.run(
        [entrypoint, storage, "format", "-t", "a", "-c", os.devnull],
        env={
            **os.environ,
            "KAVKA_CFG_LOG_DIRS": str(tmp_path / "data"),
            "KAVKA_CFG_LISTENER_NAME_A_SCRAM-SHA-256_CONNECTIONS_MAX_REAUTH_MS": "nonsense",
        },
        capture_output=True,
        text=True,
    )
    assert "nonsense" in done.stderr


@pytest.mark.parametrize(("text", "hours"), [("", 168), ("log.retention.minutes=60", 1)])
def test_a_broker_that_kafkas_script_starts_has_kafkas_retention(
    tmp_path, monkeypatch, text, hours
):
    (file := tmp_path / "server.properties").write_text(text)
    monkeypatch.setattr(os, "environ", {})
    monkeypatch.setattr(os, "posix_spawn", spawn := Mock())
    assert scripts.run("kafka-server-start", ["-daemon", str(file)]) == 0
    _, command, environment = spawn.call_args.args
    assert command[-2:] == ["--config", str(file)]
    assert load.load(file, environment).retention_ms == hours * 3_600_000


def test_formatting_stores_the_id_and_users_once(tmp_path, capsys):
    file = tmp_path / "server.properties"
    file.write_text(f"log.dirs={tmp_path}/data")
    users = [f'-SSCRAM-SHA-{bits}=[name=carol,password="a=b"]' for bits in (256, 512)]
    arguments = ["format", "-c", str(file), *users, "-t"]
    assert scripts.run("kafka-storage", [*arguments, "first"]) == 0
    assert scripts.run("kafka-storage", [*arguments, "second"]) == 1
    assert scripts.run("kafka-storage", [*arguments, "second", "--ignore-formatted"]) == 0
    assert execute(["users", "list", "--config", str(file)]) == 0
    assert "carol: SCRAM-SHA-256 (4096), SCRAM-SHA-512 (4096)" in capsys.readouterr().out
    with EmbeddedBroker(data_dir=str(tmp_path / "data")) as broker:
        assert broker.parts.cluster_id == "first"


def test_a_broker_creates_its_topics_and_then_reports_readiness(address, tmp_path, capsys):
    port, ready = free_port(), tmp_path / "ready"
    variables = {
        "KAVKA_KAFKA_ENV": "true",
        "KAVKA_READY_FILE": str(ready),
        "KAVKA_DEFAULT_MANAGEMENT_LISTENER": address,  # taken, as with network_mode: host
        "KAFKA_LISTENERS": f"PLAINTEXT://127.0.0.1:{port}",
        "KAFKA_LOG_DIRS": str(tmp_path / "data"),
        "KAFKA_CREATE_TOPICS": "made:2:1:compact,invalid:1:1:nonsense,large:1:3",
    }
    server = ["--bootstrap-server", f"127.0.0.1:{port}"]
    with ThreadPoolExecutor() as pool:
        early = pool.submit(scripts.run, "kafka-topics", [*server, "--list"])
        process = subprocess.Popen(
            [sys.executable, "-m", "kavka", "serve"],
            env={**os.environ, **variables},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        try:
            wait_for("the file", lambda: ready.exists() and ready.read_text())
            assert early.result() == 0
            assert scripts.run("kafka-topics", [*server, "--describe", "--topic", "made"]) == 0
        finally:
            process.terminate()
            log = process.communicate()[0]
    described = capsys.readouterr().out
    assert "PartitionCount: 2" in described and "cleanup.policy=compact" in described
    assert "Cannot create invalid of KAFKA_CREATE_TOPICS:" in log
    assert "Cannot create large of KAFKA_CREATE_TOPICS yet:" in log
    assert "Console is unavailable until its port is free" in log
    assert "Transitioning from RECOVERY to RUNNING" in log
    assert (process.returncode, ready.exists()) == (0, False)


@pytest.mark.java
@pytest.mark.long
@pytest.mark.parametrize(
    ("script", "tool", "words"),
    [
        ("kafka-broker-api-versions", "BrokerApiVersionsCommand", []),
        ("kafka-cluster", "ClusterTool", ["cluster-id"]),
    ],
)
def test_the_output_is_that_of_kafkas_tool(address, capsys, script, tool, words):
    arguments = [*words, "--bootstrap-server", address]
    expected = run_tool("4.4", f"org.apache.kafka.tools.{tool}", *arguments, alone=True).stdout
    assert scripts.run(script, arguments) == 0
    # The lines that differ describe what Java's client lacks or has, and not the broker.
    of_client = re.compile(r"\t.*(UNSUPPORTED|\([4-7]\):).*\n")
    expected = of_client.sub("", expected).replace(",\n)", "\n)")  # its last lines are among them
    assert of_client.sub("", capsys.readouterr().out) == expected
