"""Listener overrides that only add external addresses to the listeners of a broker's file.

Public access stores complete values of ``listeners`` and its companions, because earlier releases
understand nothing else. These would hide every later edit of the file. So the file's values at that
time are kept as the overrides' *base*, and a starting broker merges the edits since then into them.
"""

from collections.abc import Mapping
from typing import Final

from kavka.config.broker import BrokerConfig
from kavka.config.listeners import LISTENER_SETTINGS, entries_by_name
from kavka.config.profiles import CROSS_VPC, PUBLIC

type Values = Mapping[str, str]

_EXTERNAL: Final = (*PUBLIC, CROSS_VPC)
_BOUND, _ADVERTISED, _PROTOCOLS = LISTENER_SETTINGS


def values_of(config: BrokerConfig) -> dict[str, str]:
    """Return the effective listener settings, with their fallbacks written out."""
    return {
        _BOUND: ",".join(map(str, config.listeners)),
        _ADVERTISED: ",".join(map(str, config.advertised_listeners)),
        _PROTOCOLS: config.get_str(_PROTOCOLS),
    }


def file_values(config: BrokerConfig) -> dict[str, str]:
    """Return the listener settings that the broker would have without dynamic settings."""
    return values_of(config.with_dynamic({}, {}))


def extends(overrides: Values, base: Values) -> bool:
    """Return whether ``overrides`` bind the listeners of ``base``, apart from external ones."""
    return _BOUND in overrides and _internal(overrides[_BOUND]) == _internal(base.get(_BOUND, ""))


def hidden(overrides: Values, file: Values) -> list[str]:
    """Return the listener settings whose override changes more than external listeners."""
    stored = (name for name in LISTENER_SETTINGS if name in overrides)
    return [name for name in stored if _internal(overrides[name]) != _internal(file[name])]


def _add_nothing(overrides: Values, file: Values) -> bool:
    """Return whether the broker has the same listeners with ``overrides`` as without."""
    values = {**file, **overrides}
    listeners = entries_by_name(values[_BOUND])
    protocols = entries_by_name(values[_PROTOCOLS])
    file_protocols = entries_by_name(file[_PROTOCOLS])
    return (
        listeners == entries_by_name(file[_BOUND])
        and entries_by_name(values[_ADVERTISED]) == entries_by_name(file[_ADVERTISED])
        and all(protocols.get(name) == file_protocols.get(name) for name in listeners)
    )


def without_leftovers(config: BrokerConfig, overrides: Values) -> Values:
    """Return new ``overrides`` without the listener settings, if they end external access."""
    file = file_values(config)
    before = config.dynamic_broker
    had_external = extends(before, file) and _names(before[_BOUND]) > _names(file[_BOUND])
    if had_external and _add_nothing(overrides, file) and not hidden(overrides, file):
        return {name: text for name, text in overrides.items() if name not in LISTENER_SETTINGS}
    return overrides


def rebase(overrides: Values, base: Values, file: Values) -> dict[str, str]:
    """Return the listener overrides with the edits that turned ``base`` into ``file``."""
    merged = {
        name: _merge(overrides[name], base.get(name, ""), file[name])
        for name in LISTENER_SETTINGS
        if name in overrides
    }
    for listener in merged.get(_ADVERTISED, {}).keys() - merged[_BOUND].keys():
        del merged[_ADVERTISED][listener]
    return {name: ",".join(entries.values()) for name, entries in merged.items()}


def _merge(override: str, base: str, file: str) -> dict[str, str]:
    """Return the entries of ``file``, with the changes that ``override`` made to ``base``."""
    ours, original, merged = map(entries_by_name, (override, base, file))
    for listener in original.keys() - ours.keys():
        merged.pop(listener, None)
    merged.update({name: entry for name, entry in ours.items() if entry != original.get(name)})
    return merged


def _internal(text: str) -> dict[str, str]:
    return {name: entry for name, entry in entries_by_name(text).items() if name not in _EXTERNAL}


def _names(text: str) -> set[str]:
    return set(entries_by_name(text))
