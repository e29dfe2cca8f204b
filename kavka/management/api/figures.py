"""``/figures``: the 35 instance metrics, with their dimensions, current values and history.

::

    GET /figures                                        metrics and their dimensions
    GET /figures/now?names=group_msgs,current_topics    current values of all visible series
    GET /figures/topic_messages_in_rate?topic=orders&from=1760000000&to=…&step=60
"""

import time
from typing import Annotated, Final, Literal

import msgspec

from kavka.management.http.routes import Call, get
from kavka.management.http.time_parameters import TIME_IN_SECONDS
from kavka.management.http.visibility import visibility, visible_sample
from kavka.management.metrics.names import DIMENSIONS, METRICS, SAMPLED_METRICS, Metric
from kavka.management.metrics.values import Key
from kavka.management.problems import Problem

_HOUR: Final = 3_600

Seconds = Annotated[int, msgspec.Meta(ge=0, le=1 << 40), TIME_IN_SECONDS]


class MetricCatalog(msgspec.Struct):
    """All metrics, and the resource IDs that currently exist in each dimension."""

    figures: list[dict[str, str]]
    dimensions: dict[str, list[dict[str, str]]]


@get("/figures")
async def tree(call: Call) -> MetricCatalog:
    """List the metrics and their dimensions."""
    sample = await visible_sample(call)
    by_dimension: dict[str, set[Key]] = {dimension: set() for dimension in DIMENSIONS}
    for name, series in sample.values.items():
        by_dimension[SAMPLED_METRICS[name].dimension].update(series)
    return MetricCatalog(
        [each._asdict() for each in METRICS.values()],
        {
            dimension: [dict(zip(DIMENSIONS[dimension], key, strict=True)) for key in sorted(keys)]
            for dimension, keys in by_dimension.items()
        },
    )


class MetricQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Names of the metrics to return, by default all."""

    names: list[str] | None = None


class SeriesValue(msgspec.Struct):
    """Value of one series, identified by its dimension values."""

    of: dict[str, str]
    value: float


class CurrentMetrics(msgspec.Struct):
    """Metric values at one time, given as a Unix timestamp in seconds."""

    at: int
    age_seconds: float
    figures: dict[str, list[SeriesValue]]


@get("/figures/now")
async def now(call: Call, query: MetricQuery) -> CurrentMetrics:
    """Get the latest metric values and their age."""
    metrics = [_metric(name) for name in (METRICS if query.names is None else query.names)]
    sample = await visible_sample(call)
    return CurrentMetrics(
        int(sample.reading.at),
        round(time.time() - sample.reading.at, 1),
        {
            metric.name: [
                SeriesValue(dict(zip(DIMENSIONS[metric.dimension], key, strict=True)), value)
                for key, value in sample.values.get(metric.name, {}).items()
            ]
            for metric in metrics
        },
    )


class SeriesQuery(
    msgspec.Struct, forbid_unknown_fields=True, rename={"since": "from", "until": "to"}
):
    """Query that selects one series of a metric, and a time range in Unix seconds.

    ``broker``, ``topic``, ``partition`` and ``group`` identify the series. Set only the ones that
    apply to the metric. For example, a per-partition metric needs ``topic`` and ``partition``.
    """

    broker: str | None = None
    topic: str | None = None
    partition: str | None = None
    group: str | None = None
    since: Seconds | None = None
    until: Seconds | None = None
    step: Literal[60, 300, 3600] | None = None


class SeriesHistory(msgspec.Struct):
    """Time series with one point every ``step`` seconds.

    Each point is a timestamp and a value. The value is null if none was recorded.
    """

    figure: str
    unit: str
    step: int
    points: list[tuple[int, float | None]]


@get("/figures/{name}")
async def history(call: Call, name: str, query: SeriesQuery) -> SeriesHistory:
    """Get the history of one series. Without ``from``, the range is the last hour."""
    metric = _metric(name)
    key = _key(metric, query)
    if not (await visibility(call)).allows(metric.name, key):
        raise Problem(404, "RESOURCE_NOT_FOUND", "Series not found")
    until = int(time.time()) if query.until is None else query.until
    since = until - _HOUR if query.since is None else query.since
    step, points = await call.app.metrics.points(metric.name, key, since, until, query.step)
    if all(value is None for _, value in points):
        current = (await call.sample()).values.get(name, {})
        if key and key not in current:
            raise Problem(404, "RESOURCE_NOT_FOUND", "Series not found")
    return SeriesHistory(metric.name, metric.unit, step, points)


def _metric(name: str) -> Metric:
    metric = SAMPLED_METRICS.get(name)
    if metric is None:
        raise Problem(
            404, "RESOURCE_NOT_FOUND", f"Unknown metric {name!r}. GET /figures lists the metrics"
        )
    return metric


def _key(metric: Metric, query: SeriesQuery) -> Key:
    parts = DIMENSIONS[metric.dimension]
    labels = [getattr(query, part) for part in parts]
    if None in labels:
        missing = parts[labels.index(None)]
        raise Problem(
            400,
            "INVALID_REQUEST",
            f"Metric {metric.name} requires the parameters {', '.join(parts)}",
            missing,
        )
    return tuple(labels)
