"""The groups, topics and partitions that a message refers to, derived from its schema.

Kafka's messages are trees: groups contain topics, and topics contain partitions. Each leaf is a
:class:`Target`. A fault selects some leaves of a request, and the broker handles the others.
"""

from collections.abc import Callable, Iterator
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kavka.protocol import codec, headers, keys
from kavka.protocol.schema import Struct

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.network.writer import EncodedResponse
    from kavka.broker.share.fetch.sessions import ShareSession

type TopicNames = Callable[[bytes], str | None]
"""A function that returns a topic's name, given its id."""

INTER_BROKER_LISTENER: Final = "BROKERS"
"""The listener that cluster members use among themselves. Its requests are not intercepted."""

HEARTBEAT_APIS: Final = frozenset({"Heartbeat", "ConsumerGroupHeartbeat", "ShareGroupHeartbeat"})
MEMBERSHIP_APIS: Final = HEARTBEAT_APIS | {"JoinGroup", "SyncGroup", "LeaveGroup"}
"""The APIs whose requests refer to the topics that their group subscribes to."""

_LEVELS: Final = {
    **dict.fromkeys(("groups", "groups_names", "group_ids", "coordinator_keys"), "group"),
    **dict.fromkeys(("topics", "topic_data", "topic_names", "topic_partitions"), "topic"),
    "v3_and_below_topics": "topic",
    **dict.fromkeys(("partitions", "partition_data", "partition_indexes"), "partition"),
    **dict.fromkeys(("resources", "transactions", "dirs", "markers"), ""),
}
"""The lists that form a request's tree, and the field of :class:`Target` that their items set."""

_CONFIG_RESOURCES: Final = {2: "topic", 32: "group"}
_GROUP_KEY_TYPE: Final = 0  # of FindCoordinator


class Target(NamedTuple):
    """A group, a topic, a partition or a combination. As a selector, None matches everything."""

    group: str | None = None
    topic: str | None = None
    partition: int | None = None

    def selects(self, other: "Target") -> bool:
        """Return whether ``other`` has every value that this selector sets."""
        return all(mine in (None, theirs) for mine, theirs in zip(self, other, strict=True))

    def __str__(self) -> str:
        if self.topic is None:
            return "" if self.group is None else f"group {self.group!r}"
        return self.topic if self.partition is None else f"{self.topic}-{self.partition}"


EVERYTHING: Final = Target()


class ClientRequest:
    """A request frame that is decoded on demand.

    The frame's buffer is reused, so read ``body`` before returning to the event loop. Read
    ``targets`` before the broker handles the request, which changes sessions and groups.
    """

    def __init__(self, broker: "Broker", frame: memoryview) -> None:
        self.broker = broker
        self.frame = frame
        self.header, self._body_start = headers.parse_request_header(frame)
        self.key, self.version = self.header.api_key, self.header.api_version
        self.api = keys.api_name(self.key)
        self.client_id = self.header.client_id or ""

    @cached_property
    def body(self) -> Any:
        """The decoded request. Raises MalformedFrame."""
        request_class = keys.message_classes(self.key)[0]
        return codec.decode(request_class, self.frame, self.version, self._body_start)

    @property
    def is_supported(self) -> bool:
        """Whether the API and the version are known, so that there is a ``body``."""
        try:
            request_class = keys.message_classes(self.key)[0]
        except KeyError:  # also for Kafka's APIs that Kavka knows only by name
            return False
        return self.key in keys.APIS and 0 <= self.version <= request_class.MAX_VERSION

    @cached_property
    def targets(self) -> list[Target]:
        """Everything that the request refers to, also through a session or a subscription."""
        if not self.is_supported:
            return []
        body, names = self.body, self.broker.metadata.topic_name
        if self.api == "Fetch":
            return list(self.fetch_offsets)
        if self.api in MEMBERSHIP_APIS:
            topics = sorted(self._subscription())
            return [Target(body.group_id, each) for each in topics] or [Target(body.group_id)]
        if self.api == "FindCoordinator":
            is_group = body.key_type == _GROUP_KEY_TYPE
            return [Target(key) for key in body.coordinator_keys or [body.key] if is_group]
        found = list(_leaves(body, locate(body, EVERYTHING, names), names))
        if self.api == "ShareFetch" and (session := self.share_session()) is not None:
            found = [each for each in found if each.topic is not None]
            found += [Target(body.group_id, names(t), p) for t, p in session.partitions]
        return found

    @cached_property
    def fetch_offsets(self) -> dict[Target, int]:
        """The offset that a Fetch reads in each partition, including those of its session."""
        body, names = self.body, self.broker.metadata.topic_name

        def target(topic: Any, index: int) -> Target:
            return Target(None, topic.topic or names(topic.topic_id), index)

        offsets = {
            target(each, each.index): each.fetch_offset
            for session in self.broker.fetch_sessions
            if session.id == body.session_id and body.session_epoch > 0
            for each in session.in_order()
        }
        for topic in body.topics:
            offsets.update({target(topic, p.partition): p.fetch_offset for p in topic.partitions})
        for topic in body.forgotten_topics_data:
            for index in topic.partitions:
                offsets.pop(target(topic, index), None)
        return offsets

    def repeatable_fetch(self) -> memoryview:
        """Return the frame of a Fetch that reads the same at once, and leaves its session alone.

        Call this after the broker has updated the session from this request.
        """
        from kavka.protocol.messages.k01_fetch import FetchPartition, FetchTopic

        body = self.part(lambda _: True)
        for session in self.broker.fetch_sessions:
            if session.id == body.session_id and body.session_epoch > 0:
                topics: dict[object, FetchTopic] = {}
                for each in session.in_order():
                    topic = FetchTopic(topic=each.topic, topic_id=each.topic_id, partitions=[])
                    topics.setdefault(each.topic_key, topic).partitions.append(
                        FetchPartition(
                            partition=each.index,
                            current_leader_epoch=each.current_leader_epoch,
                            fetch_offset=each.fetch_offset,
                            partition_max_bytes=each.max_bytes,
                        )
                    )
                body.topics = list(topics.values())
        body.session_id, body.session_epoch, body.max_wait_ms = 0, -1, 0
        body.forgotten_topics_data = []
        return self.frame_with(body)

    def share_session(self) -> "ShareSession | None":
        """Return the session of a share consumer's request, if it has one."""
        member = self.body.group_id, self.body.member_id
        sessions = self.broker.share_partitions.sessions
        return next((each for each in sessions if (each.group_id, each.member_id) == member), None)

    def _subscription(self) -> set[str]:
        from kavka.protocol.records.consumer_protocol import subscribed_topics

        body, registry = self.body, self.broker.groups.registry
        topics = set(getattr(body, "subscribed_topic_names", None) or ())
        for protocol in getattr(body, "protocols", ()):
            topics.update(subscribed_topics(protocol.metadata) or ())
        if topics or registry.status(body.group_id):
            return topics
        if (share_group := registry.find_share(body.group_id)) is not None:
            return {topic for each in share_group.data.members.values() for topic in each.topics}
        group = registry.find(body.group_id)
        return topics if group is None else set(group.subscribed_topics() or ())

    def part(self, keep: Callable[[Target], bool]) -> Any:
        """Return a copy of the body with only the leaves that ``keep`` accepts."""
        names = self.broker.metadata.topic_name
        return _pruned(self.body, locate(self.body, EVERYTHING, names), keep, names)

    def frame_with(self, body: Any) -> memoryview:
        """Return a frame with this request's header and another body."""
        header = bytearray(self.frame[: self._body_start])
        return memoryview(header + codec.encode(body, self.version))

    def encode_response(self, response: Any) -> bytes:
        """Return the frame of a response to this request."""
        return headers.encode_response(self.header.correlation_id, response, self.version)


