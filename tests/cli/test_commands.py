"""``kavka topics``, ``groups``, ``produce`` and ``consume`` on a real broker."""

import json
import os
import signal
import subprocess
import sys
from base64 import b64decode
from pathlib import Path

import pytest
from confluent_kafka import Consumer

from kavka.cli.output import sanitize, sanitize_bytes
from kavka.client.admin import topics
from tests.support import secured
from tests.support.admin import produce_numbers, run_admin
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.cli import kavka, run


def test_a_topic_is_created_altered_described_and_deleted(
    broker: BrokerProcess, topic: str
) -> None:
    named = ("--topic", topic)
    made = kavka(broker, "topics", "--create", *named, "--config", "retention.ms=5")
    assert made.stdout == f"Created topic {topic}.\n"
    again = kavka(broker, "topics", "--create", *named)
    assert again.returncode == 1 and again.stderr == f"kavka: Topic '{topic}' already exists.\n"
    assert kavka(broker, "topics", "--create", *named, "--if-not-exists").returncode == 0
    assert kavka(broker, "topics", "--alter", *named, "--partitions", "5").returncode == 0
    (found,) = json.loads(kavka(broker, "topics", "--describe", *named, "--json").stdout)
    assert len(found["topic"]["partitions"]) == 5 and found["configs"] == {"retention.ms": "5"}
    assert kavka(broker, "topics", "--delete", *named).returncode == 0
    assert topic not in kavka(broker, "topics", "--list").stdout.splitlines()


def test_an_existing_topic_name_is_not_treated_as_a_regex(
    broker: BrokerProcess, topic: str
) -> None:
    both = [f"{topic}.a", f"{topic}_a"]
    run_admin(broker, lambda c: topics.create_topics(c, [topics.NewTopic(name) for name in both]))
    assert kavka(broker, "topics", "--delete", "--topic", both[0]).returncode == 0
    listed = kavka(broker, "topics", "--list").stdout.splitlines()
    assert both[0] not in listed and both[1] in listed


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("topics", "Command must include exactly one action: --list"),
        ("topics --create", "Missing required argument --topic"),
        ("topics --create --topic t --partitions 0", "The partitions must be greater than 0"),
        ("topics --create --topic t --replica-assignment 1:1", "duplicate entries"),
        ("topics --delete --topic t --config a=b", 'Option "--config" can\'t be used'),
        ("topics --lsit", "--lsit"),
        ("groups --describe", "takes one of these options: --group, --all-groups"),
        ("groups --list --state bad", "Invalid state list 'bad'. Valid states are: "),
        ("groups --reset-offsets --group g --to-latest", "One of the reset scopes should be"),
        ("groups --reset-offsets --group g --all-topics", "one of the following scenarios"),
        ("groups --reset-offsets --group g --all-topics --by-duration 1h", "PnDTnHnMnS"),
        ("consume --topic t --offset 5", "The partition is required when offset is specified"),
        ("consume --topic t --partition 0 --offset five", "The provided offset value 'five'"),
        ("consume --topic t --json --property print.key=true", 'be used with option "--json"'),
        ("produce --topic t --reader-property parse.key", "must have the form NAME=VALUE"),
        ("topics --list --bootstrap-server nowhere", "Invalid address nowhere. Use HOST:PORT"),
        ("topics --list --command-config /none", "Cannot read /none"),
    ],
)
def test_a_usage_error_prints_one_line(line: str, expected: str, closed_address: str) -> None:
    """Each of these fails before it connects to a broker."""
    done = run(*f"{line} ".replace(" ", f" --bootstrap-server {closed_address} ", 1).split())
    assert done.returncode in (1, 2) and not done.stdout
    assert expected in done.stderr and done.stderr.count("\n") == 1


@pytest.mark.parametrize(
    "line", ["topics --delete --topic t", "groups --delete --group g", "consume --topic t"]
)
def test_an_unreachable_broker_prints_one_line_with_a_hint(line: str, closed_address: str) -> None:
    done = run(*line.split(), "--bootstrap-server", closed_address)
    assert done.returncode == 1
    last_line = done.stderr.splitlines()[-1]
    assert f"{closed_address}: Connection refused" in last_line
    assert last_line.endswith(f"kavka doctor --bootstrap-server {closed_address}")


