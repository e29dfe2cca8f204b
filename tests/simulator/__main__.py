"""Command line of the simulator.

``python -m tests.simulator FIRST COUNT`` runs a range of seeds. With a single seed it also prints
the event trace. ``--plain`` disables all traits, which halves the time per schedule.
``--suspicions`` adds wrong suspicions to every schedule. ``--restores`` restores disks from
snapshots, and wipes or restores ZooKeeper.
``--cut-offs`` silences brokers, and cuts them off from ZooKeeper or from each other.
``--damage`` damages records on one broker, and ``--scrubs`` runs similar plans without damage.
"""

import asyncio
import gc
import logging
import sys
import time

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


def report(result: SimulationResult, plan: Plan) -> None:
    outcome = f"{result.problem} {plan}" if result.problem else "passed"
    print(f"{result.seed}: {result.schedules} schedules; {outcome}", flush=True)


def main() -> int:
    logging.getLogger("kavka").setLevel(logging.CRITICAL + 1)  # disks fail on purpose
    sys.unraisablehook = lambda _: None  # coroutines of killed brokers fail in their cleanup
    gc.disable()  # saves 10 %; there is little garbage until a run ends
    plan_of = next((PLANS[text] for text in sys.argv if text in PLANS), Plan.of)
    numbers = [int(text) for text in sys.argv[1:] if text not in PLANS]
    if len(numbers) == 1:
        logging.getLogger("kavka").setLevel(logging.INFO)
        logging.getLogger("kavka").addHandler(TraceHandler())
        plan = plan_of(numbers[0])
        result = simulate(numbers[0], plan)
        print("\n".join(result.trace))
        report(result, plan)
        return result.problem is not None
    first, count = numbers or (0, 20)
    bad = schedules = evictions = wrong_evictions = damages = 0
    for seed in range(first, first + count):
        plan = plan_of(seed)
        result = simulate(seed, plan)
        gc.collect(0 if seed % 20 else 2)
        schedules += result.schedules
        evictions += result.evictions
        wrong_evictions += result.wrong_evictions
        damages += result.damages
        bad += result.problem is not None
        if result.problem is not None or count <= 100:
            report(result, plan)
        elif seed % 20 == 0:
            print(f"{seed}: {schedules} schedules so far, {bad} problems", flush=True)
    print(f"{evictions} evictions, {wrong_evictions} of them of running brokers; {damages} damages")
    cpu = time.process_time()
    print(f"{schedules} schedules, {bad} problems; {cpu / max(schedules, 1):.3f} s of CPU each")
    return bad > 0


if __name__ == "__main__":
    sys.exit(main())
