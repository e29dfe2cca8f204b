"""The page that sets the default retention time of the cluster or of an instance."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

from starlette.responses import Response

from kavka.management.api.retention import (
    Retention,
    RetentionChange,
    RetentionEffects,
    change_cluster,
    change_instance,
    of_cluster,
    of_instance,
)
from kavka.management.http.routes import Call, get, post
from kavka.management.http.signature import segment
from kavka.management.web.edits import editable, merge
from kavka.management.web.forms import DURATIONS, converted, parse_amount, split_amount
from kavka.management.web.page import form_error, page, redirect
from kavka.runtime.texts import tr


class _Scope(NamedTuple):
    """The cluster or instance whose retention a page shows."""

    path: str
    crumbs: list[tuple[str, str]]
    describe: Callable[[], Awaitable[Retention]]
    change: Callable[..., Awaitable[RetentionEffects]]


def _cluster(call: Call) -> _Scope:
    crumbs: list[tuple[str, str]] = [("/topics", tr("Topics"))]
    return _Scope(
        "/topics:retention", crumbs, partial(of_cluster, call), partial(change_cluster, call)
    )


def _instance(call: Call, name: str) -> _Scope:
    path = f"/instances/{segment(name)}"
    return _Scope(
        f"{path}/retention",
        [("/instances", tr("Instances")), (path, name)],
        partial(of_instance, call, name),
        partial(change_instance, call, name),
    )


@get("/topics:retention")
async def show_cluster(call: Call) -> Response:
    """Show the cluster's default retention time."""
    return await _render(call, _cluster(call))


@post("/topics:retention")
async def submit_cluster(call: Call) -> Response:
    """Change the cluster's default retention time."""
    return await _submit(call, _cluster(call))


@get("/instances/{instance}/retention")
async def show_instance(call: Call, instance: str) -> Response:
    """Show an instance's default retention time."""
    return await _render(call, _instance(call, instance))


@post("/instances/{instance}/retention")
async def submit_instance(call: Call, instance: str) -> Response:
    """Change an instance's default retention time."""
    return await _submit(call, _instance(call, instance))


async def _render(call: Call, scope: _Scope, error: str = "") -> Response:
    found = await scope.describe()
    values = editable(_inputs(found))
    if error:
        values |= await call.form()
    return page(
        call,
        "retention",
        found=found,
        crumbs=scope.crumbs,
        values=values,
        units=tuple(DURATIONS),
        error=error,
    )


def _inputs(found: Retention) -> dict[str, str]:
    if found.retention_ms is None:
        return {"value": "", "unit": "d"}
    if found.retention_ms < 0:  # in ms, a number typed over it would delete almost everything
        return {"value": "-1", "unit": "d"}
    value, unit = split_amount(found.retention_ms, DURATIONS)
    return {"value": value, "unit": unit}


async def _submit(call: Call, scope: _Scope) -> Response:
    """Change the retention. If that has side effects, show them first."""
    submitted = await call.form()
    try:
        fields, changed = merge(submitted, _inputs(await scope.describe()), ("value", "unit"))
        if not changed:
            return redirect(scope.path, "unchanged")
        ms = parse_amount(fields["value"].strip(), fields["unit"], DURATIONS, "value")
        is_sure = "sure" in fields
        change = converted({"retention_ms": ms, "allow_loss": is_sure}, RetentionChange)
        if not is_sure:
            effects = await scope.change(change, dry_run=True)
            if effects.losses or effects.hidden_topics or effects.overrides or effects.unavailable:
                return page(call, "retention_preview", ms=ms, effects=effects, given=submitted)
        await scope.change(change)
    except Exception as failure:
        return await _render(call, scope, form_error(failure))
    return redirect(scope.path, "changed")
