"""Reading export files as they were written, and as other programs save them again."""

import io
import json

import pytest

from kavka.cli.records.export_reader import ExportError, read_export
from kavka.client.producer import ProducerRecord

HEADER = "partition,offset,timestamp,key,key_encoding,value,value_encoding,headers"
ROW = "1,7,1000,,null,'=größe,text,"
LINE = '{"partition":1,"offset":7,"timestamp":1000,"key":null,"value":"=größe","headers":[]}'


def read(data: bytes, encoding: str | None = None) -> list[tuple[int | None, ProducerRecord]]:
    return [(each.partition, each.record) for each in read_export(io.BytesIO(data), encoding)]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize(
    "text",
    [
        f"{LINE}\n",
        f"\r\n{LINE}\r\n\r\n",
        f"{HEADER}\r\n{ROW}\r\n",
        f"{HEADER},transaction\r{ROW},committed",
        f"{HEADER}\n{ROW}\n".replace(",", ", "),
        f"sep=;\n{HEADER.upper()}\n;;;\n{ROW}\n".replace(",", ";"),
        f"Orders\n\n{HEADER},\n{ROW.rstrip(',')}\n{HEADER},\n".replace(",", "\t"),
    ],
)
def test_a_file_that_was_saved_again_gives_the_same_record(text: str, encoding: str) -> None:
    assert read(text.encode(encoding)) == [(1, ProducerRecord("=größe".encode(), None, (), 1000))]


PLAIN = b'{"topic":"orders","key":"user0001","value":"paid","partition":0,"offset":0}'
CONSUMED = (
    b'{"topic":"t","partition":0,"offset":0,"timestamp":5,"key":null,"value":"cGFpZA==",'
    b'"headers":[]}'
)


def test_text_that_is_also_valid_base64_is_not_guessed() -> None:
    with pytest.raises(ExportError, match=r"line 1 .* add --data-encoding text or"):
        read(PLAIN)
    [text] = read_export(io.BytesIO(PLAIN), data_encoding="text")
    assert text.record == ProducerRecord(b"paid", b"user0001", (), None)
    [binary] = read_export(io.BytesIO(PLAIN), data_encoding="base64")
    assert binary.record.value == bytes.fromhex("a5a89d")


def test_the_output_of_consume_needs_no_option() -> None:
    assert read(CONSUMED) == [(0, ProducerRecord(b"paid", None, (), 5))]
    with pytest.raises(ExportError, match=r"line 1 has data that is not base64; .* text"):
        read(CONSUMED.replace(b"cGFpZA==", "größe".encode()))


@pytest.mark.parametrize(
    "fields",
    [
        dict(sorted(json.loads(CONSUMED).items())),
        {"topic": "t", "value": "cGFpZA=="},
        {"topic": "t", "value": "größe"},
        {"topic": "t", "value": None, "headers": [["a", "SENT"]]},
    ],
)
def test_only_the_exact_form_of_consume_is_base64(fields: dict[str, object]) -> None:
    with pytest.raises(ExportError, match=r"line 2 .* text or base64; add --data-encoding"):
        read(CONSUMED + b"\n" + json.dumps(fields).encode())


def test_a_line_without_strings_needs_no_option() -> None:
    assert read(b'{"topic":"t","key":"","value":{"base64":"/w=="}}')[0][1].value == b"\xff"


def test_a_null_topic_does_not_imply_base64() -> None:
    assert read(b'{"topic":null,"value":"paid"}')[0][1].value == b"paid"


def test_the_data_encoding_is_refused_for_other_formats() -> None:
    for data in (b"value\npaid", bytes(1024)):
        with pytest.raises(ExportError, match="only to JSON Lines"):
            list(read_export(io.BytesIO(data), data_encoding="base64"))


def test_only_an_apostrophe_that_an_export_adds_is_removed() -> None:
    values = [record.value for _, record in read(b"value\n'tis\n''tis\n'=1\n'")]
    assert values == [b"'tis", b"'tis", b"=1", b"'"]


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16", "utf-16-le", "utf-16-be"])
def test_an_encoding_is_not_guessed(encoding: str) -> None:
    data = f"{HEADER}\n{ROW}\n".encode(encoding)
    with pytest.raises(ExportError, match=r"line [12] is not valid UTF-8.*--input-encoding"):
        read(data)
    assert read(data, encoding)[0][1].value == "=größe".encode()


def test_unknown_columns_are_ignored_and_named() -> None:
    warnings: list[str] = []
    data = b"Colour,value,decoded_value\nred, 007 ,7\n"
    [found] = read_export(io.BytesIO(data), warn=warnings.append)
    assert (found.record.value, warnings) == (b" 007 ", ["Ignoring unknown columns: Colour"])


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"{LINE}\n{LINE[:40]}", "line 2 is not an exported record"),
        ('{"state": "paid", "value": "x"}', "line 1 .* unknown field `state`"),
        (f"[{LINE}]", "JSON array"),
        (f"{HEADER}\n{ROW.replace('1000', '1.76723E+12')}", "line 2 .* timestamp '1.76723E"),
        (f'{HEADER}\n{ROW}\n1,8,1000,,null,"cut off', "Line 3: .*unexpected end"),
        (f"{HEADER}\n1,8,1000,,null,cut", "line 2 .* 6 cells"),
        (f"{HEADER}\n1,8,1000,k,null,v,text,", "line 2 .* key 'k'"),
        (f"{HEADER}\n1,8,1000,,null,!,base64,", "line 2 .* not valid base64"),
        ("value,encoding\n/w==,base64", "'encoding' resembles key_encoding"),
        ("key,value,key_format,value_format\na,b,string,hex", "'key_format' resembles"),
        ("key,value\nkey,value", "Line 2: it repeats the header"),
        ("hello", "not an export"),
    ],
)
def test_a_damaged_file_is_rejected_with_the_place(text: str, message: str) -> None:
    with pytest.raises(ExportError, match=message):
        read(text.encode())
