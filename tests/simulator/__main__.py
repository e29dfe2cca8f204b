"""Command line of the simulator.

``python -m tests.simulator FIRST COUNT`` runs a range of seeds. With a single seed it also prints
the event trace. ``--plain`` disables all traits, which halves the time per schedule.
``--suspicions`` adds wrong suspicions to every schedule. ``--restores`` restores disks from
snapshots, and wipes or restores ZooKeeper.
``--cut-offs`` silences brokers, and cuts them off from ZooKeeper or from each other.
``--damage`` damages records on one broker, and ``--scrubs`` runs similar plans without damage.
``--compacted`` copies, stops and damages the replicas of a compacted topic.
``--outages`` lets the outages of those replicas overlap, with unreplicated records.
"""

import asyncio
import gc
import logging
import sys
import time

from tests.simulator.compacted import simulate_compacted
from tests.simulator.outages import simulate_outages
from tests.simulator.scenario import Plan, SimulationResult, simulate

PLANS = {
    "--plain": Plan.plain,
    "--suspicions": Plan.suspecting,
    "--cut-offs": Plan.cutting_off,
    "--restores": Plan.restoring,
    "--damage": Plan.damaging,
    "--scrubs": Plan.scrubbing,
}


class TraceHandler(logging.Handler):
    """A log handler that adds the brokers' log lines to the event trace."""

    def emit(self, record: logging.LogRecord) -> None:
        loop = asyncio._get_running_loop()
        if loop is not None:
            loop.world.note(f"  {loop.name}: {record.getMessage()}")


def run(seed: int) -> SimulationResult:
    """Run a seed in the mode that the command line selects."""
    if "--compacted" in sys.argv:
        return simulate_compacted(seed)
    if "--outages" in sys.argv:
        return simulate_outages(seed)
    plan = next((PLANS[text] for text in sys.argv if text in PLANS), Plan.of)(seed)
    result = simulate(seed, plan)
    return result._replace(problem=result.problem and f"{result.problem} {plan}")


def report(result: SimulationResult) -> None:
    print(f"{result.seed}: {result.schedules} schedules; {result.problem or 'passed'}", flush=True)


def main() -> int:
    logging.getLogger("kavka").setLevel(logging.CRITICAL + 1)  # disks fail on purpose
    sys.unraisablehook = lambda _: None  # coroutines of killed brokers fail in their cleanup
    gc.disable()  # saves 10 %; there is little garbage until a run ends
    modes = (*PLANS, "--compacted", "--outages")
    numbers = [int(text) for text in sys.argv[1:] if text not in modes]
    if len(numbers) == 1:
        logging.getLogger("kavka").setLevel(logging.INFO)
        logging.getLogger("kavka").addHandler(TraceHandler())
        result = run(numbers[0])
        print("\n".join(result.trace))
        report(result)
        return result.problem is not None
    first, count = numbers or (0, 20)
    bad = schedules = evictions = wrong_evictions = damages = 0
    for seed in range(first, first + count):
        result = run(seed)
        gc.collect(0 if seed % 20 else 2)
        schedules += result.schedules
        evictions += result.evictions
        wrong_evictions += result.wrong_evictions
        damages += result.damages
        bad += result.problem is not None
        if result.problem is not None or count <= 100:
            report(result)
        elif seed % 20 == 0:
            print(f"{seed}: {schedules} schedules so far, {bad} problems", flush=True)
    print(f"{evictions} evictions, {wrong_evictions} of them of running brokers; {damages} damages")
    cpu = time.process_time()
    print(f"{schedules} schedules, {bad} problems; {cpu / max(schedules, 1):.3f} s of CPU each")
    return bad > 0


if __name__ == "__main__":
    sys.exit(main())
