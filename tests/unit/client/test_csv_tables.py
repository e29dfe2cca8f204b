"""CSV files as people type them and spreadsheets save them."""

import io
from itertools import chain, islice, repeat

import pytest

from kavka.client.csv_tables import Layout, Table, TableError, whole_number

LAYOUT = Layout(("name", "partitions", "retention_ms"), ("name",))


def read(text: str, layout: Layout = LAYOUT) -> tuple[list[dict[str, str]], list[str]]:
    warnings: list[str] = []
    table = Table(io.StringIO(text, newline=""), layout, warnings.append)
    rows = [zip(table.columns, cells, strict=False) for _, cells in table]
    return [{name: cell for name, cell in row if name} for row in rows], warnings


@pytest.mark.parametrize("separator", ",;\t|")
@pytest.mark.parametrize(
    ("text", "warnings"),
    [
        ('name^retention_ms\n"a,b"^1\nc^2', []),
        ('\r Name ^ Retention (ms)^\r^^\r"a,b"^ 1^\r \rc^ 2^\r^^\r', []),
        ('sep=^\r\nRETENTION-MS^NAME\r\n1^"a,b"\r\n2^c\r\n', []),
        (
            'Topics, by size; today\nName^Production\n\nname^retentionMs\n"a,b"^1\nc^2\n',
            ["Ignoring the text above the header in line 4"],
        ),
        (
            '^name^Owner^retention_ms\n0^"a,b"^x^1\n^name^owner^retention_ms\n1^c^^2\n',
            ["Ignoring unknown columns: #1, Owner"],
        ),
    ],
)
def test_each_layout_gives_the_same_rows(text: str, warnings: list[str], separator: str) -> None:
    rows = [{"name": "a,b", "retention_ms": "1"}, {"name": "c", "retention_ms": "2"}]
    assert read(text.replace("^", separator)) == (rows, warnings)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("name,partitons\na,1", "Line 1: the column 'partitons' resembles partitions"),
        ("name,partitions,partition\na,1,2", "'partition' resembles partitions"),
        ("name,numPartitions\na,1", "resembles partitions"),
        ("name,Retention hours\na,1", "resembles retention_ms"),
        ("name,Name\na,b", "the column name is repeated"),
        ("name,partitions,\na,1,200", "Line 2: it has more cells"),
        ('name,note\na,"open\nb,x\n', "Line 2: a quote is not closed"),
        ("a,3\nname,partitions\nb,4", "Line 1: it looks like data, but is above the header"),
        ("name\na\nname\nb", "Line 3: it repeats the header"),
        ("name" + ",x" * 300, "more than 256 columns"),
    ],
)
def test_what_could_be_misread_is_an_error(text: str, message: str) -> None:
    with pytest.raises(TableError, match=message):
        read(text)


def test_a_column_about_one_that_is_present_is_ignored() -> None:
    rows, warnings = read("name,partitions,old partitions\na,2,1")
    assert (rows, warnings) == (
        [{"name": "a", "partitions": "2"}],
        ["Ignoring unknown columns: old partitions"],
    )


def test_a_cell_that_only_resembles_the_header_is_data() -> None:
    assert read("name\n[name]\n") == ([{"name": "[name]"}], [])


def test_exact_cells_keep_spaces_and_line_ends() -> None:
    text = 'name,partitions\n a ," b\r\n\nname,partitions\n"\n'
    rows, _ = read(text, LAYOUT._replace(is_exact=True))
    assert rows == [{"name": " a ", "partitions": " b\r\n\nname,partitions\n"}]


def test_rows_stream_with_their_line_numbers() -> None:
    endless = chain(["name\n", '"a\n', 'b"\n', "\n"], repeat("c\n"))
    assert list(islice(Table(endless, LAYOUT, print), 2)) == [(2, ["a\nb"]), (5, ["c"])]


@pytest.mark.parametrize(
    "cell",
    [" 7200000 ", "7200000.0", "7,200,000", "7.200.000,00", "7\xa0200\xa0000", "7.200000E+06"],
)
def test_a_number_with_one_reading_is_accepted(cell: str) -> None:
    assert whole_number(cell, "offset") == 7_200_000


@pytest.mark.parametrize(
    ("cell", "message"),
    [
        ("1.000", "the offset '1.000' may have a fraction or a thousands separator"),
        ("1,200", "thousands separator"),
        ("1.76723E+12", "rounded"),
        *((each, "not a whole number") for each in ("1.5", "1,200.000", "1.25e1", "1_0", "n/a")),
    ],
)
def test_any_other_number_is_an_error(cell: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        whole_number(cell, "offset")


@pytest.mark.parametrize("cell", ["SELECT 1;", ";", "a|b|c", "a\tb"])
def test_a_single_column_keeps_what_would_be_a_separator(cell: str) -> None:
    assert read(f"name\n{cell}\n", LAYOUT._replace(is_exact=True)) == ([{"name": cell}], [])


def test_exact_cells_lose_no_comma_before_a_final_space() -> None:
    with pytest.raises(TableError, match="Line 2: it has more cells"):
        read("name\nHello, \n", LAYOUT._replace(is_exact=True))


def test_a_row_of_data_that_resembles_a_better_header_takes_no_rows_with_it() -> None:
    layout = Layout(("key", "value"), ("value",), is_exact=True)
    rows, _ = read("value,note\nfirst,x\nkey,value\nlast,y\n", layout)
    assert rows == [{"value": "first"}, {"value": "key"}, {"value": "last"}]
