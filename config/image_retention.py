"""The rule that a container deletes no records sooner than a settings file that is not read says.

A variable, an argument or the file that the command names may still choose another retention.
"""

import math
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from kavka.config import kafka_defaults
from kavka.config.broker import BrokerConfig
from kavka.config.image_security import Unapplied
from kavka.config.option import ConfigError
from kavka.config.options import Setting

_HOURS: Final = "log.retention.hours"
_TIMES: Final = frozenset({"log.retention.ms", "log.retention.minutes", _HOURS})
_POLICY: Final = "log.cleanup.policy"


def require(config: BrokerConfig, unread: Iterable[Unapplied], chosen: Collection[str]) -> None:
    """Raise ConfigError if one of ``unread`` would keep records that the broker deletes.

    ``chosen`` are the settings of the variables, the arguments and the command's file.
    """
    if not _deletes(config):
        return
    problems = [
        f"{setting.name} ({setting.origin}): {each.reason}"
        for each in unread
        for setting in _keeping_more(config, each.settings, chosen)
    ]
    if problems:
        title = "The broker does not start, because it would delete records that a file keeps:"
        advice = "To let it delete them, choose another value with a variable, or remove that file"
        raise ConfigError("", "\n  ".join((title, *problems, advice)))


def _keeping_more(
    config: BrokerConfig, settings: Iterable[Setting], chosen: Collection[str]
) -> Iterator[Setting]:
    by_key = {each.key: each for each in settings if each.key in (*_TIMES, _POLICY)}
    try:
        wanted = BrokerConfig({key: each.value for key, each in by_key.items()})
    except ConfigError:  # such as a template
        return
    if _POLICY not in chosen and not _deletes(wanted):
        yield by_key[_POLICY]
    time = by_key.get(wanted.effective_synonym("log.retention.ms"))
    if time is None or _is_from_sample(time) or not _TIMES.isdisjoint(chosen):
        return
    if _lifetime_ms(wanted) > _lifetime_ms(config):
        yield time


def _is_from_sample(time: Setting) -> bool:
    """Return whether a retention is the one in Kafka's sample files, which no user has chosen."""
    return time.key == _HOURS and time.value.strip() == str(kafka_defaults.DEFAULTS[_HOURS])


def _deletes(config: BrokerConfig) -> bool:
    return "delete" in config.get_list(_POLICY)


def _lifetime_ms(config: BrokerConfig) -> float:
    return math.inf if config.retention_ms < 0 else config.retention_ms
