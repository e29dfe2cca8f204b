"""Users' text files are UTF-8."""

import pytest

from kavka.config.text_files import TextError, decode, first_line

TEXT = "größe € 1\r\nzwei\r\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_byte_order_mark_is_optional(encoding: str) -> None:
    assert decode(TEXT.encode(encoding)) == TEXT
    assert first_line(TEXT.encode(encoding)) == "größe € 1"


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode("cp1252"),
        "北京".encode("gbk"),
        *("secret\n".encode(each) for each in ("utf-16", "utf-16-le", "utf-16-be", "utf-32")),
        b"PK\x03\x04\x14\x00",
    ],
)
@pytest.mark.parametrize("read", [decode, first_line])
def test_no_other_encoding_is_guessed(read, data: bytes) -> None:
    with pytest.raises(TextError, match="save the file as UTF-8"):
        read(data)


def test_the_error_names_the_line() -> None:
    with pytest.raises(TextError, match="line 3 is not UTF-8"):
        decode(b"\xef\xbb\xbfa\n\n\xf6\n")
