"""Managed: the broker CPU overhead of the ACLs and bandwidth limit of a managed instance.

No request is denied or throttled, so this is only the cost of authorization and accounting. With
``--before``, the other Kavka version gets the same settings.
"""

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Final

from bench.brokers import Broker, Kavka, erase, running
from bench.measure import cpu_seconds, pinned_apart
from bench.run import Run
from bench.wire import Client, batch_of, fetch_frame, produce_frame, pump, times
from tests.support import secured

SETTINGS: Final = {
    "instance.bandwidth.bytes": str(10**10),
    "authorizer.class.name": secured.AUTHORIZER,
    "allow.everyone.if.no.acl.found": "true",
}
CONSUMERS: Final = 500
POLLS: Final = 6  # per consumer


def run(run: Run) -> None:
    cases: dict[str, Callable[[Broker], float]] = {
        "produce 16 KB, 5 in flight": partial(_produce, 16 << 10, 5, 8_000),
        "produce 1 KB, 32 in flight": partial(_produce, 1100, 32, 40_000),
        "empty fetch": _poll,
    }
    with contextlib.ExitStack() as stack:
        brokers = {make.name: stack.enter_context(running(make, SETTINGS)) for make in run.versions}
        brokers["unmanaged"] = stack.enter_context(running(Kavka, {}))
        stack.enter_context(pinned_apart(each.pid for each in brokers.values()))
        for label, case in cases.items():
            print(f"  {label}", flush=True)
            for number in range(run.rounds + 1):
                for name, broker in brokers.items():
                    with Client(broker.bootstrap) as client:
                        client.create_topic("t")
                    seconds = case(broker)
                    erase(["t"], [broker])
                    if number:  # the first round warms up
                        run.results.add(f"{label}: CPU µs per request", name, seconds * 1e6)


def _produce(size: int, depth: int, count: int, broker: Broker) -> float:
    frames = times(produce_frame("t", 0, batch_of(size)), count)
    with Client(broker.bootstrap) as client:
        before = cpu_seconds(broker.pid)
        client.pump(frames, depth, "t")
        return (cpu_seconds(broker.pid) - before) / count


def _poll(broker: Broker) -> float:
    frames = [fetch_frame("t", [(0, 0)])] * CONSUMERS
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Client(broker.bootstrap)) for _ in frames]
        pump(clients, frames, 1)
        before = cpu_seconds(broker.pid)
        count = pump(clients, frames * POLLS, 1)
        return (cpu_seconds(broker.pid) - before) / count
