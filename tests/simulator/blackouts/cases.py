"""The cases of the power-loss matrix, and the run of one."""

import random
from collections.abc import Iterator
from functools import partial
from itertools import product
from typing import NamedTuple

from tests.simulator.blackouts.applications import APPLICATIONS, Application
from tests.simulator.blackouts.site import FATES, Site
from tests.simulator.network import NetworkLoop

SHAPES = ("standalone", "cluster", "failover")
"""With ``failover``, one broker has died just before, and returns only after the others."""


class Case(NamedTuple):
    application: str
    shape: str
    step: int
    fate: str
    clients: str  # "restarted" or "running"

    def __str__(self) -> str:
        return "/".join(map(str, self))


def prepared(application: Application) -> Application:
    """Prepare an application, and let all of that reach the disks."""
    site = application.site
    site.run(application.find_coordinators())
    site.run(application.prepare())
    site.sleep(0.5)
    site.write_back()
    return application


def _start(name: str, shape: str, seed: int) -> Application:
    return prepared(APPLICATIONS[name](Site(1 if shape == "standalone" else 3, seed)))


def cases(name: str, shape: str, seed: int = 0) -> Iterator[Case]:
    """Yield an application's cases, after a run without a power loss that counts its steps."""
    kind = APPLICATIONS[name].func
    application = _start(name, shape, seed)
    site = application.site
    steps = []
    site.on_step = lambda: steps.append(len(steps) + 1)
    site.run(application.work())
    site.world.end()
    clients = ("restarted", "running") if kind.may_keep_running else ("restarted",)
    for each in product(steps, FATES, clients):
        yield Case(name, shape, *each)


def run(case: Case, seed: int = 0) -> None:
    """Run a case. Raises AssertionError if a promise is broken."""
    application = _start(case.application, case.shape, seed)
    try:
        _run(case, application, random.Random(f"{case} {seed}"))
    except AssertionError as error:
        error.add_note(f"python -m tests.simulator.blackouts {case} --seed {seed}")
        raise
    finally:
        application.site.world.end()


def _run(case: Case, application: Application, rng: random.Random) -> None:
    site = application.site
    process = NetworkLoop(site.network, 1001, "application")
    work = process.start(application.work())
    cut_power = partial(site.cut_power, case.fate)
    late = rng.choice([*site.nodes.values()]) if case.shape == "failover" else None

    def interrupt() -> None:
        site.world.random.seed(rng.random())  # up to here, all cases share their steps
        if case.clients == "restarted":
            process.kill()
        if late is None:
            cut_power()
        else:
            late.kill(power=True)

    site.wait(site.at_step(case.step, interrupt).done)
    if late is not None:
        site.sleep(3)
        cut_power()
        site.power_on(but=late)
        site.sleep(3)
    site.power_on()
    if site.is_standalone and rng.random() < 0.5:  # again, during the start or right after it
        again = site.at_step(rng.randint(1, 12), cut_power)
        site.wait(lambda: again.done() or site.nodes[1].is_ready)
        site.on_step = lambda: None
        cut_power()
        site.power_on()
    site.wait_until_ready()
    if case.clients == "running":
        site.wait(work.done)
    site.run(application.judge())
