"""Parsing of the values in ``kavka configs --alter``."""

from pathlib import Path

import pytest

from kavka.cli.commands.config_entities import parse_changes


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("[password=alice secret]", "password=alice secret"),
        ("password=alice", "password=alice"),
        ("[compact,delete]", "compact,delete"),
        ("PLAINTEXT://[::1]:9092", "PLAINTEXT://[::1]:9092"),
    ],
)
def test_brackets_group_values_in_options_and_files(
    tmp_path: Path, written: str, value: str
) -> None:
    file = tmp_path / "added.properties"
    file.write_text(f"name={written}\n")
    assert parse_changes((), str(file), ()).added == {"name": value}
    assert parse_changes([f"name={written}"], None, ()).added == {"name": value}
