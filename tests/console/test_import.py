"""``kavka import`` reads back what ``kavka export`` writes, and ``kavka produce`` reads files."""

import errno
import io
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest

from kavka.cli.commands import import_records
from kavka.cli.records import export_reader, import_spool
from kavka.client.admin import topics
from kavka.client.producer import ProducerRecord
from tests.support.admin import run_admin
from tests.support.broker_process import BrokerProcess
from tests.support.cli import kavka, run
from tests.support.record_samples import (
    AWKWARD,
    START,
    content,
    finished_transaction,
    read,
    transaction,
    write,
)

_NUMBERS = count()


@pytest.fixture(scope="module")
def source(broker: BrokerProcess) -> Iterator[str]:
    """A topic with awkward records, and a committed, an aborted and an open transaction."""
    timed = [each._replace(timestamp=START - n) for n, each in enumerate(AWKWARD)]
    write(broker, "exported", [ProducerRecord(b"no time", timestamp=-1)], timed)
    finished_transaction(broker, "exported", b"good", commit=True)
    finished_transaction(broker, "exported", b"bad", commit=False)
    with transaction(broker, "exported", b"slow"):
        yield "exported"


def export(broker: BrokerProcess, topic: str, file: Path, *options: str) -> str:
    line = ("export", "--console", broker.console, "--topic", topic, "--output", str(file))
    done = run(*line, *options)
    assert done.returncode == 0, done.stderr
    return str(file)


def new_topic(broker: BrokerProcess, partitions: int, **configs: str) -> str:
    name = f"imported-{next(_NUMBERS)}"
    settings = {"retention.ms": "-1", **{k.replace("_", "."): v for k, v in configs.items()}}
    new = topics.NewTopic(name, partitions, configs=settings)
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [new]))
    return name


@pytest.mark.parametrize("form", ["jsonl", "csv", "segments", "consume"])
def test_an_import_restores_every_committed_record(
    broker: BrokerProcess, source: str, tmp_path: Path, form: str
) -> None:
    file, target = tmp_path / "export", new_topic(broker, 2)
    original = read(broker, source)
    if form == "consume":
        options = ("--from-beginning", "--json", "--max-messages", str(len(original)))
        file.write_text(kavka(broker, "consume", "--topic", source, *options).stdout)
    else:
        export(broker, source, file, "--format", form)
    done = kavka(broker, "import", "--topic", target, "--input", str(file))
    assert done.stdout == f"Imported {len(AWKWARD) + 2} records into {target}\n", done.stderr
    assert done.stderr.startswith("Skipped 2 records")
    assert [(each.partition, each.timestamp, *content(each)) for each in read(broker, target)] == [
        (each.partition, each.timestamp, *content(each))
        for each in original
        if each.value not in (b"bad", b"slow")
    ]


def test_a_file_that_cannot_be_imported_whole_writes_nothing(
    broker: BrokerProcess, source: str, tmp_path: Path
) -> None:
    file = export(broker, source, tmp_path / "export", "--format", "segments")
    data = Path(file).read_bytes()
    (tmp_path / "cut").write_bytes(data[:-1024])
    (tmp_path / "changed").write_bytes(data.replace(b"tombstone", b"tombstune"))
    for name, target, message in (
        ("cut", new_topic(broker, 2), "truncated"),
        ("changed", new_topic(broker, 2), "damaged"),
        ("export", new_topic(broker, 1), "use --repartition"),
        ("export", new_topic(broker, 2, max_message_bytes="1000"), "offset 9 of partition 1"),
    ):
        done = kavka(broker, "import", "--topic", target, "--input", str(tmp_path / name))
        assert done.returncode == 1 and message in done.stderr
        assert not read(broker, target)
    target = new_topic(broker, 1, retention_ms="1000000")
    options = ("--topic", target, "--input", file, "--repartition", "--include-uncommitted")
    assert "retention.ms" in kavka(broker, "import", *options, "--dry-run").stderr
    assert not kavka(broker, "import", *options, "--new-timestamps").stderr
    assert len(read(broker, target, since=START + 1)) == len(AWKWARD) + 4