def test_consume_prints_the_lines_that_produce_sent(broker: BrokerProcess, topic: str) -> None:
    named = ("--topic", topic)
    kavka(broker, "topics", "--create", *named, "--partitions", "1")
    assert kavka(broker, "produce", *named, stdin="one\r\ntwo\n\nlast").returncode == 0
    lines = ("--reader-property", "parse.key=true", "--reader-property", "parse.headers=true")
    marker = ("--reader-property", "null.marker=NULL")
    with_key = kavka(
        broker,
        "produce",
        *named,
        *lines,
        *marker,
        "--compression-codec",
        stdin=b"a:1,b:\xff\tkey\tvalue\xfe\nNULL\tNULL\tNULL\n",
    )
    assert with_key.returncode == 0
    shown = [f"print.{what}=true" for what in ("key", "headers", "offset")]
    options = [word for each in shown for word in ("--formatter-property", each)]
    read = kavka(broker, "consume", *named, "--from-beginning", "--max-messages", "6", *options)
    assert read.stdout.splitlines() == [
        "Offset:0\tNO_HEADERS\tnull\tone",
        "Offset:1\tNO_HEADERS\tnull\ttwo",
        "Offset:2\tNO_HEADERS\tnull\t",
        "Offset:3\tNO_HEADERS\tnull\tlast",
        "Offset:4\ta:1,b:\udcff\tkey\tvalue\udcfe",
        "Offset:5\tNO_HEADERS\tnull\tnull",
    ]
    assert read.stderr == "Processed a total of 6 messages\n"
    selection = ("--partition", "0", "--offset", "3", "--max-messages", "1")
    assert kavka(broker, "consume", *named, *selection).stdout == "last\n"
    wrong = kavka(broker, "produce", *named, *lines[:2], stdin="k\tv\nno key\nk\tw\n")
    assert wrong.returncode == 1
    assert wrong.stderr == (
        "kavka: No key separator found on line number 2: 'no key'; the 1 messages before it were "
        "sent\n"
    )


def test_ctrl_c_commits_offsets_and_leaves_the_group(broker: BrokerProcess, topic: str) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 2)]))
    produce_numbers(broker, topic, 2)
    produce_numbers(broker, topic, 1, partition=1)
    line = ("consume", "--topic", topic, "--group", topic, "--from-beginning")
    member = subprocess.Popen(
        [sys.executable, "-m", "kavka", *line, "--bootstrap-server", broker.bootstrap],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert member.stdout is not None
    assert sorted(member.stdout.readline() for _ in range(3)) == ["0\n", "0\n", "1\n"]
    member.send_signal(signal.SIGINT)
    rest, stderr = member.communicate(timeout=60)
    assert (rest, stderr, member.returncode) == ("", "Processed a total of 3 messages\n", 0)
    described = kavka(broker, "groups", "--describe", "--group", topic)
    assert described.stderr == f"\nConsumer group '{topic}' has no active members.\n"
    assert [line.split()[5] for line in described.stdout.splitlines()[2:]] == ["0", "0"]
    # A new member resumes from the committed offsets.
    produce_numbers(broker, topic, 1)
    more = kavka(broker, *line, "--max-messages", "1")
    assert more.stdout == "0\n"


def test_consume_shares_a_group_with_librdkafka(broker: BrokerProcess, topic: str) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 2)]))
    line = ("consume", "--topic", topic, "--group", topic, "--from-beginning")
    ours = subprocess.Popen(
        [sys.executable, "-m", "kavka", *line, "--bootstrap-server", broker.bootstrap],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    )
    assert ours.stdout is not None
    produce_numbers(broker, topic, 1)
    assert ours.stdout.readline() == "0\n"
    theirs = Consumer(
        {
            "bootstrap.servers": broker.bootstrap,
            "group.id": topic,
            "partition.assignment.strategy": "range",
            "auto.offset.reset": "earliest",
        }
    )
    theirs.subscribe([topic])
    wait_for("a share", lambda: theirs.poll(0.1) is None and len(theirs.assignment()) == 1)
    produce_numbers(broker, topic, 1)
    produce_numbers(broker, topic, 1, partition=1)
    got = wait_for("a record", lambda: theirs.poll(0.1))
    assert got.value() == b"0" and ours.stdout.readline() == "0\n"
    theirs.close()  # kavka consume takes over its partition
    produce_numbers(broker, topic, 1)
    produce_numbers(broker, topic, 1, partition=1)
    assert [ours.stdout.readline() for _ in range(2)] == ["0\n", "0\n"]
    ours.send_signal(signal.SIGTERM)
    assert ours.wait(60) == 0
    ours.stdout.close()


