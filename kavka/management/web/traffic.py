"""The traffic table on the broker pages.

It shows mean rates over several periods, and a broker's share of the cluster's traffic.
"""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.management.http.routes import Call
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.management.metrics.sampler import Sample

_MINUTE: Final = 60
_COUNTERS: Final = {
    "messages_in": tr("Messages in"),
    "bytes_in": tr("Bytes in"),
    "bytes_out": tr("Bytes out"),
}


class Rates(NamedTuple):
    """A row of the traffic table: the per-second rates of one metric. Unknown values are None."""

    title: str
    is_bytes: bool
    means: list[float | None]  # over 1, 5 and 15 minutes, and since the broker started
    share: float | None  # percentage of the cluster's rate in the last minute


async def traffic(call: Call, brokers: Sequence[int], everyone: Sequence[int]) -> list[Rates]:
    """Return the rows of the traffic table, with the rates summed over ``brokers``.

    ``everyone`` lists all brokers of the cluster, and is used to compute the share of ``brokers``.
    """
    sample = await call.sample()
    rows = []
    for counter, title in _COUNTERS.items():
        metric = f"broker_{counter}_rate"
        latest = sample.values.get(metric, {})
        own, total = (_sum(latest.get((str(b),)) for b in each) for each in (brokers, everyone))
        history = [await _minutes(call, metric, each, int(sample.reading.at)) for each in brokers]
        means = [
            own,
            *(_sum(mean_of_last(each, minutes) for each in history) for minutes in (5, 15)),
            _sum(_since_start(sample, each, counter) for each in brokers),
        ]
        share = 100 * own / total if own is not None and total else None
        rows.append(Rates(title, counter != "messages_in", means, share))
    return rows


async def _minutes(call: Call, metric: str, broker: int, now: int) -> list[float | None]:
    _, points = await call.app.metrics.points(
        metric, (str(broker),), now - 16 * _MINUTE, now, _MINUTE
    )
    return [value for _, value in points]


def mean_of_last(values: Sequence[float | None], minutes: int) -> float | None:
    """Return the mean of the last ``minutes`` per-minute values, or None if any is missing.

    A final None is skipped, because the current minute may not have been recorded yet.
    """
    if values and values[-1] is None:
        values = values[:-1]
    total = _sum(values[-minutes:]) if len(values) >= minutes else None
    return None if total is None else total / minutes


def _since_start(sample: "Sample", broker: int, counter: str) -> float | None:
    """Return a counter's mean rate since the broker started.

    Only the partitions that the broker still hosts are counted.
    """
    reading = sample.reading.brokers.get(broker)
    if reading is None or (seconds := sample.reading.at - reading.counted.started_ms / 1000) <= 0:
        return None
    total: int = sum(getattr(each, counter) for each in reading.partitions.values())
    return total / seconds


def _sum(values: Iterable[float | None]) -> float | None:
    known = []
    for value in values:
        if value is None:
            return None
        known.append(value)
    return sum(known)
