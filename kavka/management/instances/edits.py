"""The edits of the first broker's properties file that a new broker of an instance inherits."""

from collections.abc import Mapping, Sequence
from typing import Final

from kavka.config.listeners import ALL_INTERFACES, SCHEMA_REGISTRY_SETTING, entries_by_name
from kavka.runtime.addresses import split_port

Settings = Mapping[str, str]

_OWN: Final = frozenset(
    {
        "advertised.host.name",
        "advertised.listeners",
        "advertised.port",
        "broker.id",
        "broker.machine",
        "broker.rack",
        "host.name",
        "listeners",
        "log.dir",
        "log.dirs",
        "management.listener",
        "metadata.log.dir",
        "node.id",
        "port",
        SCHEMA_REGISTRY_SETTING,
    }
)
"""The ids, addresses, racks and directories, which each broker has for itself."""


def with_edits(
    generated: Settings, edited: Settings, originals: Sequence[Settings]
) -> dict[str, str]:
    """Return a new broker's ``generated`` settings, with the user's edits of another file.

    ``edited`` holds that file's settings. It began as one of the ``originals``, which differ in the
    instance's size at that time. A deleted line is an edit too.
    """
    original = max(originals, key=lambda each: len(each.items() & edited.items()))
    deleted = original.keys() - edited.keys() - _OWN
    settings = {name: value for name, value in generated.items() if name not in deleted}
    for name, value in edited.items():
        if name not in _OWN and value != original.get(name):
            settings[name] = value
    if edited.get("listeners", original["listeners"]) != original["listeners"]:
        settings["listeners"] = _edited_listeners(generated, edited, original)
    return settings


def _edited_listeners(generated: Settings, edited: Settings, original: Settings) -> str:
    """Return the generated listeners, as the user has renamed them or confined them to a host.

    The name selects the security protocol, so a generated listener could admit everyone.
    """
    before = entries_by_name(original["listeners"])
    after = entries_by_name(edited["listeners"])
    added = [name for name in after if name not in before]
    entries = []
    for name, entry in entries_by_name(generated["listeners"]).items():
        successor = name
        if name not in after:
            if not added:
                continue
            same_port = [each for each in added if _port(after[each]) == _port(before[name])]
            successor = (same_port or added)[0]
            added.remove(successor)
        host = _host(after[successor])
        is_wildcard = host.strip("[]") in ("", *ALL_INTERFACES)  # would need an advertised address
        if is_wildcard or host == _host(before[name]):
            host = _host(entry)
        entries.append(f"{successor}://{host}:{_port(entry)}")
    return ",".join(entries)


def _host(entry: str) -> str:
    host, _ = split_port(entry.partition("://")[2])
    return host


def _port(entry: str) -> str:
    _, port = split_port(entry)
    return port
