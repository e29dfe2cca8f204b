"""Reading export files as they were written, and as other programs save them again."""

import io
import json
from base64 import b64encode

import pytest

from kavka.cli.records.export_reader import ExportError, read_export
from kavka.client.producer import ProducerRecord

HEADER = "partition,offset,timestamp,key,key_encoding,value,value_encoding,headers"
ROW = "1,7,1000,,null,'=größe,text,"
LINE = '{"partition":1,"offset":7,"timestamp":1000,"key":null,"value":"=größe","headers":[]}'


def read(data: bytes, encoding: str | None = None) -> list[tuple[int | None, ProducerRecord]]:
    return [(each.partition, each.record) for each in read_export(io.BytesIO(data), encoding)]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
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


@pytest.mark.parametrize("removed", ["", "partition", "headers", "offset timestamp headers key"])
@pytest.mark.parametrize(
    "values", [[b'{"id": 1}'], [b"paid"], [bytes(5) + b"\xff"], [b"\xa5\xa8\x9d", b"\xff"]]
)
def test_the_output_of_consume_may_be_sorted_and_cut(removed: str, values: list[bytes]) -> None:
    fields = {k: v for k, v in json.loads(CONSUMED).items() if k not in removed.split()}
    lines = [json.dumps(fields | {"value": b64encode(v).decode()}, sort_keys=True) for v in values]
    assert [record.value for _, record in read("\n".join(lines).encode())] == values


@pytest.mark.parametrize(
    "fields",
    [
        json.loads(CONSUMED) | {"key": "user0001", "value": "paid"},
        json.loads(CONSUMED) | {"key": "+42012345678", "value": "0123456789abcdef" * 2},
        {"topic": "t", "value": "SENT"},
        {"topic": "t", "key": "user0001", "value": "cGFpZA=="},
    ],
)
def test_text_with_the_fields_of_consume_is_not_decoded(fields: dict[str, object]) -> None:
    with pytest.raises(ExportError, match="may be text or base64"):
        read(json.dumps(fields, sort_keys=True).encode())


def test_a_null_topic_does_not_imply_base64() -> None:
    assert read(b'{"topic":null,"value":"paid"}')[0][1].value == b"paid"


def test_the_data_encoding_is_refused_for_other_formats() -> None:
    for data in (b"value\npaid", bytes(1024)):
        with pytest.raises(ExportError, match="only to JSON Lines"):
            list(read_export(io.BytesIO(data), data_encoding="base64"))


def test_only_an_apostrophe_that_an_export_adds_is_removed() -> None:
    values = [record.value for _, record in read(b"value\n'tis\n''tis\n'=1\n'")]
    assert values == [b"'tis", b"'tis", b"=1", b"'"]


def test_a_code_page_is_not_guessed() -> None:
    data = f"{HEADER}\n{ROW}\n".encode("cp1252")
    with pytest.raises(ExportError, match=r"line 2 is not valid utf-8.*--input-encoding"):
        read(data)
    assert read(data, "cp1252")[0][1].value == "=größe".encode()


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"{LINE}\n{LINE[:40]}", "line 2 is not an exported record"),
        ('{"state": "paid", "value": "x"}', "line 1 .* unknown field `state`"),
        (f"[{LINE}]", "JSON array"),
        (f"{HEADER}\n{ROW.replace('1000', '1.76723E+12')}", "line 2 .* timestamp '1.76723E"),
        (f'{HEADER}\n{ROW}\n1,8,1000,,null,"cut off', "line 3 .* unexpected end"),
        (f"{HEADER}\n1,8,1000,,null,cut", "line 2 .* 6 cells"),
        (f"{HEADER}\n1,8,1000,k,null,v,text,", "line 2 .* key 'k'"),
        (f"{HEADER}\n1,8,1000,,null,!,base64,", "line 2 .* not valid base64"),
        ("value,colour\na,b", "column 'colour'"),
        ("hello", "not an export"),
    ],
)
def test_a_damaged_file_is_rejected_with_the_place(text: str, message: str) -> None:
    with pytest.raises(ExportError, match=message):
        read(text.encode())
