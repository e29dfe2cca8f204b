"""Values that stand elsewhere: ``${file:/run/secrets.properties:password}`` (KIP-297).

``config.providers`` names who looks them up. Kafka's three that need no other machine are known:
``file`` (an entry of a properties file), ``directory`` (a whole file) and ``env`` (a variable).
What cannot be looked up is an error: in Kafka the text itself becomes the value, say a password.
"""

import os
import re
from collections.abc import Callable, Mapping
from typing import Final

from kavka.config import properties
from kavka.config.option import ConfigError
from kavka.config.options import Setting

_KEY: Final = "config.providers"
_CLASSES: Final = "org.apache.kafka.common.config.provider."
_REFERENCE: Final = re.compile(r"\$\{([A-Za-z0-9_.-]+):(?:([^}]*?):)?([^}]*)\}")


class _NotFound(Exception):
    """What a reference names is not there; the message says why."""


def resolve(
    settings: Mapping[str, Setting], environment: Mapping[str, str]
) -> tuple[dict[str, Setting], list[ConfigError]]:
    """The settings with the values that they refer to, and what is wrong with others."""
    errors: list[ConfigError] = []
    named = settings[_KEY].value.split(",") if _KEY in settings else ()
    known: dict[str, Callable[[str, str], str]] = {}
    for alias in filter(None, map(str.strip, named)):
        prefix = f"{_KEY}.{alias}."
        own = {
            name.removeprefix(prefix): setting.value.strip()
            for name, setting in settings.items()
            if name.startswith(prefix)
        }
        kind = own.get("class", _KINDS.get(alias, ""))
        if kind == _CLASSES + "FileConfigProvider":
            known[alias] = _File(own.get("param.allowed.paths"))
        elif kind == _CLASSES + "DirectoryConfigProvider":
            known[alias] = _Directory(own.get("param.allowed.paths"))
        elif kind == _CLASSES + "EnvVarConfigProvider":
            known[alias] = _Variable(environment, own.get("param.allowlist.pattern"))
        else:
            known[alias] = _nothing  # one complaint is enough
            at = settings.get(f"{prefix}class", settings[_KEY])
            errors.append(
                ConfigError(
                    at.name,
                    f"The provider {alias} of config.providers must be file, directory or env, or "
                    f"have the class of one of these: no other can be loaded ({at.origin})",
                )
            )
    resolved = {}
    for name, setting in settings.items():
        if name != _KEY and not name.startswith(_KEY + "."):
            try:
                value = _REFERENCE.sub(lambda found: _look_up(found, known), setting.value)
            except _NotFound as error:
                message = f"{setting.name} refers to {error} ({setting.origin})"
                errors.append(ConfigError(setting.name, message))
            else:
                resolved[name] = setting._replace(value=value)
    return resolved, errors


def refuse(name: str, value: str) -> None:
    """Raise ConfigError for a value that refers elsewhere, where nobody would look it up."""
    if _REFERENCE.search(value):
        raise ConfigError(
            name,
            f"{name} refers to another place, which is looked up only in the broker's file: give "
            "the value itself",
        )


def _look_up(reference: re.Match[str], known: Mapping[str, Callable[[str, str], str]]) -> str:
    alias, path, key = reference.groups()
    if alias not in known:
        kinds = f"{_KEY}={alias}" if alias in _KINDS else f"a provider {alias} in {_KEY}"
        raise _NotFound(f"${{{alias}:…}}, which needs {kinds}")
    try:
        return known[alias](path or "", key)
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is no text"
        raise _NotFound(f"{path}, which cannot be read: {reason}") from None


def _nothing(_path: str, _key: str) -> str:
    return ""


class _File:
    """An entry of a properties file."""

    def __init__(self, allowed: str | None) -> None:
        self._allowed = allowed

    def __call__(self, path: str, key: str) -> str:
        if not path:
            raise _NotFound("a file without a key: write ${file:PATH:KEY}")
        _check_path(path, self._allowed)
        with open(path, "rb") as file:
            data = file.read()
        try:
            entries = {each.name: each.value for each in properties.parse(properties.decode(data))}
        except properties.PropertiesError as error:
            raise _NotFound(f"{path}, which is no properties file: {error}") from None
        if key not in entries:
            raise _NotFound(f"{key} in {path}, which has no such entry")
        return entries[key]


class _Directory:
    """The whole text of a file in a directory."""

    def __init__(self, allowed: str | None) -> None:
        self._allowed = allowed

    def __call__(self, path: str, key: str) -> str:
        if not path or not key or os.path.basename(key) != key:
            raise _NotFound("no file of a directory: write ${directory:PATH:FILE}")
        _check_path(path, self._allowed)
        with open(os.path.join(path, key), "rb") as file:
            return file.read().decode()


class _Variable:
    """A variable of the environment."""

    def __init__(self, environment: Mapping[str, str], allowed: str | None) -> None:
        self._environment = environment
        self._allowed = allowed

    def __call__(self, _path: str, key: str) -> str:
        if self._allowed is not None and not re.fullmatch(self._allowed, key):
            raise _NotFound(f"the variable {key}, which allowlist.pattern does not let be read")
        if key not in self._environment:
            raise _NotFound(f"the environment variable {key}, which is not set")
        return self._environment[key]


_KINDS: Final = {
    "file": _CLASSES + "FileConfigProvider",
    "directory": _CLASSES + "DirectoryConfigProvider",
    "env": _CLASSES + "EnvVarConfigProvider",
}


def _check_path(path: str, allowed: str | None) -> None:
    """Refuse paths outside those of ``allowed.paths``, which are separated by commas."""
    if allowed is None:
        return
    real = os.path.realpath(path)
    roots = [os.path.realpath(each.strip()) for each in allowed.split(",") if each.strip()]
    if not any(os.path.commonpath((root, real)) == root for root in roots):
        raise _NotFound(f"{path}, which is outside of allowed.paths")
