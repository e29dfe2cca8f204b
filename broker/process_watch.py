"""The watch over a ``kavka serve`` process, for what a single health request cannot see."""

import asyncio
import logging
from contextlib import ExitStack
from functools import partial
from importlib import import_module
from typing import Final, Protocol

from kavka.broker.context import Broker
from kavka.broker.health.crashes import begin_run, end_run
from kavka.broker.health.package import PackageFiles
from kavka.broker.health.transactions import OpenTransactions
from kavka.broker.requests.deferred import run_in_background
from kavka.runtime.logged_errors import LoggedErrors
from kavka.runtime.standing_problems import EVENT_SECONDS, Kind
from kavka.runtime.supervision import FatalError, start_restarting

_CHECK_SECONDS: Final = 30.0
_CLIENTS_FIRST_SECONDS: Final = 0.2  # lets the clients that waited for startup go first


class _Server(Protocol):
    fatal_error: FatalError | None

    @property
    def broker(self) -> Broker: ...

    @property
    def failed(self) -> asyncio.Event: ...


async def watch_process(server: _Server) -> None:
    """Watch a serving broker. Cancel this task when the broker is about to stop."""
    broker = server.broker
    begin_run(broker)
    broker.logs.mover.on_failed = partial(_report_failed_move, broker)
    with ExitStack() as stack:
        errors = LoggedErrors(broker.problems)
        logging.getLogger().addHandler(errors)
        stack.callback(logging.getLogger().removeHandler, errors)
        stack.callback(start_restarting(partial(_check_periodically, broker)).cancel)
        if not broker.config.embedded:
            from kavka.broker.console_host.planned_stops import record_start

            stack.callback(start_restarting(partial(record_start, broker)).cancel)
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:  # the broker is about to stop
            _record_end(server)
            raise


def _report_failed_move(broker: Broker, reason: str) -> None:
    broker.problems.set(Kind.MOVE_FAILED, [reason], seconds=EVENT_SECONDS)


def _record_end(server: _Server) -> None:
    broker = server.broker
    run_in_background(broker, end_run(broker, server.fatal_error))
    if not server.failed.is_set() and not broker.config.embedded:
        from kavka.broker.console_host.planned_stops import record_stop

        run_in_background(broker, record_stop(broker))


async def _check_periodically(broker: Broker) -> None:
    await asyncio.sleep(_CLIENTS_FIRST_SECONDS)
    # The code that reports a replaced package must not come from the replacement.
    import_module("kavka.broker.handlers.k30007_describe_health")
    package = PackageFiles()
    transactions = OpenTransactions(broker)
    while True:
        transactions.check()
        broker.problems.set(Kind.PACKAGE_REPLACED, await asyncio.to_thread(package.changes))
        await asyncio.sleep(_CHECK_SECONDS)
