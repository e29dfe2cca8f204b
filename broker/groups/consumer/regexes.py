"""Resolution of the regular expressions that members of a consumer group subscribe to."""

from collections.abc import Container
from typing import Final

from kavka.broker.groups.consumer.member import ConsumerMember
from kavka.broker.groups.consumer.messages import TopicFilter
from kavka.broker.groups.consumer.state import SetRegex, UpdateBuilder
from kavka.broker.groups.consumer.steps import Steps
from kavka.broker.groups.consumer.topics import TopicSource

_MATCHING_COST: Final = 500  # for compiling a regex, and for the topics that it does not match


def visible_matches(topics: TopicSource, regex: str, visible: TopicFilter | None) -> frozenset[str]:
    """Return the topics that match ``regex`` and that the permission check ``visible`` allows.

    Raises KafkaError INVALID_REGULAR_EXPRESSION.
    """
    matches = topics.matching(regex)
    return matches if visible is None else frozenset(filter(visible, matches))


class RegexResolver:
    """The component that finds the topics matching the regex subscriptions of a group's members.

    A member gets only topics that it has permission to describe. The topics of all members are
    updated together. If each member were updated only at its own heartbeat, the first member to
    send a heartbeat would get all partitions of a new topic, and would have to give most of them up
    a moment later.
    """

    __slots__ = ("_filters",)

    def __init__(self) -> None:
        self._filters: dict[str, TopicFilter | None] = {}  # by member id; not stored

    def remember(self, member_id: str, visible: TopicFilter | None) -> None:
        """Record the permissions that came with the member's latest heartbeat."""
        self._filters[member_id] = visible

    def keep(self, members: Container[str]) -> None:
        """Forget the recorded topic permissions of all members that are not in ``members``."""
        self._filters = {key: value for key, value in self._filters.items() if key in members}

    def resolve(
        self, step: UpdateBuilder, topics: TopicSource, sender_id: str, visible: TopicFilter | None
    ) -> Steps[None]:
        """Match every member's regex against the current topics, and put the results in ``step``.

        ``visible`` tells which topics the heartbeat's sender may describe. For the other members,
        the permissions from their own latest heartbeats are used.
        """
        cache: dict[tuple[str, TopicFilter | None], frozenset[str]] = {}
        by_regex: dict[str, set[frozenset[str]]] = {}

        def matches_of(member: ConsumerMember, regex: str) -> frozenset[str]:
            member_id = member.member_id
            key = (
                regex,
                visible if member_id == sender_id else self._filters.get(member_id, visible),
            )
            if key not in cache:
                cache[key] = visible_matches(topics, *key)
            if member_id == sender_id or member_id in self._filters:
                return cache[key]
            # After a failover, a member's permissions are unknown until its first heartbeat. That
            # heartbeat corrects this estimate before any partition is sent to the member.
            return cache[key] | (member.topics & topics.matching(regex))

        for member in list(step.data.members.values()):
            if member.regex is not None:
                matches = matches_of(member, member.regex)
                by_regex.setdefault(member.regex, set()).add(matches)
                step.set_topics(member, member.names | matches if member.names else matches)
                yield _MATCHING_COST + len(matches)
        for regex, views in by_regex.items():
            matches = frozenset().union(*views)
            if step.data.matches.get(regex) != matches:
                step.do(SetRegex(regex, matches))
