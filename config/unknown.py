"""Names that this broker does not have: what was meant by them, and which ones stop a start."""

from collections.abc import Iterable, Mapping
from typing import Final

from kavka.config import kafka_table
from kavka.config.option import ConfigError
from kavka.config.options import BROKER_OPTIONS, DYNAMIC_ONLY_OPTIONS, Setting, base_name

_REQUIRED: Final = "zookeeper.connect"
"""Kafka does not start without it; here a broker would be alone that belongs to a cluster."""


def refusals(unread: Iterable[Setting], given: Mapping[str, Setting]) -> list[ConfigError]:
    """Errors for settings that this broker does not have and must not ignore."""
    errors = []
    for setting in unread:
        name = base_name(setting.name) or setting.name
        known = kafka_table.find(name)
        if known is not None and known.refuses(setting.value):
            message = f"{setting.name}={setting.value.strip()} cannot be ignored: {known.reason}"
            errors.append(ConfigError(setting.name, f"{message} ({setting.origin})"))
        elif known is None and _REQUIRED not in given and suggestion(name) == _REQUIRED:
            message = f"{setting.name} is no setting; did you mean {_REQUIRED}?"
            errors.append(ConfigError(setting.name, f"{message} ({setting.origin})"))
    return errors


def suggestion(name: str) -> str | None:
    """The setting that a name is a typing error of, if it looks like one."""
    if name in DYNAMIC_ONLY_OPTIONS:
        return None
    return meant_among(name, (*kafka_table.UNREAD, *BROKER_OPTIONS))


def meant_among(name: str, names: Iterable[str]) -> str | None:
    """The one of ``names`` that differs from a name by no more than a typing error."""
    from difflib import get_close_matches

    plain = {_plain(known): known for known in names}
    wanted = _plain(name)
    if wanted in plain:  # log_dirs, logDirs
        return plain[wanted]
    slips = 1 if len(wanted) < 8 else 2
    near = [
        (slips_between(wanted, each), abs(len(wanted) - len(each)), each)
        for each in get_close_matches(wanted, plain, n=5)
    ]
    best = min(near, default=(slips + 1, 0, ""))
    return plain[best[2]] if best[0] <= slips else None


def _plain(name: str) -> str:
    return "".join(char for char in name.lower() if char.isalnum())


def slips_between(one: str, other: str) -> int:
    """How many letters are missing, too many, wrong or swapped with their neighbour."""
    before: list[int] = []
    row = list(range(len(other) + 1))
    for i, char in enumerate(one, 1):
        before, last, row = row, before, [i]
        for j, wanted in enumerate(other, 1):
            cost = min(before[j] + 1, row[j - 1] + 1, before[j - 1] + (char != wanted))
            if i > 1 and j > 1 and char == other[j - 2] and one[i - 2] == wanted:
                cost = min(cost, last[j - 2] + 1)
            row.append(cost)
    return row[-1]
