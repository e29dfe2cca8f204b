"""JSON files that are nested more deeply than the decoder can follow."""

import sys
from pathlib import Path

import click
import msgspec
import pytest

from kavka.cli.json_files import ReassignmentEntry, read_partitions, read_topics
from kavka.client.admin.topic_lists import decode_topics
from kavka.client.copy import manifest
from kavka.client.copy.model import CopyError
from kavka.management.instances.instance import decode_instance


def nested(depth: int = 200_000) -> str:
    return '{"x":' + "[" * depth + "]" * depth + "}"


def test_a_plan_is_rejected_at_every_depth(tmp_path: Path) -> None:
    """Near the limit, the list can be read although its entry cannot."""
    path = tmp_path / "plan.json"
    limit = sys.getrecursionlimit()
    for depth in (*range(limit - 150, limit), 200_000):
        path.write_text(f'{{"partitions": [{nested(depth)}]}}')
        with pytest.raises(click.ClickException, match="is invalid"):
            read_partitions(str(path), ReassignmentEntry)


def test_other_files_name_the_cause(tmp_path: Path) -> None:
    path = tmp_path / "file.json"
    path.write_text(nested())
    with pytest.raises(click.ClickException, match="nested too deeply"):
        read_topics(str(path))
    with pytest.raises(CopyError, match="nested too deeply"):
        manifest.load(path, manifest.Manifest)
    with pytest.raises(msgspec.DecodeError, match="nested too deeply"):
        decode_instance(path.read_bytes())
    with pytest.raises(msgspec.DecodeError, match="nested too deeply"):
        decode_topics(f"[{nested()}]".encode())
    with pytest.raises(ValueError, match="Line 2"):
        decode_topics(b"name,configs\nt," + b"[" * 100_000)


def test_many_entries_and_brackets_in_strings_are_not_nesting() -> None:
    entry = {"name": "t", "configs": {"note": '\\"' + "[" * 1001}}
    entries = [entry | {"name": f"t{number}"} for number in range(1001)]
    assert len(decode_topics(msgspec.json.encode(entries))) == len(entries)
