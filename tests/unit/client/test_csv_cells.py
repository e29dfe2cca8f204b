"""No text starts a formula, wherever a spreadsheet splits it, and exports lose nothing."""

import csv
import io
import itertools
import json

import pytest

from kavka.cli.records.export_reader import read_export
from kavka.client.admin.topic_lists import TopicDefinition, decode_topics, encode_topics
from kavka.client.consumer.found import FoundRecord
from kavka.client.csv_cells import as_cell, json_cell
from kavka.management.tasks.formats import csv_header, csv_rows
from tests.support.spreadsheets import formulas

TEXTS = ["".join(e) for n in range(5) for e in itertools.product("=-;,\t\r\n \"'\0a", repeat=n)]


def line(*cells: str) -> str:
    out = io.StringIO(newline="")
    csv.writer(out).writerow(cells)
    return out.getvalue()


def exported(texts: list[str]) -> bytes:
    records = (
        FoundRecord(partition=0, offset=0, timestamp=0, key=data, value=data, headers=((e, data),))
        for e, data in zip(texts, map(str.encode, texts), strict=True)
    )
    return csv_header(()) + csv_rows((record, {}) for record in records)


def test_no_cell_starts_a_formula():
    assert [text for text in TEXTS if formulas(line(as_cell(text), "0", as_cell(text)))] == []


def test_different_texts_get_different_cells():
    assert len(set(map(as_cell, TEXTS))) == len(TEXTS)


@pytest.mark.parametrize("text", ["a=1", "a; b", "a,-1", '{"a": -1, "b": "=c"}', "it's\nthere", ""])
def test_ordinary_text_is_unchanged(text):
    assert as_cell(text) == text
    assert b"base64" not in exported([text])


def test_json_keeps_its_value():
    cells = [json_cell(json.dumps([text, -1])) for text in TEXTS]
    assert [json.loads(each)[0] for each in cells] == TEXTS
    assert [each for each in cells if formulas(line("0", each))] == []


def test_an_export_has_no_formula_and_imports_without_a_loss():
    file = exported(TEXTS)
    assert formulas(file.decode()) == []
    records = [each.record for each in read_export(io.BytesIO(file))]
    assert [(e.key, e.value, e.headers) for e in records] == [
        (text.encode(), text.encode(), ((text, text.encode()),)) for text in TEXTS
    ]


def test_an_export_that_escapes_only_the_start_of_cells_imports_without_a_loss():
    """That is the format of 1.0.0."""
    cells = (f"'{e}" if e.startswith(tuple("=+-@\t\r'")) else e for e in TEXTS)
    rows = (line("0", "0", "0", "", "null", cell, "text", "", "") for cell in cells)
    file = io.BytesIO(csv_header(()) + "".join(rows).encode())
    assert [each.record.value.decode() for each in read_export(file)] == TEXTS


def test_a_list_of_topics_has_no_formula():
    topics = [TopicDefinition("-a", configs={"note": "b;=1+1;"})]
    file = encode_topics(topics, "csv")
    assert formulas(file.decode()) == []
    assert decode_topics(file) == topics
