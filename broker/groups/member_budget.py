"""Memory limit for the members of all groups together.

Clients control both the size of a subscription and the number of groups, so the size of each
joining member is added to a running total. Nothing is subtracted when a member leaves. Instead, the
total is recomputed from the groups when it reaches the limit, at most once per second.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Final

from kavka.broker.groups.classic.group import ClassicGroup
from kavka.broker.groups.consumer.member import ConsumerMember
from kavka.broker.groups.loading import AnyGroup
from kavka.broker.groups.model import JoinParams
from kavka.runtime.name_cache import is_long

if TYPE_CHECKING:
    from kavka.broker.groups.share.group import ShareGroup

_BYTES_PER_MEMBER: Final = 2_000  # overhead of a member and its group, excluding the subscription
_RECOUNT_SECONDS: Final = 1.0

Names = Iterable[str | None]


class MemberBudget:
    """Admission control that keeps the total size of all members within ``limit`` bytes.

    ``groups`` returns the groups that may have members.
    """

    def __init__(self, groups: Callable[[], Iterable["AnyGroup | ShareGroup"]], limit: int) -> None:
        self._groups = groups
        self._limit = limit
        self._held = 0  # upper bound, because departures are not subtracted
        self._recount_at = 0.0

    def admits(self, group_id: str, join: JoinParams, now: float) -> bool:
        """Count a joining classic member against the memory limit; return False if rejected."""
        member_id = join.instance_id or join.client_id  # it begins with that
        names = group_id, member_id, join.client_id, join.instance_id
        return self._admits_bytes(_size(join.protocols) + _size_of_names(names), now)

    def admits_consumer(self, topics: Iterable[str], names: Names, now: float) -> bool:
        """Count a consumer or share group member against the memory limit; False if rejected."""
        return self._admits_bytes(_size_of_topics(topics) + _size_of_names(names), now)

    def _admits_bytes(self, size: int, now: float) -> bool:
        if self._held + size > self._limit and now >= self._recount_at:
            self._held = self._count()
            self._recount_at = now + _RECOUNT_SECONDS
        if self._held + size > self._limit:
            return False
        self._held += size
        return True

    def _count(self) -> int:
        total = 0
        for group in self._groups():
            total += _size_of_names(_names_in(group))
            if not isinstance(group, ClassicGroup):
                members = group.data.members.values()
                total += sum(_size_of_topics(member.topics) for member in members)
                continue
            total += len(group.members.pending) * _BYTES_PER_MEMBER
            total += sum(
                _size(member.protocols) + len(member.assignment) for member in group.members
            )
        return total


def _names_in(group: "AnyGroup | ShareGroup") -> Iterator[str | None]:
    """Yield the names that the clients of a group have chosen."""
    if isinstance(group, ClassicGroup):
        if group.members or group.members.pending:
            yield group.group_id
        yield from group.members.pending
        for classic in group.members:
            yield from (classic.member_id, classic.client_id, classic.instance_id)
        return
    if group.data.members:
        yield group.group_id
    for member in group.data.members.values():
        yield from (member.member_id, member.client_id, member.rack_id)
        if isinstance(member, ConsumerMember):
            yield from (member.instance_id, member.regex)


def _size_of_names(names: Names) -> int:
    """Return the size of the long names. The others are part of a member's overhead."""
    return sum(len(name) for name in names if name and is_long(name))


def _size_of_topics(topics: Iterable[str]) -> int:
    return _BYTES_PER_MEMBER + sum(map(len, topics))


def _size(protocols: Iterable[tuple[str, bytes]]) -> int:
    return _BYTES_PER_MEMBER + sum(len(name) + len(metadata) for name, metadata in protocols)
