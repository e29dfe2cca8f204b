"""Transaction pages: the transactional IDs, and hanging transactions."""

import time
from typing import Final

import msgspec
from starlette.responses import Response

from kavka.client.admin.transactions import Transaction, describe_transactions
from kavka.management.api.transactions import (
    Abort,
    HangingQuery,
    Termination,
    TransactionQuery,
    abort,
    describe,
    hanging,
    list_,
    terminate,
)
from kavka.management.http.routes import Call, get, post
from kavka.management.http.signature import segment
from kavka.management.problems import problem_of
from kavka.management.web.forms import converted
from kavka.management.web.page import confirmation_page, form_error, page, redirect
from kavka.runtime.texts import tr

_OPEN_STATES: Final = ("Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence")
_STATES: Final = (*_OPEN_STATES, "CompleteCommit", "CompleteAbort", "Empty")


@get("/transactions")
async def transactions(call: Call, query: TransactionQuery) -> Response:
    """List the transactional IDs that the user may describe."""
    found = await list_(call, query)
    described = await describe_transactions(call.cluster, [e.transactional_id for e in found.items])
    details = {name: each for name, each in described.items() if isinstance(each, Transaction)}
    return page(
        call,
        "transactions",
        found=found,
        query=query,
        details=details,
        open_for={name: _open_for(each.state, each.started_ms) for name, each in details.items()},
        states=_STATES,
    )


@get("/transactions/{transaction}")
async def show(call: Call, transaction: str) -> Response:
    """Show one transactional ID."""
    return await _render(call, transaction)


async def _render(call: Call, transaction: str, error: str = "") -> Response:
    found = await describe(call, transaction)
    open_for = _open_for(found.state, found.started_ms)
    return page(call, "transaction", found=found, open_for=open_for, error=error)


@post("/transactions/{transaction}")
async def abort_open(call: Call, transaction: str) -> Response:
    """Abort the transaction that the page showed, after a confirmation."""
    fields = await call.form()
    effect = tr(
        "Consumers that use read_committed will skip this transaction's messages. Its producer is "
        "fenced: if it is still running, it fails and must be restarted. This cannot be undone."
    )
    try:
        shown = converted({"started_ms": fields.get("started_ms")}, Termination)
        await terminate(call, transaction, shown, dry_run=True)
        if confirmation := await confirmation_page(
            call, tr("Abort transaction"), [transaction], effect
        ):
            return confirmation
        await terminate(call, transaction, shown)
    except Exception as failure:
        return await _render(call, transaction, form_error(failure))
    return redirect(f"/transactions/{segment(transaction)}", "aborted")


def _open_for(state: str, started_ms: int | None) -> float | None:
    """Return the age of the open transaction in seconds, or None if there is none."""
    if state not in _OPEN_STATES or started_ms is None:
        return None
    return max(time.time() - started_ms / 1000, 0)


@get("/transactions:hanging")
async def search(call: Call, query: HangingQuery) -> Response:
    """Search for hanging transactions."""
    return await _render_search(call, query)


async def _render_search(call: Call, query: HangingQuery, error: str = "") -> Response:
    found = None
    try:
        found = await hanging(call, query)
    except Exception as failure:
        problem = problem_of(failure)
        if problem is None:
            raise
        error = error or problem.message
    return page(call, "transactions_hanging", found=found, query=query, error=error)


@post("/transactions:hanging")
async def submit(call: Call, query: HangingQuery) -> Response:
    """Abort a hanging transaction after a confirmation."""
    fields = await call.form()
    try:
        named = {name: fields.get(name) for name in Abort.__struct_fields__}
        target = msgspec.convert(named, Abort, strict=False)
        subject = tr(
            "%(topic)s, partition %(partition)s, from offset %(offset)s",
            topic=target.topic,
            partition=target.partition,
            offset=target.start_offset,
        )
        effect = tr(
            "Consumers that use read_committed will skip this transaction's messages in the "
            "partition. This cannot be undone."
        )
        if confirmation := await confirmation_page(
            call, tr("Abort transaction"), [subject], effect
        ):
            return confirmation
        await abort(call, target)
    except Exception as failure:
        return await _render_search(call, query, form_error(failure))
    return redirect(f"/transactions:hanging?minutes={query.minutes}", "aborted")
