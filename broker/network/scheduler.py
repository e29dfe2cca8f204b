"""The scheduler, which shares the event loop's time between clients.

All work for clients is done in *turns*: reading and handling requests, sending large responses,
accepting connections, TLS handshakes and the slices of long requests. An iteration of the event
loop has a time budget for turns. Timers, tasks and replica fetchers run between iterations, so they
never wait for long.

While the budget lasts, a turn starts at once. After that, turns wait in a weighted fair queue, and
their connections are not read, so that TCP slows the clients down. Each *lane* (a kind of work) has
a share of the time, which its waiting clients divide equally. Time that one lane does not use goes
to the others. A client that uses less than its part hardly waits at all.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from itertools import count
from typing import Final

from kavka.broker.network import lanes
from kavka.broker.network.saturation import ClientName, Saturation
from kavka.runtime.time_slicing import SLICE_SECONDS, SlicedWork, run_slice

type Turn = Callable[[float], None]
"""Does some work, and stops at the first opportunity after the given monotonic time."""

BUDGET_SECONDS: Final = 0.003  # for the turns of one iteration
TURN_SECONDS: Final = 0.001  # for one turn, while others are waiting

# If work outside of turns makes the iterations long, the budget grows so that clients advance.
_BUDGET_PER_OTHER_WORK: Final = 0.25
_BUDGET_SECONDS_MAX: Final = 0.02

_SMALL_COST: Final = 0.0001  # seconds for an ordinary request
_RESTED_COST: Final = 0.00001  # lets a small lane pass a crowd that has just become active
# One long turn may not be the client's fault: the process was preempted, or collected garbage.
_COST_GROWTH_MAX: Final = 4
_GOLDEN_RATIO: Final = 1.618033988749895  # the fractions of its multiples are evenly spread


class Account:
    """The scheduling state of a connection, or of anything else that takes turns."""

    __slots__ = ("lane", "last_turn", "turn_cost")

    def __init__(self, lane: lanes.Lane, turn_cost: float = _SMALL_COST) -> None:
        self.lane = lane
        self.turn_cost = turn_cost  # seconds, as a moving average of the turns that were queued
        self.last_turn = math.inf  # in the queue's virtual time

    @property
    def client_name(self) -> ClientName | None:
        """The client that this account's time is reported under, if any."""
        return None


class Scheduler:
    """The time budget and the queue of turns of one broker. Owned by the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, now: Callable[[], float]) -> None:
        self.saturation = Saturation(now)
        self._loop = loop
        self._now = now
        # A callback per iteration would slow an unsaturated broker. The budget is therefore renewed
        # only when it is used up, which may take many iterations.
        self._budget = BUDGET_SECONDS
        self._queue: list[tuple[float, int, lanes.Lane, Account, Turn]] = []  # a heap
        self._numbers = count()
        self._waiting: defaultdict[lanes.Lane, int] = defaultdict(int)
        self._virtual_time = 0.0  # advances by the seconds that a lane with a share of 1 gets
        self._is_scheduled = False
        self._interrupted_at: float | None = None  # if the last iteration left turns waiting

    @property
    def is_busy(self) -> bool:
        """Whether this iteration's budget is used up."""
        return self._budget <= 0

    @property
    def has_waiting(self) -> bool:
        """Whether any turn is queued."""
        return bool(self._queue)

    def try_now(self, turn: Turn) -> bool:
        """Run ``turn`` at once, or return False if this iteration's budget is used up."""
        if self._budget <= 0:
            return False
        now = self._now
        began = now()
        turn(began + BUDGET_SECONDS)
        self._budget = left = self._budget - (now() - began)
        if left <= 0:
            self._schedule()
        return True

    def enqueue(self, account: Account, turn: Turn) -> None:
        """Run ``turn`` later, when the other waiting accounts have had their share."""
        lane, now, number = account.lane, self._virtual_time, next(self._numbers)
        self._waiting[lane] = members = self._waiting[lane] + 1
        # The account's share is lane.share / members, so each second that it works takes this many
        # seconds of virtual time to pay off.
        stretch = max(members, lane.min_members) / lane.share
        # Without jitter, equal clients fall due together, and a quiet one waits for all of them.
        jitter = 0.5 + number * _GOLDEN_RATIO % 1  # from 0.5 to 1.5
        # The next turn is due when the last one is paid off. A new account pays from now on.
        paid_off = min(account.last_turn, now) + account.turn_cost * stretch * jitter
        # Idle time earns no credit: an account that owes nothing is due just after now.
        due = max(paid_off, now + _RESTED_COST * stretch)
        heappush(self._queue, (due, number, lane, account, turn))
        self._schedule()

    async def complete[T](self, work: SlicedWork[T]) -> T:
        """Run the generator ``work`` to its end, one slice per turn, and return its result."""
        account = Account(lanes.LONG_REQUESTS, SLICE_SECONDS)
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        turn = partial(self._run_slice, account, work, result)
        if not self.try_now(turn):
            self.enqueue(account, turn)
        return await result

    def _run_slice[T](
        self, account: Account, work: SlicedWork[T], result: asyncio.Future[T], deadline: float
    ) -> None:
        if result.cancelled():
            return
        try:
            finished = run_slice(work, self._now, untimed=0)  # one step can outlast a slice
        except Exception as error:
            result.set_exception(error)
            return
        if finished is None:
            self.enqueue(account, partial(self._run_slice, account, work, result))
        else:
            result.set_result(finished.value)

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._run_iteration)

    def _run_iteration(self) -> None:
        queue, now = self._queue, self._now()
        since = now if self._interrupted_at is None else self._interrupted_at
        budget = max(BUDGET_SECONDS, (now - since) * _BUDGET_PER_OTHER_WORK)
        end = now + min(budget, _BUDGET_SECONDS_MAX)
        try:
            for _ in range(len(queue)):  # so that sockets are polled between one request's slices
                now = self._run_turn(now, now + TURN_SECONDS if len(queue) > 1 else end)
                if now >= end:
                    break
        finally:
            self._is_scheduled = False
            if queue or self._interrupted_at is not None:
                self.saturation.add_backlog(now - since)
            if queue:
                self._budget, self._interrupted_at = 0.0, now
                self._schedule()
            else:
                self._budget, self._interrupted_at = BUDGET_SECONDS, None

    def _run_turn(self, began: float, deadline: float) -> float:
        """Run the turn that is due first, and return the time at which it ended."""
        due, _, lane, account, turn = heappop(self._queue)
        self._waiting[lane] -= 1
        self._virtual_time = account.last_turn = due
        turn(deadline)
        ended = self._now()
        usual = account.turn_cost
        cost = min(ended - began, usual * _COST_GROWTH_MAX + _SMALL_COST)
        account.turn_cost = (usual + cost) / 2
        if self._interrupted_at is not None and (name := account.client_name) is not None:
            self.saturation.charge(name, cost)
        return ended
