"""Multipart uploads arrive byte for byte, and malformed ones are rejected."""

import tempfile

import pytest

from kavka.management.http.uploads import parse

TYPE = "multipart/form-data; boundary=b"
END = b"--b--\r\n"
BINARY = bytes(range(256)) + b"\r\n--a\r\n"


def part(disposition, value=b"x"):
    return f"--b\r\nContent-Disposition: form-data{disposition}\r\n\r\n".encode() + value + b"\r\n"


@pytest.mark.parametrize("content_type", [TYPE, 'Multipart/Form-Data; boundary="b"'])
@pytest.mark.parametrize("filename", ["", '; filename=""', '; filename="keys.jks"'])
@pytest.mark.parametrize("value", [b"", BINARY], ids=["empty", "binary"])
def test_a_part_arrives_unchanged(content_type, filename, value):
    body = part('; name="b"') + part(f'; name="a"{filename}', value) + END
    assert parse(content_type, body) == {"b": b"x", "a": value}


def test_a_large_file_stays_in_memory(monkeypatch):
    monkeypatch.delattr(tempfile, "NamedTemporaryFile")
    value = BINARY * 8_000
    assert parse(TYPE, part('; name="a"; filename="a"', value) + END) == {"a": value}


def test_the_number_of_parts_is_limited():
    parts = [part(f'; name="{number}"') for number in range(100)]
    assert len(parse(TYPE, b"".join(parts[:99]) + END)) == 99
    with pytest.raises(ValueError, match="at most 99 parts"):
        parse(TYPE, b"".join(parts) + END)


@pytest.mark.parametrize(
    ("content_type", "body", "message"),
    [
        ("application/json", b"{}", "Send the files as"),
        ("multipart/form-data", END, "Send the files as"),
        (TYPE + "b" * 70, END, "Send the files as"),
        (TYPE, b"", "incomplete"),
        (TYPE, part('; name="a"'), "incomplete"),
        (TYPE, part('; name="a"') + part('; name="b"'), "incomplete"),
        (TYPE, part('; name="a"') + part('; name="a"', b"y") + END, "'a' is given more than once"),
        (TYPE, part("") + END, "malformed"),
        (TYPE, part('; filename="a"') + END, "malformed"),
        (TYPE, b"--b\r\n\r\nx\r\n" + END, "malformed"),
        (TYPE, b"--b\r\nno header\r\n" + END, "malformed"),
    ],
)
def test_a_malformed_upload_is_rejected(content_type, body, message):
    with pytest.raises(ValueError, match=message):
        parse(content_type, body)
