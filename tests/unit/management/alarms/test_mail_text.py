"""Users' names stay text in an email."""

import re
from email import message_from_bytes, policy
from types import SimpleNamespace

import pytest

from kavka.management.alarms.mail import compose

TARGET = SimpleNamespace(sender="kavka@example.org", recipients=["ops@example.org"])


@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("billing", "billing"),
        ("účetní", "účetní"),
        ("a\0b\x1b[31m\u202e", r"a\x00b\x1b[31m\u202e"),
        ("=?utf-8?q?payroll?=", None),
        ("=?utf-8?q?x=0D=0ABcc:_eve@example.org?=", None),
        ("=?utf-8?b?w6k=?= " + "鳥" * 150, None),
    ],
    ids=range(6),
)
def test_the_reader_sees_the_name(name: str, shown: str | None) -> None:
    sent = compose(TARGET, f"Lag of {name}", f"Lag of {name}\n").as_bytes()
    assert sent.isascii() and b"\0" not in sent
    received = message_from_bytes(sent, policy=policy.default)
    assert received["Subject"] == received.get_content().strip() == f"Lag of {shown or name}"
    assert "Bcc" not in received


@pytest.mark.parametrize("name", ["účetní " * 25 + "x", "鳥" * 150, "=?" + "a" * 150], ids=range(3))
def test_encoded_text_keeps_the_limits_of_lines_and_words(name: str) -> None:
    target = SimpleNamespace(
        sender=f"{'Účetní ' * 12}<a@example.org>", recipients=["b@example.org"]
    )
    text = f"{name * 10}\n"
    sent = compose(target, name, text).as_bytes()
    assert max(map(len, sent.splitlines())) <= 76
    assert max(map(len, re.findall(rb"=\?utf-8\S+", sent))) <= 75
    received = message_from_bytes(sent, policy=policy.default)
    assert (received["Subject"], received.get_content().strip()) == (name, text.strip())


def test_a_plain_subject_stays_on_one_line() -> None:
    subject = "Lag of billing " * 10 + "is high"
    assert f"Subject: {subject}\r\n".encode() in compose(TARGET, subject, "").as_bytes()
