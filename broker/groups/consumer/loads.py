"""The loads of a group's members, indexed so that assignors need not compare all subscribers."""

from bisect import insort
from collections.abc import Iterable

type MemberSet = int
"""A set of members, in which bit ``n`` stands for member number ``n``."""


class MemberLoads:
    """The number of partitions of each member. Among equal loads, the lowest member number wins.

    A search visits only the distinct loads, which are few in a nearly balanced group.
    """

    def __init__(self, counts: Iterable[int]) -> None:
        self.counts = list(counts)  # by member number
        self._members: dict[int, MemberSet] = {}  # by load
        for member, load in enumerate(self.counts):
            self._members[load] = self._members.get(load, 0) | 1 << member
        self._loads = sorted(self._members)

    def least_loaded(self, members: MemberSet) -> int:
        """Return the one of ``members`` that has the fewest partitions."""
        return self._first(members, self._loads)

    def most_loaded(self, members: MemberSet) -> int:
        """Return the one of ``members`` that has the most partitions."""
        return self._first(members, reversed(self._loads))

    def _first(self, members: MemberSet, loads: Iterable[int]) -> int:
        if members.bit_count() == 1:
            return members.bit_length() - 1
        for load in loads:
            if found := self._members[load] & members:
                lowest_bit = found & -found
                return lowest_bit.bit_length() - 1
        raise ValueError("the set of members is empty")

    def add(self, member: int, partitions: int) -> None:
        """Change a member's load by a positive or negative number of partitions."""
        bit = 1 << member
        old = self.counts[member]
        new = self.counts[member] = old + partitions
        self._members[old] ^= bit
        if not self._members[old]:
            del self._members[old]
            self._loads.remove(old)
        if new in self._members:
            self._members[new] |= bit
        else:
            self._members[new] = bit
            insort(self._loads, new)
