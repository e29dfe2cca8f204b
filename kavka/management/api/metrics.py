"""``/metrics``: the Prometheus endpoint. See :mod:`kavka.management.metrics.exposition`."""

import time
from fnmatch import fnmatchcase
from functools import cache, partial
from typing import Final, Literal

import msgspec
from starlette.responses import Response

from kavka.config.siblings import broker_ids
from kavka.management.http.routes import Call, get
from kavka.management.http.visibility import visibility
from kavka.management.metrics.exposition import CONTENT_TYPE, exposition
from kavka.management.metrics.names import DIMENSIONS, SAMPLED_METRICS
from kavka.management.metrics.values import Values
from kavka.management.problems import Problem
from kavka.runtime.texts import tr

_PATTERNS_MAX: Final = 20
_LAG: Final = "messages_remained"


class SchemeQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Naming schemes and consumer groups to include, by default all. Groups may contain ``*``."""

    names: list[Literal["dms", "exporter", "jmx"]] | None = None
    groups: list[str] | None = None
    exclude_groups: list[str] | None = None


@get("/metrics", needs_login=False)
async def metrics(call: Call, query: SchemeQuery) -> Response:
    """Get the metrics of this console's broker in Prometheus format."""
    app = call.app
    is_open = app.config.get_bool("management.metrics.open")
    if call.optional_user is None and not is_open:
        raise Problem(
            401, "NOT_LOGGED_IN", tr("Authentication required: log in or send an API token")
        )
    sample = await app.metrics.sampler.sample()
    lags = len(sample.values.get(_LAG, ()))
    if not is_open:
        sample = (await visibility(call)).filter(sample)
    # Before the user's patterns apply, or they could spell out the name of a hidden group.
    hides_lag = len(sample.values.get(_LAG, ())) < lags
    if query.groups is not None or query.exclude_groups:
        sample = sample._replace(values=_with_groups(sample.values, query))
    siblings = broker_ids(app.config, app.broker_id)[1:]
    text = exposition(
        sample,
        app.cluster_id,
        app.broker_id,
        time.time(),
        query.names,
        siblings,
        app.alarms.problems.current(),
        hides_lag=hides_lag,
    )
    return Response(text, media_type=None, headers={"content-type": CONTENT_TYPE})


def _with_groups(values: Values, query: SchemeQuery) -> Values:
    """Return the values without the series of the groups that ``query`` leaves out."""
    if len(query.groups or ()) + len(query.exclude_groups or ()) > _PATTERNS_MAX:
        raise Problem(400, "INVALID_REQUEST", f"At most {_PATTERNS_MAX} group patterns", "groups")

    @cache
    def is_wanted(group: str) -> bool:
        matches = partial(fnmatchcase, group)
        is_included = query.groups is None or any(map(matches, query.groups))
        return is_included and not any(map(matches, query.exclude_groups or ()))

    return values | {
        name: {key: value for key, value in series.items() if is_wanted(key[0])}
        for name, series in values.items()
        if "group" in DIMENSIONS[SAMPLED_METRICS[name].dimension]
    }
