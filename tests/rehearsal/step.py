"""The list of procedures, and the conditions under which each can run."""

from collections.abc import Callable
from typing import NamedTuple

from tests.rehearsal.clients import Load
from tests.rehearsal.cluster import Cluster
from tests.rehearsal.site import Site

Condition = Callable[[Site], bool]


class Step(NamedTuple):
    """A procedure of the manual."""

    run: Callable[[Site, Load], None]
    manual: str
    conditions: tuple[Condition, ...]

    def fits(self, site: Site) -> bool:
        return all(condition(site) for condition in self.conditions)


STEPS: dict[str, Step] = {}


def step(manual: str, *conditions: Condition):
    """List a function as a step. ``manual`` is the page and section that it follows."""

    def register(run):
        STEPS[run.__name__.replace("_", "-")] = Step(run, manual, conditions)
        return run

    return register


def by_hand(site: Site) -> bool:
    return isinstance(site, Cluster)


def is_outdated(site: Site) -> bool:
    return site.installed is not site.program


def standalone(site: Site) -> bool:
    return len(site.brokers) == 1


def replicated(site: Site) -> bool:
    return not standalone(site)


def has(feature: str) -> Condition:
    return lambda site: feature in site.features


def lacks(*features: str) -> Condition:
    return lambda site: site.features.keys().isdisjoint(features)
