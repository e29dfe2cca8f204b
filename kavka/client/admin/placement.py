"""Replica placement over racks and machines that balances brokers with as few moves as possible.

Each topic is balanced separately, because the partitions of one topic tend to have similar load. If
a topic's replicas do not divide evenly among the brokers, the extra replicas go to the brokers with
the fewest replicas overall. Only replica counts are considered, not sizes, so that an operator can
verify a plan by hand.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence

from kavka.placement.machines import are_shared, failure_units
from kavka.runtime.texts import tr

Replicas = Mapping[int, Sequence[int]]
"""Replica list by partition index, preferred leader first."""


class ReplicaPlacer:
    """Places topics on a set of brokers, one topic at a time."""

    def __init__(
        self, brokers: Mapping[int, str | None], machines: Mapping[int, str | None] | None = None
    ) -> None:
        """Create a placer. ``brokers`` maps each broker id to its rack, or to None if unknown."""
        self._racks = brokers
        self._units = failure_units({each: (machines or {}).get(each) for each in brokers})
        self._shares_machines = are_shared(self._units)
        self._load = Counter(dict.fromkeys(brokers, 0))  # replica count over all topics
        self._leads = Counter(dict.fromkeys(brokers, 0))  # preferred leader count

    def place(self, replicas: Replicas, factor: int | None = None) -> dict[int, list[int]]:
        """Return new replica lists for the partitions of one topic.

        ``factor`` is the new replication factor; by default the current factor is kept. Raises
        ValueError if the factor exceeds the number of brokers.
        """
        most = max((factor or len(each) for each in replicas.values()), default=0)
        if most > len(self._racks):
            raise ValueError(
                tr(
                    "Replication factor %(factor)s requires %(required)s brokers, but only "
                    "%(available)s are available",
                    factor=most,
                    required=most,
                    available=len(self._racks),
                )
            )
        topic_load = Counter(dict.fromkeys(self._racks, 0))
        placed: dict[int, list[int]] = {}
        for index, current in replicas.items():
            kept = [broker for broker in current if broker in self._racks]
            placed[index] = kept[: factor or len(current)]
            topic_load.update(placed[index])
        self._load.update(topic_load)
        for index, chosen in placed.items():
            while len(chosen) < (factor or len(replicas[index])):
                broker = self._best(chosen, topic_load)
                chosen.append(broker)
                topic_load[broker] += 1
                self._load[broker] += 1
            while (crowded := self.find_crowded(chosen)) is not None:
                better = self._best([each for each in chosen if each != crowded], topic_load)
                self._move(chosen, crowded, better, topic_load)
        self._balance_replicas(placed, topic_load)
        self._balance_leaders(placed)
        return placed

    def find_crowded(self, replicas: Sequence[int]) -> int | None:
        """Return a replica that could move to a less used rack or machine, or None.

        A broker without a rack may be in any of them, so it can relieve only a shared machine.
        """
        free = [
            each
            for each, rack in self._racks.items()
            if each not in replicas and (rack is not None or self._shares_machines)
        ]
        for broker in reversed(replicas):
            others = [each for each in replicas if each != broker]
            now = self._crowding(others, broker)
            if any(now) and any(self._crowding(others, each) < now for each in free):
                return broker
        return None

    def _best(self, chosen: Sequence[int], topic_load: Counter[int]) -> int:
        """Choose the broker for an additional replica of a partition.

        ``chosen`` lists the brokers that already have a replica. Prefer the rack and then the
        machine that contains the fewest of these brokers, and then the least loaded broker.
        """
        others = (broker for broker in self._racks if broker not in chosen)
        return min(
            others,
            key=lambda each: (
                self._crowding(chosen, each),
                topic_load[each],
                self._load[each],
                each,
            ),
        )

    def _crowding(self, chosen: Sequence[int], broker: int) -> tuple[int, int]:
        """Return how many of the chosen brokers share the rack of ``broker``, and its machine."""
        rack, unit = self._racks[broker], self._units[broker]
        in_unit = sum(self._units[each] == unit for each in chosen)
        if rack is None:  # whichever rack it is in, so is the rest of its machine
            return in_unit, in_unit
        return sum(self._racks[each] == rack for each in chosen), in_unit

    def _balance_replicas(self, placed: dict[int, list[int]], topic_load: Counter[int]) -> None:
        """Move replicas from more loaded to less loaded brokers while that improves the balance."""
        search = _Search(placed, self._may_move)
        moved = True
        while moved:
            moved = False
            for full, empty in self._pairs(topic_load):
                chosen = search.find(full, empty)
                if chosen is not None:
                    self._move(chosen, full, empty, topic_load)
                    moved = True
                    break

    def _move(self, chosen: list[int], source: int, target: int, topic_load: Counter[int]) -> None:
        chosen[chosen.index(source)] = target
        for load in (topic_load, self._load):
            load[source] -= 1
            load[target] += 1

    def _pairs(self, topic_load: Counter[int]) -> Iterator[tuple[int, int]]:
        """Yield (source, destination) broker pairs between which to move a replica, best first.

        Only pairs for which a move would improve the balance are included.
        """
        by_load = sorted(self._racks, key=lambda each: (topic_load[each], self._load[each], each))
        for full in reversed(by_load):
            for empty in by_load:
                more = topic_load[full] - topic_load[empty]
                if more > 1 or (more == 1 and self._load[full] - self._load[empty] > 1):
                    yield full, empty

    def _may_move(self, chosen: Sequence[int], full: int, empty: int) -> bool:
        """Return whether a partition's replica may move from one broker to another.

        ``full`` is the source broker, ``empty`` is the destination broker, and ``chosen`` lists the
        partition's current replicas. The move must not spread the replicas less evenly over the
        racks and machines.
        """
        if full not in chosen or empty in chosen:
            return False
        others = [broker for broker in chosen if broker != full]
        return self._crowding(others, empty) <= self._crowding(others, full)

    def _balance_leaders(self, placed: dict[int, list[int]]) -> None:
        """Reorder the replica lists to balance the preferred leaders."""
        leads = self._leads
        leads.update(chosen[0] for chosen in placed.values() if chosen)
        changed = True
        while changed:
            changed = False
            for chosen in placed.values():
                at = min(range(len(chosen)), key=lambda at: leads[chosen[at]], default=0)
                if chosen and leads[chosen[0]] - leads[chosen[at]] > 1:
                    leads[chosen[0]] -= 1
                    leads[chosen[at]] += 1
                    chosen[0], chosen[at] = chosen[at], chosen[0]
                    changed = True


class _Search:
    """A search for a partition whose replica can move from one given broker to another.

    A topic may have 10,000 partitions, so starting from the first partition each time would be
    slow. The position in the partition list is therefore remembered for each pair of brokers.
    """

    def __init__(
        self,
        placed: Mapping[int, list[int]],
        may_move: Callable[[Sequence[int], int, int], bool],
    ) -> None:
        self._placed = placed
        self._may_move = may_move
        self._cursors: dict[tuple[int, int], Iterator[list[int]]] = {}
        self._exhausted: set[tuple[int, int]] = set()

    def find(self, full: int, empty: int) -> list[int] | None:
        """Return the replica list of a partition that can move from ``full`` to ``empty``."""
        pair = full, empty
        if pair in self._exhausted:
            return None
        resumed = self._cursors.get(pair, iter(()))
        self._cursors[pair] = restarted = iter(self._placed.values())
        for iterator in (resumed, restarted):
            for chosen in iterator:
                if self._may_move(chosen, full, empty):
                    self._cursors[pair] = iterator
                    return chosen
        self._exhausted.add(pair)
        return None
