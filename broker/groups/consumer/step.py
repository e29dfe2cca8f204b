"""A step of a consumer group in the making."""

from kavka.broker.groups.consumer.member import ConsumerMember
from kavka.broker.groups.consumer.state import GroupData, SetRegex, Update


class Step:
    """The group's data as it will be after the step, and the records that say so."""

    def __init__(self, data: GroupData) -> None:
        self.data = data
        self.updates: list[Update] = []
        self._original = data

    def do(self, update: Update) -> None:
        self.updates.append(update)
        self._writable().apply(update)

    def set_topics(self, member: ConsumerMember, topics: frozenset[str]) -> None:
        """Change a member's resolved topics, which are not part of its record."""
        if topics != member.topics:
            self._writable().set_topics(member.member_id, topics)

    def _writable(self) -> GroupData:
        if self.data is self._original:
            self.data = self.data.copy()
        return self.data

    def drop_unused_regexes(self) -> None:
        if self.data.matches:
            used = {member.regex for member in self.data.members.values()}
            for regex in self.data.matches.keys() - used:
                self.do(SetRegex(regex, None))
