"""Text files and streams in the encodings and layouts that other programs save."""

import codecs

import pytest

from kavka.config.text_files import Row, StreamConverter, TextError, decode, first_line, rows

TEXT = "größe € 1\r\nzwei\r\n"
MARKED = [
    ("\ufeff" + TEXT).encode(each)
    for each in ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")
]


@pytest.mark.parametrize(
    "data", [*MARKED, *(TEXT.encode(each) for each in ("utf-8", "utf-16-le", "utf-16-be"))]
)
def test_unicode_encodings_are_detected(data: bytes) -> None:
    assert decode(data) == TEXT
    assert first_line(data) == "größe € 1"


def test_a_code_page_is_assumed_for_text_but_not_for_passwords() -> None:
    assert decode(TEXT.encode("cp1252") + "ü".encode()) == TEXT + "ü"
    with pytest.raises(TextError, match="not UTF-8"):
        first_line(TEXT.encode("cp1252"))


def test_binary_data_is_rejected() -> None:
    with pytest.raises(TextError, match="not a text file"):
        decode(b"PK\x03\x04\x14\x00")


def converted(data: bytes, size: int) -> bytes:
    converter = StreamConverter()
    chunks = [data[at : at + size] for at in range(0, len(data), size)]
    return b"".join(map(converter.convert, [*chunks, b""]))


@pytest.mark.parametrize("size", [1, 3, 100])
def test_a_stream_is_converted_only_if_it_has_a_byte_order_mark(size: int) -> None:
    for data in MARKED:
        assert converted(data, size) == TEXT.encode()
    for data in (b"", b"\xff", b"\0\0", b"a\0\xff\xfe\n", b"x" + codecs.BOM_UTF8):
        assert converted(data, size) == data
    with pytest.raises(TextError):
        converted(MARKED[1][:-1], size)


@pytest.mark.parametrize(
    "text",
    [
        '\n"a,b",1\nc,2',
        ";;\r\na,b;1;\r\nc;2;\r\n",
        "sep=;\na,b;1\nc;2\n",
        "\ra,b\t1\rc\t2\r",
        ' \n "a,b" | 1 \n c | 2 \n\n',
    ],
)
def test_tables_are_read_with_any_separator(text: str) -> None:
    assert list(rows(text)) == [Row(2, ["a,b", "1"]), Row(3, ["c", "2"])]


@pytest.mark.parametrize("line", ['sep="\n', "sep=\r\n"])
def test_a_line_that_names_no_possible_separator_is_a_row(line: str) -> None:
    assert list(rows(f"{line}a\n")) == [Row(1, [line.strip()]), Row(2, ["a"])]
