"""The input of a scenario: the brokers to measure, the rounds and the results table."""

import argparse
import contextlib
import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial

from bench.brokers import Broker, BrokerFactory, Kafka, jvms_of
from bench.in_memory import Kfake, Tansu
from bench.table import ResultTable
from bench.warmup import warm_up


@dataclass
class Run:
    """One run of one scenario."""

    contenders: Sequence[BrokerFactory]  # Kavka first
    rounds: int
    results: ResultTable
    options: argparse.Namespace
    save: Callable[[], None]  # writes the results so far to the --results file
    _warmed: set[int] = field(default_factory=set)

    @property
    def versions(self) -> list[BrokerFactory]:
        """This Kavka and, if there is one, the --before version."""
        return [make for make in self.full if make is not Kafka]

    @property
    def full(self) -> list[BrokerFactory]:
        """The contenders that support every request that the load generator sends."""
        return [make for make in self.contenders if make not in (Tansu, Kfake)]

    def alternating(self) -> Iterator[BrokerFactory]:
        """Yield each contender ``rounds`` times in turn, so that machine noise affects all."""
        for number in range(self.rounds):
            for make in self.full:
                print(f"  round {number + 1} of {self.rounds}: {make.name}", flush=True)
                yield make

    def turns(self, names: Sequence[str]) -> Iterator[str]:
        """Yield each name once per round, varying who goes first and who follows whom."""
        orders = [
            order[first:] + order[:first]
            for order in ((names[0], *rest) for rest in itertools.permutations(names[1:]))
            for first in range(len(names))
        ]
        for order in itertools.islice(itertools.cycle(orders), self.rounds):
            yield from order

    def warm_up(self, label: str, step: Callable[[], float], jvms: Sequence[int]) -> None:
        """Repeat ``step``, which returns its CPU cost, until the given JVMs are warm.

        The evidence is printed, and a failure is noted below the table. Without JVMs, one step is
        enough.
        """
        if not jvms:
            step()
            return
        cold = set(jvms) - self._warmed  # their compilers share the cores
        limit = self.options.warm_up * max(len(cold), 1)
        self._warmed.update(jvms)
        outcome = warm_up(step, jvms, limit)
        evidence = f"Warm-up for {label}: {outcome}."
        print(f"  {evidence}", flush=True)
        if not outcome.is_level:
            self.results.note(evidence)

    def warm_up_each(
        self, label: str, step: Callable[[Broker], float], brokers: Sequence[Broker]
    ) -> None:
        """Call :meth:`warm_up` for each of the brokers."""
        for broker in brokers:
            self.warm_up(label, partial(step, broker), jvms_of([broker]))


@contextlib.contextmanager
def all_running(makes: Sequence[BrokerFactory]) -> Iterator[list[Broker]]:
    """Run all brokers at the same time, so that measurements can alternate between them."""
    brokers: list[Broker] = []
    try:
        for make in makes:
            broker = make({})
            brokers.append(broker)
            broker.start()
        yield brokers
    finally:
        for broker in brokers:
            broker.remove()
