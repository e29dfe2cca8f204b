"""The reduction of a failing schedule to a short one."""

from collections.abc import Callable, Iterator

from tests.simulator.explorer.schedule import Schedule


def shrink(schedule: Schedule, fails: Callable[[Schedule], bool]) -> Schedule:
    """Return a schedule that ``fails``, and from which no step, topic or feature can be removed."""
    while True:
        before = schedule
        schedule = _remove_steps(schedule, fails)
        while simpler := next(filter(fails, _simpler_setups(schedule)), None):
            schedule = simpler
        if schedule == before:
            return schedule


def _remove_steps(schedule: Schedule, fails: Callable[[Schedule], bool]) -> Schedule:
    size = len(schedule.steps)
    while size:
        # From the end, because removing a step changes the timing of all later ones.
        for start in reversed(range(0, len(schedule.steps), size)):
            steps = schedule.steps[:start] + schedule.steps[start + size :]
            if fails(shorter := schedule._replace(steps=steps)):
                schedule = shorter
        size //= 2
    return schedule


def _simpler_setups(schedule: Schedule) -> Iterator[Schedule]:
    for feature in schedule.features:
        yield schedule._replace(features=_without(schedule.features, feature))
    for topic in schedule.topics:
        if others := _without(schedule.topics, topic):
            steps = tuple(each._replace(topic=others[0].name) for each in schedule.steps)
            yield schedule._replace(topics=others, steps=steps)
        for feature in topic.features:
            plainer = topic._replace(features=_without(topic.features, feature))
            yield schedule._replace(topics=tuple(sorted((*others, plainer))))


def _without(items: tuple, removed: object) -> tuple:
    return tuple(each for each in items if each != removed)
