"""One rehearsal: a seed's features and steps, each followed by the check."""

import functools
import itertools
import os
import random
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.rehearsal.check import Check
from tests.rehearsal.clients import Load
from tests.rehearsal.cluster import Cluster
from tests.rehearsal.features import FEATURES
from tests.rehearsal.instance import Instance
from tests.rehearsal.programs import Checkout, Kavka
from tests.rehearsal.site import Site, Violation
from tests.rehearsal.steps import STEPS
from tests.support.releases import PREVIOUS_RELEASE

_INTERRUPTED_SHARE = 0.25
_EXAMPLES = 4  # violations that are printed for each step and kind


@dataclass
class Plan:
    """The features and steps of a rehearsal. The seed chooses whatever is left open."""

    seed: int
    features: Sequence[str] = ()
    """``NAME``, ``NAME=HOME`` or ``no-NAME``. ``all`` or ``only`` decides on the other features."""
    steps: Sequence[str] = ()
    """Names in order, with ``!`` after those to interrupt."""
    length: int = 5
    """The number of steps that the seed chooses. It repeats none."""
    last: str = ""
    """A step that ends the rehearsal, once no other fits: the one that changes the site's shape."""
    keep_going: bool = False
    commit: str = ""
    previous: str = PREVIOUS_RELEASE


@dataclass
class Result:
    """The steps that ran, with ``!`` after the interrupted ones, and their violations."""

    steps: list[str] = field(default_factory=list)
    violations: list[tuple[str, Violation]] = field(default_factory=list)


def choose_features(plan: Plan) -> dict[str, str]:
    """Return the name and the home of each feature in use."""
    named = dict(each.partition("=")[::2] for each in plan.features)
    if unknown := {each.removeprefix("no-") for each in named} - {*FEATURES, "all", "only"}:
        raise ValueError(f"unknown features: {', '.join(sorted(unknown))}")
    chosen = {}
    for name, feature in FEATURES.items():
        # With a generator for each, a new feature does not change what a seed does with the others.
        chance = random.Random(f"{plan.seed} {name}")
        home = chance.choice(feature.homes)
        is_wanted = chance.random() < feature.chance
        if "all" in named:
            is_wanted = feature.chance > 0 and not feature.is_shape
        elif "only" in named:
            is_wanted = feature.chance == 1
        fits = chosen.keys() >= set(feature.needs) and chosen.keys().isdisjoint(feature.excludes)
        is_possible = fits and (os.geteuid() == 0 or not feature.needs_root)
        if name in named:
            home = named[name] or home
            if not is_possible or home not in feature.homes:
                raise ValueError(f"{name} is not possible with this home, user and other features")
            chosen[name] = home
        elif is_wanted and is_possible and f"no-{name}" not in named:
            chosen[name] = home
    return chosen


def _choose_steps(plan: Plan, site: Site) -> Iterator[str]:
    """Yield steps that fit the site, as the previous step has left it."""
    chance = random.Random(f"{plan.seed} steps")
    pending = chance.sample(sorted(STEPS), len(STEPS))
    pending = [each for each in pending if each not in ("upgrade", plan.last)]
    while True:
        if STEPS["upgrade"].fits(site):  # the faults of the previous release cannot be fixed
            name = "upgrade"
        elif name := next((each for each in pending if STEPS[each].fits(site)), None):
            pending.remove(name)
        else:
            break
        yield f"{name}!" if chance.random() < _INTERRUPTED_SHARE else name
    if plan.last:
        yield plan.last


def rehearse(plan: Plan, directory: Path) -> Result:
    """Print a rehearsal's progress, and return its result."""
    homes = choose_features(plan)
    listed = ",".join(f"{name}={home}" if home else name for name, home in homes.items())
    print(f"Seed {plan.seed}: --features only,{listed}", flush=True)
    features = {name: FEATURES[name](home) for name, home in homes.items()}
    program = Kavka.of_commit(plan.commit, directory) if plan.commit else Checkout()
    build = Instance if "instance" in homes else Cluster
    site = build(directory, program, features, plan.seed)
    if "previous-release" in homes:
        site.installed = Kavka.of_commit(plan.previous, directory)
    with site.cleanup:
        load = _set_up(site)
        try:
            return _run_steps(plan, site, load)
        finally:
            load.stop()


def _set_up(site: Site) -> Load:
    site.create()
    site.configure()
    site.grant()
    for feature in site.features.values():
        feature.populate(site)
    return Load([each for f in site.features.values() for each in f.applications(site)])


def _run_steps(plan: Plan, site: Site, load: Load) -> Result:
    result = Result()
    check = Check(site)
    steps = plan.steps or itertools.islice(_choose_steps(plan, site), plan.length)
    for entry in itertools.chain(["set-up"], steps):
        name = entry.removesuffix("!")
        site.is_interruption_due = entry != name
        site.was_interrupted = False
        started = time.monotonic()
        can_go_on = _attempt(site, load.start)
        if can_go_on and name != "set-up":
            assert STEPS[name].fits(site), f"{name} does not fit this site"
            _attempt(site, functools.partial(STEPS[name].run, site, load))
        label = f"{name}!" if site.was_interrupted else name
        can_go_on = can_go_on and _attempt(site, lambda: _settle(site, load))
        # Using the features replaces some topics, so the step's effect on those is judged first.
        violations = check.after(name) if can_go_on and name != "set-up" else []
        can_go_on = can_go_on and _attempt(site, lambda: _use_features(site))
        violations += check.after(name) if can_go_on else check.during(name)
        _print(label, time.monotonic() - started, violations)
        result.steps.append(label)
        result.violations += [(label, each) for each in violations]
        if not can_go_on or (violations and not plan.keep_going):
            break
    return result


def _settle(site: Site, load: Load) -> None:
    assert site.brokers, "no broker is running"
    site.await_in_sync()
    load.pause()


def _use_features(site: Site) -> None:
    for feature in site.features.values():
        feature.use(site)


def _attempt(site: Site, action: Callable[[], None]) -> bool:
    """Return whether an action succeeds, and note a violation if not."""
    try:
        action()
    except Exception as error:  # steps fail in many ways, and the check must still follow
        frames = " > ".join(each.name for each in traceback.extract_tb(error.__traceback__)[1:5])
        site.violations.append(Violation("step", f"{frames}: {type(error).__name__}: {error}"))
        return False
    return True


def _print(step: str, seconds: float, violations: list[Violation]) -> None:
    lines = [f"{time.strftime('%X')} {'FAIL' if violations else 'ok  '} {step} ({seconds:.0f} s)"]
    for kind in dict.fromkeys(each.kind for each in violations):
        texts = [each.text for each in violations if each.kind == kind]
        lines += [f"    {kind}: {text}" for text in texts[:_EXAMPLES]]
        if len(texts) > _EXAMPLES:
            lines.append(f"    {kind}: and {len(texts) - _EXAMPLES} more")
    print("\n".join(lines), flush=True)
