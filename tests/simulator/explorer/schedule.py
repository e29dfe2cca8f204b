"""A schedule as plain data, and its text form.

Every step is valid in every state: one that does not apply does nothing. Any part of a schedule is
therefore a schedule too, which lets a failure shrink.
"""

from typing import NamedTuple


class Topic(NamedTuple):
    """A topic with one partition."""

    name: str
    replicas: int
    features: tuple[str, ...]


class Step(NamedTuple):
    """Something that a client, the operator or a fault does."""

    action: str
    topic: str
    broker: str  # an id or a role, such as the topic's leader
    number: int  # seeds the step's details, so that they do not depend on earlier steps
    wait: float  # seconds until the next step, which starts sooner once a client's work is done


class Schedule(NamedTuple):
    """Everything that determines a run."""

    shape: str
    features: tuple[str, ...]
    topics: tuple[Topic, ...]
    steps: tuple[Step, ...]

    def __str__(self) -> str:
        lines = [
            ("site", self.shape, *self.features),
            *(("topic", each.name, each.replicas, *each.features) for each in self.topics),
            *self.steps,
        ]
        return "\n".join(" ".join(map(str, words)) for words in lines)

    @classmethod
    def parse(cls, text: str) -> "Schedule":
        """Read the text form, in which ``#`` starts a comment. Raises ValueError."""
        lines = (line.partition("#")[0].split() for line in text.splitlines())
        (_, shape, *site_features), *rest = filter(None, lines)
        topics, steps = [], []
        for words in rest:
            match words:
                case ["topic", name, replicas, *features]:
                    topics.append(Topic(name, int(replicas), tuple(features)))
                case [action, topic, broker, number, wait]:
                    steps.append(Step(action, topic, broker, int(number), float(wait)))
                case _:
                    raise ValueError(f"neither a topic nor a step: {words}")
        return cls(shape, tuple(site_features), tuple(topics), tuple(steps))
