"""Commands that make several changes, of which one fails."""

from pathlib import Path
from typing import Any

import pytest

from kavka.client.admin import offset_resets
from kavka.protocol.errors import ErrorCode, KafkaError
from tests.support.broker_process import BrokerProcess
from tests.support.cli import kavka, run


@pytest.mark.parametrize(
    "options",
    [
        "--partitions 2",
        "--partitions 4 --replica-assignment 7,7,7,7",
        "--partitions 4 --config segment.ms=soon",
    ],
)
def test_a_rejected_alter_changes_no_topic(broker: BrokerProcess, topic: str, options: str) -> None:
    kavka(broker, f"topics create {topic}-a -p 1").check_returncode()
    kavka(broker, f"topics create {topic}-b -p 3").check_returncode()
    both = f"--topic {topic}-."
    before = kavka(broker, f"topics describe {both}").stdout
    assert (
        kavka(broker, f"topics alter {both} --config retention.ms=1000 {options}").returncode == 1
    )
    assert kavka(broker, f"topics describe {both}").stdout == before

    kavka(broker, f"topics alter {both} --config retention.ms=1000 -p 4").check_returncode()
    after = kavka(broker, f"topics describe {both}").stdout
    assert after.count("retention.ms=1000") == after.count("PartitionCount: 4") == 2


@pytest.mark.parametrize(
    "other_change",
    ["--delete-config SCRAM-SHA-256", "--add-config SCRAM-SHA-256=[iterations=5000,password=new]"],
)
def test_a_rejected_credential_keeps_the_other(broker: BrokerProcess, other_change: str) -> None:
    alter = "configs alter --user carol"
    kavka(broker, f"{alter} --add-config SCRAM-SHA-256=[password=old]").check_returncode()
    invalid = "--add-config SCRAM-SHA-512=[iterations=1,password=new]"
    assert "Too few iterations" in kavka(broker, f"{alter} {other_change} {invalid}").stderr
    assert "carol: SCRAM-SHA-256 (4096)\n" in kavka(broker, "users list").stdout


def test_no_credential_is_added_if_the_deleted_one_is_missing(broker: BrokerProcess) -> None:
    changes = "--delete-config SCRAM-SHA-256 --add-config SCRAM-SHA-512=[password=new]"
    assert "does not exist" in kavka(broker, f"configs alter --user dora {changes}").stderr
    assert "dora" not in kavka(broker, "users list").stdout


def test_acls_that_were_added_are_named(broker: BrokerProcess, topic: str) -> None:
    done = kavka(broker, f"acls add --allow-principal User:bob --consumer -t {topic} -g a/b")
    assert done.returncode == 1
    assert done.stderr.startswith("These ACLs were added")
    assert done.stderr.count(topic) == 2  # Read and Describe


def test_groups_that_were_reset_are_named(
    broker: BrokerProcess, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    reset = offset_resets.reset_offsets

    async def fail_for_b(cluster: Any, group: str, moves: Any, *, share: bool) -> Any:
        if group == "b":
            raise KafkaError(ErrorCode.NON_EMPTY_GROUP, "A member joined after the plan was made")
        return await reset(cluster, group, moves, share=share)

    monkeypatch.setattr("kavka.cli.commands.group_offsets.reset_offsets", fail_for_b)
    kavka(broker, f"topics create {topic} -p 1").check_returncode()
    done = kavka(broker, f"groups reset-offsets a b -t {topic} --to-earliest --execute")
    assert done.returncode == 1
    assert done.stderr.startswith(f"These offsets were reset:\n  group a: {topic}-0\nkavka: ")


def test_certificates_stay_if_a_file_cannot_be_written(tmp_path: Path) -> None:
    old = {"ca.crt": b"old", "clients": b"not a directory"}
    for name, data in old.items():
        (tmp_path / name).write_bytes(data)
    done = run("certs", "generate", "--dir", str(tmp_path), "--overwrite")
    assert "Cannot write" in done.stderr
    assert {each.name: each.read_bytes() for each in tmp_path.iterdir()} == old
