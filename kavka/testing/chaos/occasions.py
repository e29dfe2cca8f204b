"""The count of the moments at which each event could have fired."""

from collections import Counter
from collections.abc import Collection
from typing import Any, Final, Protocol

from kavka.testing.chaos.plan import ChaosPlan, Event
from kavka.testing.messages.targets import ClientRequest

SUBJECTS_MAX: Final = 1_000  # of each kind, such as topics; later ones get no events


class Note(Protocol):
    """A function that records a fired event. The details complete its description."""

    def __call__(self, event: Event, request: ClientRequest | None, *details: object) -> None: ...


class Occasions:
    """The occasions of each kind, counted by subject: a topic, group or producer. Not thread-safe.

    A kind is an event, or a word for something else that chaos counts.
    """

    def __init__(self, plan: ChaosPlan) -> None:
        self._plan = plan
        self._counts: dict[object, Counter[Any]] = {}

    def count(self, kind: object, subject: object) -> int:
        """Count an occasion and return its number, or 0 if there are too many subjects."""
        counts = self._counts.setdefault(kind, Counter())
        if subject in counts or len(counts) < SUBJECTS_MAX:
            counts[subject] += 1
        return counts[subject]

    def is_due(self, event: Event, subject: object) -> bool:
        """Count an occasion for an event, and return whether it is the planned one."""
        return self.count(event, subject) == self._plan.turns.get(event)

    def so_far(self, kind: object, subject: object) -> int:
        """Return the number of a subject's occasions."""
        return self._counts.get(kind, Counter())[subject]

    def forget_clients(self, kind: object, clients: Collection[str]) -> None:
        """Start the count again for the subjects that are tuples with one of these clients."""
        for subject in [each for each in self._counts.get(kind, ()) if each[0] in clients]:
            del self._counts[kind][subject]

    def most(self) -> dict[Event, int]:
        """Return how many occasions each event had, for the subject that had the most."""
        return {each: max(self._counts[each].values()) for each in Event if each in self._counts}

    def subjects(self) -> int:
        """Return the most topics, groups or producers at which one event had an occasion."""
        return max((len(self._counts.get(each, ())) for each in Event), default=0)
