"""The files that commands read, as editors, shells and spreadsheets save them."""

import io
import sys
from pathlib import Path

import click
import pytest

from kavka.cli.commands.config_entities import parse_changes
from kavka.cli.json_files import PartitionEntry, read_partitions, read_topics
from kavka.cli.offset_files import read_offsets
from kavka.cli.options import read_password
from kavka.cli.records.schema_input import read_definition
from kavka.config.option import ConfigError
from kavka.protocol.topics import TopicPartition

ENCODINGS = ("utf-8", "utf-8-sig")
OFFSETS = {"größe": {TopicPartition("orders", 0): 12, TopicPartition("orders", 1): 1200}}


@pytest.fixture
def saved(tmp_path: Path):
    def save(text: str, encoding: str = "utf-8") -> str:
        (tmp_path / "file").write_bytes(text.encode(encoding))
        return str(tmp_path / "file")

    return save


@pytest.mark.parametrize(
    "text",
    [
        "orders,0,12\norders,1,1200",
        "orders;0;12\r\n;;\r\norders;1;1200,00\r\n",
        "orders,0,12,\norders,1,1200,\n",
        '# backup, of today\n "größe", orders, 0, 12\n"größe", orders, 1, 1200\n',
        "topic,partition,offset\norders,0,12\norders,1,1200\norders,1,1200\n",
        "Plan\t\t\n\nOffset\tTopic\tPartition\tNote\n12\torders\t0\n1200\torders\t1\tok\n",
        "# topic, partition and offset\norders 0 12\norders 1 1200\n",
        "Topic Name;Partition ID;New Offset\norders;0;12\norders;1;1 200\n",
        "\nGROUP  TOPIC   PARTITION  NEW-OFFSET\ngröße  orders  0  12\ngröße  orders  1  1200\n",
    ],
)
def test_offset_files_are_read_in_any_layout(saved, text: str) -> None:
    for encoding in ENCODINGS:
        assert read_offsets(saved(text, encoding), ["größe"]) == OFFSETS


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "contains no offsets"),
        ("topic,partition,offset\n", "contains no offsets"),
        ("Billing,orders,0,12\n", "no offsets for group 'billing', only for group 'Billing'"),
        ("orders,0,1,200\n", "thousands separators"),
        ("orders,0,12\n\norders,1,1,200\n", "Line 3: .* TOPIC,PARTITION,OFFSET, but has 4 values"),
        ("orders;0;1.000\n", "Line 1: the offset '1.000'"),
        (",0,12\n", "Line 1: it has no topic"),
        ("orders,0,1.2E+11\n", "rounded"),
        ("grup,topic,partition,offset\nother,orders,0,1\n", "'grup' resembles group"),
        ("group,topic,partition,offset\n,orders,0,1\n", "Line 2: it has no group"),
        ("billing,orders,0,1,5\n", "GROUP,TOPIC,PARTITION,OFFSET, but has 5 values"),
        ("orders,0,1\norders,0,2\n", "Line 2: .* orders-0 a second offset"),
    ],
)
def test_ambiguous_and_ineffective_offset_files_fail(saved, text: str, message: str) -> None:
    with pytest.raises(click.ClickException, match=message):
        read_offsets(saved(text), ["billing"])


def test_ignored_columns_are_named(saved, capsys: pytest.CaptureFixture) -> None:
    read_offsets(saved("topic,partition,offset,Note\nt,0,1,ok\n"), ["a"])
    assert "Ignoring unknown columns: Note" in capsys.readouterr().err


def test_a_group_may_start_like_a_comment(saved) -> None:
    found = read_offsets(saved('# saved, 1\n#a,t,0,1\n"#b ",t,0,2\n'), ["#a", "#b "])
    assert found == {"#a": {TopicPartition("t", 0): 1}, "#b ": {TopicPartition("t", 0): 2}}


def test_a_sign_or_a_fraction_does_not_make_such_a_line_a_comment(saved) -> None:
    found = read_offsets(saved("#a,t,0,-1\n#a,t,1,5.0\n#a,t,2,7\n"), ["#a"])
    assert [*found["#a"].values()] == [-1, 5, 7]


@pytest.mark.parametrize("encoding", ["gbk", "utf-16", "utf-16-be"])
@pytest.mark.parametrize(
    "read",
    [
        read_password,
        read_topics,
        lambda path: read_offsets(path, ["a"]),
        lambda path: read_definition(path, "AVRO", ()),
    ],
)
def test_a_file_that_is_not_utf8_is_named(saved, read, encoding: str) -> None:
    path = saved('{"default": "北京"}', encoding)
    with pytest.raises(
        (click.ClickException, ConfigError), match="save the file as UTF-8"
    ) as error:
        read(path)
    assert path in error.value.message


def test_groups_that_are_not_reset_are_reported(saved, capsys: pytest.CaptureFixture) -> None:
    assert list(read_offsets(saved("a,t,0,1\nb,t,0,1\n"), ["a"])) == ["a"]
    assert list(read_offsets(saved("a,t,0,1\n"), ["a", "c"], all_groups=True)) == ["a"]
    warnings = capsys.readouterr().err
    assert "Ignoring the offsets of group 'b'" in warnings and "for group 'c'" in warnings


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_json_and_passwords_may_have_a_byte_order_mark(saved, encoding: str, monkeypatch) -> None:
    assert read_topics(saved('{"topics": [{"topic": "a"}]}\r\n', encoding)) == ["a"]
    text = "Pass wört \r\nsecond line\r\n"
    assert read_password(saved(text, encoding)) == "Pass wört "
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode(encoding))))
    assert read_password("-") == "Pass wört "


def test_files_that_would_change_nothing_fail(saved) -> None:
    with pytest.raises(click.ClickException, match="lists no partitions"):
        read_partitions(saved('{"partitions": []}'), PartitionEntry)
    with pytest.raises(click.ClickException, match="lists no topics"):
        read_topics(saved('{"topics": []}'))
    with pytest.raises(click.ClickException, match="no settings"):
        parse_changes((), saved("# nothing\n"), ())


def test_a_json_syntax_error_names_its_line(saved) -> None:
    with pytest.raises(click.ClickException, match="line 2"):
        read_topics(saved("{\n“topics”: []}"))