def decode_response(key: int, version: int, response: "EncodedResponse") -> Any:
    """Decode a response as the broker would send it, with its size and header."""
    from kavka.broker.network.writer import in_memory

    if not isinstance(response, bytes):
        response = b"".join(part if in_memory(part) else part.view() for part in response or ())
    _, body_start = headers.parse_response_header(key, version, response, 4)
    return codec.decode(keys.message_classes(key)[1], memoryview(response), version, body_start)


def selectors_of(key: int) -> set[str]:
    """Return the fields of :class:`Target` that the requests of an API can have."""

    def levels(struct: type[Struct]) -> Iterator[str]:
        for field in struct.FIELDS:
            if field.name == "group_id":
                yield "group"
            elif field.name == "resources":
                yield from _CONFIG_RESOURCES.values()
            elif field.name in _LEVELS:
                yield _LEVELS[field.name]
                if isinstance(field.element, type):
                    yield from levels(field.element)

    if keys.api_name(key) in MEMBERSHIP_APIS:
        return {"group", "topic"}
    return set(levels(keys.message_classes(key)[0])) - {""}


def locate(struct: Any, parent: Target, names: TopicNames) -> Target:
    """Return ``parent`` with the group, topic or partition that a part of a message names."""

    def first(*fields: str) -> Any:
        values = (getattr(struct, field, None) for field in fields)
        return next((value for value in values if value not in (None, "")), None)

    if level := _CONFIG_RESOURCES.get(first("resource_type")):
        return parent._replace(**{level: first("resource_name")})
    return Target(
        parent.group or first("group_id"),
        parent.topic or first("name", "topic", "topic_name") or names(first("topic_id") or b""),
        first("partition_index", "partition", "index", "partition_id"),
    )


def errors_in(
    response: Struct, names: TopicNames, parent: Target = EVERYTHING
) -> Iterator[tuple[int, Target]]:
    """Yield each error code in a response, with the part of the request that has failed."""
    target = locate(response, parent, names)
    for field in response.FIELDS:
        value = getattr(response, field.name)
        if field.name.endswith("error_code") and value:
            yield value, target
        elif isinstance(field.element, type) and isinstance(value, list):
            for item in value:
                yield from errors_in(item, names, target)


def _children(node: Any, target: Target, names: TopicNames) -> Iterator[tuple[str, Any, Target]]:
    """Yield the items below a node of a request, each with its list's name and its target."""
    for field in getattr(node, "FIELDS", ()):
        if field.name in _LEVELS:
            for item in getattr(node, field.name) or ():
                if isinstance(item, Struct):
                    yield field.name, item, locate(item, target, names)
                else:
                    yield field.name, item, target._replace(**{_LEVELS[field.name]: item})


def _leaves(node: Any, target: Target, names: TopicNames) -> Iterator[Target]:
    children = list(_children(node, target, names))
    if not children:
        yield target
    for _, child, inner in children:
        yield from _leaves(child, inner, names)


def _pruned(node: Any, target: Target, keep: Callable[[Target], bool], names: TopicNames) -> Any:
    if not isinstance(node, Struct):
        return node
    lists: dict[str, list[Any]] = {}
    for name, child, inner in _children(node, target, names):
        kept = lists.setdefault(name, [])
        if any(map(keep, _leaves(child, inner, names))):
            kept.append(_pruned(child, inner, keep, names))
    return type(node)(**{field.name: getattr(node, field.name) for field in node.FIELDS} | lists)
