"""The schedule of a seed.

Each seed uses a random subset of the features and actions (swarm testing). If all were always on,
some would hide others: a topic that is often recreated never grows old.

Independent choices would rarely combine all that one mechanism needs. Most seeds therefore also
have themes, which make related choices likely. A theme excludes nothing, and implies no order.
"""

from collections.abc import Iterable, Iterator
from random import Random

from tests.simulator.explorer import features
from tests.simulator.explorer.aims import Aims
from tests.simulator.explorer.consumers import Consumer, Worker
from tests.simulator.explorer.procedures import Operator
from tests.simulator.explorer.process import Process
from tests.simulator.explorer.producers import OtherProducer, OtherTransactor, Producer, Transactor
from tests.simulator.explorer.run import ACTIONS, APPLICATIONS
from tests.simulator.explorer.schedule import Schedule, Step, Topic
from tests.simulator.explorer.site import ROLES

_COMPACTION = {"compacted", "small-segments", "eager-maintenance"}
_THEMES = {
    "compaction": _COMPACTION,
    "expiry": {*_COMPACTION, "brief-tombstones", "few-keys", Transactor, "idle-days", "kill"},
    "power": {Transactor, Consumer, "cut-power", "black-out", "crash-later"},
    "outages": {features.THREE_HOSTS, "unclean-elections", "take-turns", "strand"},
    "elections": {*_COMPACTION, features.THREE_HOSTS, "take-turns", "elect-unclean"},
    "moves": {features.THREE_HOSTS, "move", "cancel-move", "abandon-move"},
    "failovers": {features.THREE_HOSTS, "min-isr-2", "busy", "kill", "isolate", "late-messages"},
    "restarts": {features.THREE_HOSTS, Transactor, "dead-process"},
    "transactions": {Transactor, OtherTransactor, Consumer, "small-fetches", "kill"},
    "syncs": {"synced", "busy", OtherProducer, "cut-power", "crash-later", "fail-syncs"},
    "queues": {Worker, "kill", "crash-later"},
    "topics": {Consumer, "recreate", "configure", "delete-records"},
    "disks": {"two-directories", "fail-disk", "replace-disk", "flip-bit", "remove-segment"},
}
_THEME_SHARE = 0.9
_THEME_FACTOR = 8  # for a weight

_SHAPE_WEIGHTS = {features.STANDALONE: 5, features.ONE_HOST: 1, features.THREE_HOSTS: 3}
_FOR_CLUSTERS = ("min-isr-2", "long-lag")
_USUAL_SHARE = 0.4
_SHARES = {
    "small-segments": 0.7,
    "short-retention": 0.2,
    "brief-tombstones": 0.2,
    "few-keys": 0.2,
    Worker: 0.25,
}


def draw(seed: int) -> Schedule:
    return _Swarm(seed).schedule()


class _Swarm:
    """The random choices of one seed."""

    def __init__(self, seed: int) -> None:
        self._rng = rng = Random(seed)
        themes = rng.sample([*_THEMES.values()], rng.choice((0, 1, 2, 2, 2)))
        self._favoured = set().union(*themes)
        (self._shape,) = self._pick(_SHAPE_WEIGHTS, 1)
        self._is_cluster = self._shape != features.STANDALONE
        self._topics = tuple(map(self._topic, rng.choice(("a", "a", "a", "ab"))))

    def schedule(self) -> Schedule:
        usable = [
            each for each in features.SITE_FEATURES if self._is_cluster or each not in _FOR_CLUSTERS
        ]
        return Schedule(self._shape, self._subset(usable), self._topics, tuple(self._steps()))

    def _topic(self, name: str) -> Topic:
        replicas = self._rng.choice((1, 2, 2, 3, 3, 3)) if self._is_cluster else 1
        has_defaults = self._chance(0.12)
        return Topic(name, replicas, () if has_defaults else self._subset(features.TOPIC_FEATURES))

    def _steps(self) -> Iterator[Step]:
        """Yield rounds of work and disturbances, so that each fault has fresh state to harm."""
        rng = self._rng
        clients = (Producer, *self._subset(each for each in APPLICATIONS if each is not Producer))
        work = {name: each.weight for name, each in ACTIONS.items() if each.actor in clients}
        work |= {name: ACTIONS[name].weight for name in self._subset(["restart-clients"])}
        possible = {
            name: each.weight
            for name, each in ACTIONS.items()
            if self._shape in each.shapes and each.actor not in (*APPLICATIONS, Aims)
        }
        aims = {
            name: each.weight
            for name, each in ACTIONS.items()
            if self._shape in each.shapes and each.actor is Aims
        }
        aim_share = rng.choice((0, 0.2, 0.5))
        disturbances = self._pick(possible, rng.choice((2, 3, 5, 8, 16)))
        interruption_share = rng.choice((0, 0.5, 1))
        # Outages overlap if they rarely end, but later work can hide what they have done.
        recovery_share = rng.choice((0.1, 0.4))
        for _ in range(rng.choice((6, 10, 14))):
            yield from map(self._step, self._pick(work, rng.randint(1, 2 + len(clients))))
            if self._chance(aim_share):
                yield from self._aimed_fault(*self._pick(aims, 1), disturbances)
            for action in rng.choices(disturbances, k=rng.choice((1, 1, 2, 3))):
                if ACTIONS[action].actor is Operator and self._chance(interruption_share):
                    yield self._step("interrupt")._replace(wait=0.0)
                yield self._step(action)
            if self._chance(recovery_share):
                yield self._step(rng.choice(("heal", "inspect")))
            if self._chance(0.1):  # a client retires, so that its state grows old
                retired = rng.choice((Transactor, OtherTransactor, Consumer, Worker))
                work = {name: work[name] for name in work if ACTIONS[name].actor is not retired}

    def _aimed_fault(self, aim: str, disturbances: list[str]) -> Iterator[Step]:
        """Yield a step that ends in some state, and a disturbance of the broker that holds it."""
        rng = self._rng
        holders = ("leader", "leader", "transactions", "groups")
        first = self._step(aim)._replace(broker=rng.choice(holders), wait=0.0)
        yield first
        action = rng.choice(("kill", rng.choice(disturbances)))
        yield self._step(action)._replace(topic=first.topic, broker=first.broker)
        if aim == "at-open-transaction":  # it ends while the disturbance lasts
            ending = rng.choice(("commit-transaction", "abort-transaction"))
            yield self._step(ending)._replace(topic=first.topic)

    def _step(self, action: str) -> Step:
        rng = self._rng
        overlaps_next_step = self._chance(0.3)
        if overlaps_next_step:
            wait = round(rng.choice((0.01, 0.05, 0.3)) * rng.random(), 4)
        else:
            wait = 1.5 if issubclass(ACTIONS[action].actor, Process) else rng.choice((0.3, 1.0))
        broker = rng.choice(("leader", "leader", "follower", *ROLES))
        return Step(action, rng.choice(self._topics).name, broker, rng.randrange(1000), wait)

    def _chance(self, share: float) -> bool:
        return self._rng.random() < share

    def _pick(self, weights: dict[str, int], count: int) -> list[str]:
        themed = [
            weight * _THEME_FACTOR if name in self._favoured else weight
            for name, weight in weights.items()
        ]
        return self._rng.choices([*weights], themed, k=count)

    def _subset(self, items: Iterable) -> tuple:
        shares = _SHARES | dict.fromkeys(self._favoured, _THEME_SHARE)
        return tuple(each for each in items if self._chance(shares.get(each, _USUAL_SHARE)))
