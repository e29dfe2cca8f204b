"""The choice of the stored dynamic settings to apply when some conflict with other settings.

A dynamic setting is validated when it is set, but only against one broker's file at that time.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from kavka.config.listeners import LISTENER_SETTINGS
from kavka.config.option import ConfigError


class Layers(NamedTuple):
    """The dynamic settings of all brokers, and those of one broker."""

    default: Mapping[str, str]
    broker: Mapping[str, str]


class Rejected(NamedTuple):
    """Stored settings that a broker cannot apply. An undecryptable secret has an empty value."""

    per_broker: bool
    values: Mapping[str, str]
    reason: str


class _Group(NamedTuple):
    """Settings that are applied together or not at all."""

    per_broker: bool
    values: Mapping[str, str]


def resolve(
    stored: Layers, previous: Layers, check: Callable[[Layers], object]
) -> tuple[Layers, list[Rejected]]:
    """Return the settings that can be applied together, and the others.

    ``check`` raises ConfigError for a conflict. The broker's own settings win over the defaults.
    A rejected setting keeps its ``previous`` value, because the file's could delete records.
    """
    selection = _Selection(check)
    waiting = [*_groups(True, stored.broker), *_groups(False, stored.default)]
    rejected = selection.add(waiting)
    while len(rejected) < len(waiting):  # one setting may have needed a later one
        waiting = [_Group(each.per_broker, each.values) for each in rejected]
        rejected = selection.add(waiting)
    for each in rejected:
        layer = previous.broker if each.per_broker else previous.default
        kept = {name: layer[name] for name in each.values if name in layer}
        selection.add([_Group(each.per_broker, kept)])
    return selection.applied, rejected


def _groups(per_broker: bool, values: Mapping[str, str]) -> Iterator[_Group]:
    if listeners := {name: values[name] for name in LISTENER_SETTINGS if name in values}:
        yield _Group(per_broker, listeners)
    for name in sorted(values.keys() - listeners.keys()):
        yield _Group(per_broker, {name: values[name]})


class _Selection:
    """A growing set of settings without conflicts."""

    def __init__(self, check: Callable[[Layers], object]) -> None:
        self._check = check
        self.applied = Layers({}, {})

    def add(self, groups: Sequence[_Group]) -> list[Rejected]:
        """Add the groups that fit, and return the others. Bisection keeps the checks few."""
        default = dict(self.applied.default)
        broker = dict(self.applied.broker)
        for each in groups:
            (broker if each.per_broker else default).update(each.values)
        try:
            self._check(Layers(default, broker))
        except ConfigError as error:
            if len(groups) <= 1:
                return [Rejected(*each, error.message) for each in groups]
            middle = len(groups) // 2
            return self.add(groups[:middle]) + self.add(groups[middle:])
        self.applied = Layers(default, broker)
        return []
