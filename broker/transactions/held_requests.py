"""Requests that wait briefly while their transactional id is busy.

EndTxn gets its response before the markers are written, so a producer's next request usually finds
its id busy for a few more milliseconds. Kafka responds with CONCURRENT_TRANSACTIONS, after which
clients sleep for up to 100 ms.

Holding decides nothing: a request is checked only when it is released, as if it had arrived then.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kavka.broker.coordination.timers import CallLater, TimerHandle
from kavka.broker.transactions.transaction import Transaction

HOLD_SECONDS: Final = 0.1
HELD_PER_ID_MAX: Final = 8

type Resume = Callable[[], None]


class HeldRequests:
    """The held requests of each transactional id, in the order of their arrival."""

    def __init__(self, call_later: CallLater) -> None:
        self._call_later = call_later
        self._held: dict[Transaction, dict[Resume, TimerHandle]] = {}

    def hold(self, transaction: Transaction, resume: Resume) -> None:
        """Call ``resume`` on release or after ``HOLD_SECONDS``, or at once if too many are held."""
        held = self._held.setdefault(transaction, {})
        if len(held) >= HELD_PER_ID_MAX:
            resume()
            return
        held[resume] = self._call_later(HOLD_SECONDS, partial(self._resume, transaction, resume))

    def release(self, transaction: Transaction) -> None:
        """Resume the oldest requests of a transactional id, until one makes it busy again."""
        while transaction in self._held and not transaction.busy:
            self._resume(transaction, next(iter(self._held[transaction])))

    def _resume(self, transaction: Transaction, resume: Resume) -> None:
        held = self._held[transaction]
        held.pop(resume).cancel()
        if not held:
            del self._held[transaction]
        resume()
