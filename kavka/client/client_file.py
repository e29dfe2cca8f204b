"""The reader of client files, which may be written for Java's client or for librdkafka.

:mod:`kavka.client.librdkafka_settings` then translates librdkafka's names.
"""

import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from kavka.client.settings import parse_file, read_file_text
from kavka.config import properties
from kavka.runtime.addresses import with_default_port

BROKER_LIST: Final = "metadata.broker.list"
"""librdkafka's other name for ``bootstrap.servers``."""
OTHER_ADDRESSES: Final = "bootstrap.servers.has.others"
"""The private property that is set if a file also names brokers that are not used."""
UNRESOLVED_ADDRESS: Final = "bootstrap.servers.is.unresolved"
"""The private property that is set if a config provider has left the brokers without a host."""

_ADDRESS_NAME: Final = re.compile(r"(?i)(bootstrap.?servers|broker.list)$")
_LIBRDKAFKA_FILES: Final = ("ssl.ca.location", "ssl.certificate.location", "ssl.key.location")
_FILES: Final = ("ssl.truststore.location", "ssl.keystore.location", *_LIBRDKAFKA_FILES)
_CONNECTION_SETTINGS: Final = (
    "basic.auth.",
    "bearer.auth.",
    "bootstrap.servers",
    "console.",
    "sasl.",
    "schema.registry.",
    "security.",
    "ssl.",
)
_PROVIDERS: Final = "config.providers"
_ASSIGNMENT: Final = re.compile(r"(?m)^[ \t]*([a-z.]+)[ \t]*=(.*)$")


def read_client_file(
    path: str, warn: Callable[[str], None], *, prefers_own_directory: bool = False
) -> dict[str, str]:
    """Return the properties in a client file. Raises ConfigError.

    The file may have been copied from another host, along with its stores. A store is therefore
    looked for beside the file: first if ``prefers_own_directory``, and otherwise last.
    """
    text = _in_javas_syntax(read_file_text(path))
    values = {name: value.strip() for name, value in parse_file(path, text).items()}
    if _has_other_addresses(text, servers_in(values)):
        values[OTHER_ADDRESSES] = "true"
    if values.get(_PROVIDERS):
        is_reference = "${" in values.get("bootstrap.servers", "")
        values |= _resolved_references(path, values, warn)
        if is_reference and _lacks_host(values["bootstrap.servers"]):
            values |= {"bootstrap.servers": "", UNRESOLVED_ADDRESS: "true"}
    for name, value in values.items():
        if name.endswith(_FILES) and value:
            values[name] = _locate(value, Path(path).parent, prefers_own_directory)
        elif name in ("bootstrap.servers", BROKER_LIST):
            values[name] = with_default_port(value)
    return values


def servers_in(values: Mapping[str, str]) -> str:
    """Return the brokers that client properties name in either dialect, or an empty text."""
    return values.get("bootstrap.servers") or values.get(BROKER_LIST, "")


def _addresses(servers: str) -> set[str]:
    return set(with_default_port(servers).split(",")) - {""}


def _has_other_addresses(text: str, used: str) -> bool:
    """Return whether another section, or a framework's property, names other brokers."""
    named = (each.value for each in properties.parse(text) if _ADDRESS_NAME.search(each.name))
    return any(_addresses(each) - _addresses(used) for each in named)


def _lacks_host(servers: str) -> bool:
    addresses = _addresses(servers)
    return not addresses or any(each.startswith(":") for each in addresses)


def _in_javas_syntax(text: str) -> str:
    """Escape the backslashes in librdkafka's passwords and paths, where they mean themselves."""
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    names = {match[1] for match in _ASSIGNMENT.finditer(text)}
    literal = ["sasl.username", "sasl.password", *_LIBRDKAFKA_FILES]
    has_javas_key = not names.isdisjoint(("ssl.keystore.location", "ssl.keystore.key"))
    if "ssl.key.location" in names and not has_javas_key:
        literal.append("ssl.key.password")

    def escape(line: re.Match[str]) -> str:
        if not line[1].endswith(tuple(literal)):
            return line[0]
        return re.sub(r"\\(?![:=])", r"\\\\", line[0])  # like kcat, keep these two escapes

    return _ASSIGNMENT.sub(escape, text)


def _resolved_references(
    path: str, values: Mapping[str, str], warn: Callable[[str], None]
) -> dict[str, str]:
    """Return the connection's settings with references such as ``${env:NAME}`` resolved."""
    from kavka.config import providers
    from kavka.config.options import Setting

    settings = {
        name: Setting(name, value, path)
        for name, value in values.items()
        if name.startswith((_PROVIDERS, *_CONNECTION_SETTINGS))
    }
    resolved, errors = providers.resolve(settings, os.environ)
    for error in errors:
        warn(error.message)
    return {name: setting.value.strip() for name, setting in resolved.items()}


def _locate(location: str, directory: Path, prefers_directory: bool) -> str:
    beside = [str(directory / location), str(directory / Path(location).name)]
    candidates = [*beside, location] if prefers_directory else [location, *beside]
    return next(filter(os.path.exists, candidates), location)
