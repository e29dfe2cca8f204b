"""``kavka import`` writes nothing if it would lose records, or doubts their timestamps."""

import json
import time
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

from tests.support.broker_process import BrokerProcess, running_broker
from tests.support.cli import kavka
from tests.support.record_samples import read

DAY_MS = 86_400_000
_NUMBERS = count()


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """A broker with the default retention."""
    with running_broker(tmp_path_factory.mktemp("broker") / "data") as process:
        yield process


def days_ago(days: int) -> int:
    return int(time.time() * 1000) - days * DAY_MS


def saved(directory: Path, timestamps: list[int]) -> str:
    file = directory / "records.jsonl"
    records = [{"timestamp": at, "key": "k", "value": "v" * 100} for at in timestamps]
    file.write_text("\n".join(map(json.dumps, records)))
    return str(file)


def new_topic(broker: BrokerProcess, config: str | None = None) -> str:
    name = f"imported-{next(_NUMBERS)}"
    options = ["--config", config] if config else []
    kavka(broker, f"topics create {name} -p 1", *options).check_returncode()
    return name


@pytest.mark.parametrize(
    ("timestamps", "config", "remedy"),
    [
        ([days_ago(1), days_ago(7)], None, "Raise retention.ms"),
        ([days_ago(1)] * 2, "retention.bytes=150", "Raise retention.bytes"),
        ([days_ago(1)] * 2, "message.timestamp.type=LogAppendTime", "--new-timestamps"),
        ([days_ago(1) // 1000] * 2, "retention.ms=-1", "looks like seconds. Convert"),
        (
            [days_ago(1), days_ago(1) * 1000],
            f"message.timestamp.after.max.ms={2**63 - 1}",
            "looks like microseconds. Convert",
        ),
    ],
    ids=["expired", "too large", "replaced", "seconds", "microseconds"],
)
def test_a_loss_or_a_doubt_needs_force(
    broker: BrokerProcess, tmp_path: Path, timestamps: list[int], config: str | None, remedy: str
) -> None:
    topic = new_topic(broker, config)
    line = f"import {topic} --input {saved(tmp_path, timestamps)}"
    for options in ([], ["--dry-run"]):
        refused = kavka(broker, line, *options)
        assert refused.returncode == 1 and remedy in refused.stderr and "--force" in refused.stderr
    assert kavka(broker, f"records offsets {topic}").stdout == f"{topic}:0:0\n"
    forced = kavka(broker, line, "--force")
    assert forced.stdout.startswith("Imported 2 records") and remedy in forced.stderr


@pytest.mark.parametrize(
    ("days", "config", "options"),
    [
        (1, None, []),
        (1, "retention.bytes=1000", []),
        (7, None, ["--new-timestamps"]),
        (7, "retention.ms=-1", []),
        (7, "cleanup.policy=compact", []),
        (7, "message.timestamp.type=LogAppendTime", ["--new-timestamps"]),
    ],
)
def test_records_that_stay_are_imported_without_a_word(
    broker: BrokerProcess, tmp_path: Path, days: int, config: str | None, options: list[str]
) -> None:
    topic = new_topic(broker, config)
    done = kavka(broker, f"import {topic} --input {saved(tmp_path, [days_ago(days)])}", *options)
    assert (done.returncode, done.stderr) == (0, "")
    assert len(read(broker, topic)) == 1


def test_a_retention_that_the_user_may_not_read_is_taken_for_the_default(tmp_path: Path) -> None:
    settings = {"authorizer.class.name": "kafka.security.authorizer.AclAuthorizer"}
    settings["allow.everyone.if.no.acl.found"] = "true"
    with running_broker(tmp_path / "data", settings) as broker:
        topic = new_topic(broker)
        allow = f"acls add --allow-principal User:ANONYMOUS --operation Write --topic {topic}"
        kavka(broker, allow).check_returncode()
        refused = kavka(broker, f"import {topic} --input {saved(tmp_path, [days_ago(4)])}")
        assert refused.returncode == 1 and "DescribeConfigs" in refused.stderr
        kavka(broker, f"import {topic} --input {saved(tmp_path, [days_ago(2)])}").check_returncode()
        assert kavka(broker, f"records offsets {topic}").stdout == f"{topic}:0:1\n"


def test_keys_count_for_the_partition_that_gets_them(broker: BrokerProcess, tmp_path: Path) -> None:
    kavka(broker, "topics create skewed -p 4 --config retention.bytes=1000").check_returncode()
    refused = kavka(broker, f"import skewed --input {saved(tmp_path, [days_ago(1)] * 20)}")
    assert refused.returncode == 1 and "Raise retention.bytes" in refused.stderr
    spread = tmp_path / "spread.csv"
    spread.write_text("key,value\n" + "".join(f"{key},{'v' * 100}\n" for key in range(20)))
    kavka(broker, f"import skewed --input {spread}").check_returncode()


@pytest.mark.parametrize(
    ("name", "partitions", "is_refused"),
    [("org.example.ByTenant", 2, True), ("org.example.ByTenant", 1, False), ("", 2, False)],
)
def test_keys_are_not_placed_for_a_custom_partitioner(
    broker: BrokerProcess, tmp_path: Path, name: str, partitions: int, is_refused: bool
) -> None:
    topic = f"custom-{next(_NUMBERS)}"
    kavka(broker, f"topics create {topic} -p {partitions}").check_returncode()
    client = tmp_path / "client.properties"
    client.write_text(f"partitioner.class={name}\n")
    line = f"import {topic} --input {saved(tmp_path, [days_ago(1)])} --command-config {client}"
    done = kavka(broker, line)
    assert (done.returncode, "partitioner.class" in done.stderr) == (is_refused, is_refused)
    assert len(read(broker, topic)) == (0 if is_refused else 1)
