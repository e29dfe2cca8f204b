"""Key files and key commands, in the formats that users actually produce."""

import base64
import sys
from pathlib import Path

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.storage.encryption.keys import COMMAND, LOCATION, Key
from kavka.storage.encryption.source import load, source_of

ONE, TWO = bytes(range(200, 232)), b"\xfb\xff" * 16
TEXT = {secret: base64.b64encode(secret).decode() for secret in (ONE, TWO)}


def ids(*secrets: bytes) -> list[bytes]:
    return [Key(secret).id for secret in secrets]


def loaded(**settings: str) -> list[bytes]:
    config = BrokerConfig({f"log.encryption.key.{name}": settings[name] for name in settings})
    source = source_of(config)
    assert source is not None
    return [key.id for key in load(source)]


@pytest.mark.parametrize(
    "content",
    [
        f"{TEXT[ONE]}\n{TEXT[TWO]}\n",
        f"# of 2026\n{TEXT[ONE]}\n\n  {TEXT[TWO]}  ",
        f"\ufeff{TEXT[ONE]}\r\n{TEXT[TWO]}\r\n",
        f"{ONE.hex()}\n{TWO.hex().upper()}\n",
        f"{TEXT[ONE].rstrip('=')}\n{TEXT[TWO].replace('+', '-').replace('/', '_')}\n",
        f"{TEXT[TWO]}\n{TEXT[ONE]}\n{TEXT[TWO]}\n",
    ],
    ids=["plain", "comments", "windows", "hexadecimal", "of a url", "a key again"],
)
def test_the_last_key_is_the_newest(tmp_path: Path, content: str) -> None:
    (tmp_path / "keys").write_text(content)
    assert loaded(location=str(tmp_path / "keys")) == ids(ONE, TWO)


def test_zeros_in_place_of_an_appended_key_are_skipped(tmp_path: Path) -> None:
    path, torn = tmp_path / "keys", f"{TEXT[ONE]}\n" + "\0" * 45
    path.write_text(torn)
    assert loaded(location=str(path)) == ids(ONE)
    path.write_text(f"{torn}{TWO.hex()}\n")
    assert loaded(location=str(path)) == ids(ONE, TWO)
    for zeros in ("\0", "\0" * 46):  # the file had no final line end
        path.write_text(f"\ufeff{TEXT[ONE]}{zeros}")
        assert loaded(location=str(path)) == ids(ONE)


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16", "utf-16-le", "utf-16-be"])
def test_a_file_in_another_encoding_is_named_with_the_remedy(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "keys"
    path.write_text(f"# Schlüssel\n{TEXT[ONE]}\n", encoding)
    with pytest.raises(ConfigError, match="save the file as UTF-8") as caught:
        loaded(location=str(path))
    assert str(path) in caught.value.message
    assert "generate" not in caught.value.message  # a new key would not open the records


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "There is no key in"),
        (b"# later\n", "There is no key in"),
        (TEXT[ONE].encode() + b"\nmy password\n", "Line 2 of"),
        (base64.b64encode(ONE[:16]), "Line 1 of"),
        (b"z" * 64, "Line 1 of"),
    ],
)
def test_an_invalid_key_is_reported_without_showing_it(
    tmp_path: Path, content: bytes, reason: str
) -> None:
    path = tmp_path / "keys"
    path.write_bytes(content)
    with pytest.raises(ConfigError, match=reason) as caught:
        loaded(location=str(path))
    assert str(path) in caught.value.message
    assert "openssl rand -base64 32" in caught.value.message
    assert "password" not in caught.value.message


def test_a_missing_key_file_is_a_config_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cannot be read: No such file"):
        loaded(location=str(tmp_path / "keys"))


def test_keys_can_come_from_a_command() -> None:
    program = f"{sys.executable} -c 'print(\"{TEXT[ONE]}\")'"
    assert loaded(command=program) == ids(ONE)


@pytest.mark.parametrize(
    ("program", "reason"),
    [
        ("/no/such/program", "cannot be run: No such file"),
        ("'", "cannot be run: No closing quotation"),
        (
            f"{sys.executable} -c 'import sys; sys.exit(\"locked\")'",
            "exited with status 1: locked",
        ),
        (f"{sys.executable} -c ''", "There is no key in the output of"),
    ],
)
def test_a_failing_key_command_is_a_config_error(program: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason) as caught:
        loaded(command=program)
    assert COMMAND in caught.value.message


def test_setting_both_key_sources_is_rejected() -> None:
    with pytest.raises(ConfigError, match=f"Only one of {LOCATION} and {COMMAND}"):
        loaded(location="a", command="b")
    assert source_of(BrokerConfig()) is None
