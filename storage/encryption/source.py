"""Loading of encryption keys from a file or from the output of a command.

Each line holds one 32-byte key in Base64 or hexadecimal, and the last key is the newest. Empty
lines and lines that start with ``#`` are ignored. The contents of a line never appear in an error
message or log.
"""

import binascii
import os
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.config.text_files import TextError, decode
from kavka.runtime import children
from kavka.storage.encryption.keys import COMMAND, KEY_BYTES, LOCATION, Key

_COMMAND_TIMEOUT: Final = 60  # timeout for the key command
_KEY_HINT: Final = "generate one with `openssl rand -base64 32`"


class KeySource(NamedTuple):
    """The name and value of the setting that supplies the keys."""

    name: str
    value: str


def source_of(config: BrokerConfig) -> KeySource | None:
    """Return the setting that supplies the encryption keys, or None if there is none.

    Raises ConfigError if both a key file and a key command are configured.
    """
    found = [
        KeySource(name, value)
        for name in (LOCATION, COMMAND)
        if (value := config.get_optional_str(name))
    ]
    if len(found) > 1:
        raise ConfigError(LOCATION, f"Only one of {LOCATION} and {COMMAND} can be set", (COMMAND,))
    return found[0] if found else None


def is_repeatable(source: KeySource) -> bool:
    """Return whether loading has no side effects. *Blocks.*

    A pipe can be read only once, and a command may ask a person or a paid service.
    """
    if source.name == COMMAND:
        return False
    with suppress(OSError):  # which loading reports
        path = Path(source.value)
        return not (path.is_fifo() or path.is_char_device())
    return True


def load(source: KeySource) -> list[Key]:
    """Load the keys, oldest first. *Blocks.* Raises ConfigError."""
    if source.name == COMMAND:
        data, where = _output(source.value), f"the output of {source.name}"
    else:
        data, where = _content(source.value), source.value
    return parse(data, source.name, where)


def parse(data: bytes, name: str, where: str) -> list[Key]:
    """Return the keys in ``data``, the contents of a key file, oldest first.

    Raises ConfigError for the setting ``name`` if the contents are invalid. ``where`` names the
    source of the data in the error message.
    """
    keys: dict[bytes, Key] = {}
    with suppress(TextError):  # binary data is reported below, as an invalid key
        data = decode(data).encode()
    for number, line in enumerate(data.splitlines(), 1):
        text = line.lstrip(b"\0").strip()  # a power loss can turn an unsynced key into zeros
        if text and not text.startswith(b"#"):
            secret = _secret(text)
            if secret is None:
                raise ConfigError(
                    name,
                    f"Line {number} of {where} is not a {KEY_BYTES}-byte key in Base64 or "
                    f"hexadecimal: {_KEY_HINT}",
                )
            key = Key(secret)
            keys.pop(key.id, None)
            keys[key.id] = key
    if not keys:
        raise ConfigError(name, f"There is no key in {where}: {_KEY_HINT}")
    return list(keys.values())


def _secret(text: bytes) -> bytes | None:
    try:
        if len(text) == 2 * KEY_BYTES:
            return bytes.fromhex(text.decode())
        secret = binascii.a2b_base64(text.translate(_URL_SAFE) + b"=" * (-len(text) % 4))
    except ValueError:
        return None
    return secret if len(secret) == KEY_BYTES else None


_URL_SAFE: Final = bytes.maketrans(b"-_", b"+/")


def _content(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        raise ConfigError(
            LOCATION, f"{LOCATION}: {path} cannot be read: {error.strerror}"
        ) from None


def _output(command: str) -> bytes:
    import shlex
    import subprocess

    try:
        ended = subprocess.run(
            shlex.split(command),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            env=children.environment(),
            timeout=_COMMAND_TIMEOUT,
            check=False,
        )
    except (OSError, ValueError, subprocess.TimeoutExpired) as error:
        reason = os.strerror(error.errno) if isinstance(error, OSError) and error.errno else error
        raise ConfigError(COMMAND, f"{COMMAND} cannot be run: {reason}") from None
    if ended.returncode:
        stderr = ended.stderr.decode("utf-8", "replace").strip()[-300:]
        raise ConfigError(
            COMMAND, f"{COMMAND} exited with status {ended.returncode}: {stderr or 'no message'}"
        )
    return ended.stdout