@pytest.mark.parametrize(
    ("obstacle", "readings"),
    [(None, 1), ("size", 2), ("no directory", 2), ("full directory", 2), ("header name", 2)],
)
def test_a_file_is_parsed_once_if_its_records_can_be_kept(
    broker: BrokerProcess, tmp_path: Path, monkeypatch, obstacle: str | None, readings: int
) -> None:
    class FullFile(io.BytesIO):
        def write(self, data: bytes) -> int:
            if self.tell():
                raise OSError(errno.ENOSPC, "full")
            return super().write(data)

    file, target = tmp_path / "export", new_topic(broker, 1)
    values = [f"{n:010000}" for n in range(150)]  # three requests
    name = {"base64": "/w=="} if obstacle == "header name" else "name"
    lines = (json.dumps({"value": each, "headers": [[name, None]]}) for each in values)
    file.write_text("\n".join(lines))
    reader = Mock(wraps=export_reader.read_export)
    monkeypatch.setattr(import_records, "read_export", reader)
    if obstacle == "size":
        monkeypatch.setattr(import_spool, "_BYTES_MAX", 1 << 20)
    elif obstacle == "no directory":
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    elif obstacle == "full directory":
        monkeypatch.setattr(tempfile, "TemporaryFile", FullFile)
    done = kavka(broker, "import", "--topic", target, "--input", str(file))
    assert done.returncode == 0, done.stderr
    assert reader.call_count == readings
    assert [each.value.decode() for each in read(broker, target)] == values


def test_a_fault_after_several_requests_of_records_writes_nothing(
    broker: BrokerProcess, tmp_path: Path
) -> None:
    file, target = tmp_path / "values.csv", new_topic(broker, 1)
    file.write_text("\n".join(["partition,value", *[f"0,{0:010000}"] * 150, "1,last"]))
    done = kavka(broker, "import", "--topic", target, "--input", str(file))
    assert done.returncode == 1
    assert "line 152 belongs to partition 1" in done.stderr
    assert not read(broker, target)


def test_batches_are_split_to_fit_the_topic(broker: BrokerProcess, tmp_path: Path) -> None:
    file, target = tmp_path / "values.csv", new_topic(broker, 1, max_message_bytes="500")
    values = [f"{n:0100}" for n in range(20)]
    file.write_text("\n".join(["value", *values]))
    assert kavka(broker, "import", "--topic", target, "--input", str(file)).returncode == 0
    assert [each.value.decode() for each in read(broker, target)] == values


def test_an_export_applies_the_time_range_and_deserializers(
    broker: BrokerProcess, source: str, tmp_path: Path
) -> None:
    options = ("--since", str(START - 1), "--until", str(START), "--key-deserializer", "int")
    lines = Path(export(broker, source, tmp_path / "lines", *options)).read_text().splitlines()
    first, second = (json.loads(line)["decoded_key"] for line in lines)
    assert (first["text"], second["text"], "error" in second) == ("42", "6b", True)
    options = ("--format", "segments", "--until", str(START - 5))
    segments = Path(export(broker, source, tmp_path / "segments", *options)).read_bytes()
    assert b"tombstone" in segments and b"good" not in segments


def test_produce_accepts_a_broker_list_and_a_file_from_windows(broker: BrokerProcess) -> None:
    target = new_topic(broker, 1)
    line = ["produce", "--broker-list", broker.bootstrap, "--topic", target]
    data = "größe\r\nzwei\r\n".encode("utf-8-sig")
    subprocess.run([sys.executable, "-m", "kavka", *line], input=data, check=True, timeout=120)
    assert [each.value.decode() for each in read(broker, target)] == ["größe", "zwei"]