def test_ctrl_c_stops_the_producer_cleanly(broker: BrokerProcess, topic: str) -> None:
    named = ("--topic", topic, "--bootstrap-server", broker.bootstrap)
    producer = subprocess.Popen(
        [sys.executable, "-m", "kavka", "produce", *named],
        stdin=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert producer.stdin is not None
    producer.stdin.write(b"typed\n")
    producer.stdin.flush()
    wait_for("the topic", lambda: topic in kavka(broker, "topics", "--list").stdout)
    read = kavka(broker, "consume", *named[:2], "--from-beginning", "--max-messages", "1")
    assert read.stdout == "typed\n"
    producer.send_signal(signal.SIGINT)
    assert producer.wait(60) == 0
    assert producer.communicate()[1] == b""


def test_ctrl_c_stops_the_producer_within_a_file(
    broker: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    line, count = "x" * 999, 8_000
    (tmp_path / "lines").write_text(f"{line}\n" * count)
    named = ("--topic", topic, "--bootstrap-server", broker.bootstrap)
    with (tmp_path / "lines").open() as file:
        producer = subprocess.Popen(
            [sys.executable, "-m", "kavka", "produce", "--json", *named],
            stdin=file,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            bufsize=0,
        )
    assert producer.stdout is not None
    first = producer.stdout.readline()  # the full output pipe keeps it from finishing
    producer.send_signal(signal.SIGINT)
    output, errors = producer.communicate(timeout=60)
    sent = (first + output).count(b"\n")
    assert sent < count
    assert (producer.returncode, errors) == (130, b"Interrupted after line %d\n" % sent)
    read = kavka(broker, "consume", *named[:2], "--from-beginning", "--max-messages", str(sent))
    assert read.stdout.splitlines() == [line] * sent


def test_a_line_that_ctrl_c_cuts_off_is_not_produced(broker: BrokerProcess, topic: str) -> None:
    named = ("--topic", topic, "--bootstrap-server", broker.bootstrap)
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    line = [sys.executable, "-m", "kavka", "produce", "--json", *named]
    # Many containers set this. Python then loses the rest of a write that a signal interrupts.
    environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
    producer = subprocess.Popen(line, bufsize=0, env=environment, **pipes)
    count = 5_000
    producer.stdin.write(b"whole\n" * count + b"cut of")
    first = producer.stdout.readline()  # the full output pipe keeps it from reading on
    producer.send_signal(signal.SIGINT)
    output, errors = producer.communicate(timeout=60)  # ends the input, like a writer that dies
    assert (first + output).count(b"\n") == count
    assert (producer.returncode, errors) == (130, b"Interrupted after line %d\n" % count)


def test_a_closed_output_pipe_is_not_an_error(broker: BrokerProcess) -> None:
    line = [sys.executable, "-m", "kavka", "configs", "--describe", "--all", "--broker", "1"]
    command = subprocess.Popen(
        [*line, "--bootstrap-server", broker.bootstrap],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert command.stdout is not None and command.stderr is not None
    command.stdout.close()
    assert (command.stderr.read(), command.wait(60)) == (b"", 0)


def test_command_config_authenticates_with_a_kafka_properties_file(
    broker: BrokerProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "client.properties"
    file.write_text(
        "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \\\n"
        'username="alice" \\\n'
        'password="alice-secret";\n'
        "sasl.mechanism=PLAIN\n"
        "security.protocol=SASL_PLAINTEXT\n"
        f"bootstrap.servers={secured.sasl_address(broker)}\n"
    )
    assert run("topics", "--list", "--command-config", str(file)).returncode == 0
    file.write_text(file.read_text().replace("alice-secret", "wrong"))
    rejected = run("topics", "--list", "--command-config", str(file))
    assert rejected.returncode == 1
    assert rejected.stderr.startswith("kavka: Cannot authenticate 'alice' with PLAIN")
    monkeypatch.setenv("KAVKA_COMMAND_CONFIG", str(file))
    assert run("topics", "--list").stderr == rejected.stderr
    other = tmp_path / "other.properties"
    other.write_text(f"bootstrap.servers={broker.bootstrap}\n")
    assert run("topics", "--list", "--command-config", str(other)).returncode == 0


def test_control_characters_are_escaped() -> None:
    assert sanitize("a\x1b[2J\r\n\u202eb") == r"a\x1b[2J\r\n\u202eb"
    assert sanitize_bytes(b"\xff\x1b]0;x\x07\ttab\n") == "\\xff\\x1b]0;x\\x07\ttab\n"


def test_produce_and_consume_json_agree_on_offsets_and_values(
    broker: BrokerProcess, topic: str
) -> None:
    named = ("--topic", topic)
    kavka(broker, "topics", "--create", *named, "--partitions", "3")
    lines = b"".join(b"h\xff:\x1b\t%d\tvalue %d\n" % (n % 5, n) for n in range(1, 11))
    parse = ("--property", "parse.key=true", "--property", "parse.headers=true")
    sent = kavka(broker, "produce", *named, *parse, "--batch-size", "60", "--json", stdin=lines)
    places = [json.loads(line) for line in sent.stdout.splitlines()]
    assert [each["line"] for each in places] == list(range(1, 11))
    assert len({each["partition"] for each in places}) > 1

    read = kavka(broker, "consume", *named, "--from-beginning", "--max-messages", "10", "--json")
    assert read.stdout.isascii()
    records = [json.loads(line) for line in read.stdout.splitlines()]
    assert {(e["topic"], e["partition"], e["offset"]): b64decode(e["value"]) for e in records} == {
        (topic, e["partition"], e["offset"]): b"value %d" % e["line"] for e in places
    }
    [found] = json.loads(
        kavka(broker, "records find", *named, "--contains", "value 7", "--json").stdout
    )
    assert {"topic": topic, **found} in records


def test_produce_sends_everything_when_its_output_is_closed(
    broker: BrokerProcess, topic: str
) -> None:
    kavka(broker, "topics", "--create", "--topic", topic, "--partitions", "1")
    line = ("produce", "--topic", topic, "--bootstrap-server", broker.bootstrap, "--sync", "--json")
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [sys.executable, "-m", "kavka", *line], stdin=pipe, stdout=pipe
    ) as sender:
        assert sender.stdin is not None and sender.stdout is not None
        sender.stdout.close()
        sender.stdin.write(b"1\n2\n3\n")
    assert sender.returncode == 0
    assert kavka(broker, "records offsets", "--topic", topic).stdout == f"{topic}:0:3\n"


def test_elect_prints_its_result_as_json(broker: BrokerProcess, topic: str) -> None:
    kavka(broker, "topics", "--create", "--topic", topic, "--partitions", "1")
    line = ("--election-type", "preferred", "--topic", topic, "--json", "--partition")
    assert json.loads(kavka(broker, "elect", *line, "0").stdout) == {
        "elected": [],
        "not_needed": [{"topic": topic, "partition": 0}],
        "failed": [],
    }
    rejected = kavka(broker, "elect", *line, "7")
    [failed] = json.loads(rejected.stdout)["failed"]
    assert (rejected.returncode, failed["partition"]) == (1, 7)
    assert failed["code"] == "UNKNOWN_TOPIC_OR_PARTITION"
