"""The order in which series get the limited room of a history."""

from collections.abc import Iterator, Sequence
from itertools import chain, zip_longest
from typing import Final

from kavka.management.metrics.names import (
    BROKER,
    DIMENSIONS,
    GROUP,
    INSTANCE,
    SAMPLED_METRICS,
    TOPIC,
)
from kavka.management.metrics.values import Key, Values

Series = tuple[str, Key]

_IN_USE_SECONDS: Final = 3_600
_SIGNS_OF_USE: Final = {"topic": "topic_messages", "group": "consumer_messages_consumed"}


class Ranking:
    """The topics and groups that are in use: their messages or offsets changed within an hour."""

    def __init__(self) -> None:
        self._last: Values = {}
        self._used_at: dict[tuple[str, str], float] = {}

    def ranked(self, at: float, values: Values, details: Sequence[str]) -> Iterator[Series]:
        """Return the series of the instance, brokers, topics and groups, and then of ``details``.

        Topics and groups take turns, so that neither can crowd out the other. Those in use come
        first, and their details then take turns with the idle ones.
        """
        self._used_at = {each: t for each, t in self._used_at.items() if at - t < _IN_USE_SECONDS}
        for kind, metric in _SIGNS_OF_USE.items():
            last, now = self._last.get(metric, {}), values.get(metric, {})
            self._used_at |= {
                (kind, key[0]): at for key in now if last.get(key, now[key]) != now[key]
            }
            self._last[metric] = now

        def series(dimension: str, in_use: bool | None = None) -> Iterator[Series]:
            names = [name for name, each in SAMPLED_METRICS.items() if each.dimension == dimension]
            for key in dict.fromkeys(key for name in names for key in values.get(name, ())):
                if in_use is None or in_use == (
                    (DIMENSIONS[dimension][0], key[0]) in self._used_at
                ):
                    yield from ((name, key) for name in names if key in values.get(name, ()))

        def in_turns(*sources: Iterator[Series]) -> Iterator[Series]:
            return filter(None, chain.from_iterable(zip_longest(*sources)))

        return chain(
            series(INSTANCE),
            series(BROKER),
            in_turns(series(GROUP, True), series(TOPIC, True)),
            in_turns(
                series(GROUP, False),
                series(TOPIC, False),
                chain(*(series(each, True) for each in details)),
            ),
            *(series(each, False) for each in details),
        )
