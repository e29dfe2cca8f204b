"""The schedule of a seed.

Each seed uses a random subset of the features and actions (swarm testing). If all were always on,
some would hide others: a topic that is often recreated never grows old.
"""

from collections.abc import Iterable, Iterator
from random import Random

from tests.simulator.explorer import features
from tests.simulator.explorer.consumers import Consumer, Worker
from tests.simulator.explorer.process import Process
from tests.simulator.explorer.producers import Producer, Transactor
from tests.simulator.explorer.run import ACTIONS, APPLICATIONS
from tests.simulator.explorer.schedule import Schedule, Step, Topic
from tests.simulator.explorer.site import ROLES

_SHAPE_WEIGHTS = {features.STANDALONE: 4, features.ONE_HOST: 1, features.THREE_HOSTS: 3}
_SHARES = {"small-segments": 0.8, "compacted": 0.6, "short-retention": 0.2}


def draw(seed: int) -> Schedule:
    rng = Random(seed)
    (shape,) = rng.choices([*_SHAPE_WEIGHTS], _SHAPE_WEIGHTS.values())
    is_standalone = shape == features.STANDALONE
    site_features = _subset(rng, features.SITE_FEATURES, 0.5)
    if is_standalone:
        site_features = tuple(each for each in site_features if each != "min-isr-2")
    topics = tuple(
        Topic(
            name,
            1 if is_standalone else rng.choice((1, 2, 3, 3)),
            _topic_features(rng),
        )
        for name in rng.choice(("a", "a", "ab"))
    )
    return Schedule(shape, site_features, topics, tuple(_steps(rng, shape, topics)))


def _steps(rng: Random, shape: str, topics: tuple[Topic, ...]) -> Iterator[Step]:
    """Yield rounds of work and disturbances, so that each fault has fresh state to harm."""
    clients = (Producer, *_subset(rng, (Transactor, Consumer), 0.6), *_subset(rng, [Worker], 0.3))
    work = [name for name, action in ACTIONS.items() if action.actor in clients]
    work += _subset(rng, ["restart-clients"], 0.5)
    possible = [
        name
        for name, action in ACTIONS.items()
        if shape in action.shapes and action.actor not in APPLICATIONS
    ]
    disturbances = _pick(rng, possible, rng.choice((3, 5, 8, 16)))
    for _ in range(rng.choice((6, 10, 14))):
        actions = _pick(rng, work, rng.randint(1, 2 * len(clients)))
        actions += rng.choices(disturbances, k=rng.choice((1, 1, 2, 3)))
        if shape != features.STANDALONE:
            actions += _subset(rng, ["heal"], 0.3)
        yield from (_step(rng, each, topics) for each in actions)


def _pick(rng: Random, actions: list[str], count: int) -> list[str]:
    return rng.choices(actions, [ACTIONS[each].weight for each in actions], k=count)


def _subset(rng: Random, items: Iterable, share: float) -> tuple:
    return tuple(each for each in items if rng.random() < share)


def _topic_features(rng: Random) -> tuple[str, ...]:
    has_defaults = rng.random() < 0.15
    if has_defaults:
        return ()
    return tuple(each for each in features.TOPIC_FEATURES if rng.random() < _SHARES.get(each, 0.4))


def _step(rng: Random, action: str, topics: tuple[Topic, ...]) -> Step:
    is_interrupted = rng.random() < 0.3
    if is_interrupted:
        wait = round(rng.choice((0.01, 0.05, 0.3)) * rng.random(), 4)
    else:
        wait = 1.5 if issubclass(ACTIONS[action].actor, Process) else rng.choice((0.3, 1.0))
    broker = rng.choice(("leader", "leader", "follower", *ROLES))
    return Step(action, rng.choice(topics).name, broker, rng.randrange(1000), wait)
