"""The topics that match each subscribed regex, kept current by matching only new topics."""

from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.name_cache import ShortKey, short_key

if TYPE_CHECKING:
    from kavka.replication.metadata import MetadataCache

_REGEXES_MAX: Final = 1_000


class _Matches(NamedTuple):
    version: int = -1  # the metadata version that these results are for
    topics: frozenset[str] = frozenset()
    problem: str | None = None  # kept, or every heartbeat would reach the time limit again


class RegexCache:
    """The matches of the most recently used regexes."""

    def __init__(self, metadata: "MetadataCache") -> None:
        self._metadata = metadata
        self._version = -1
        self._first_seen: dict[str, int] = {}  # metadata version by topic name, the oldest first
        self._last_deletion = -1  # the metadata version in which a topic was last found missing
        self._matches: dict[ShortKey, _Matches] = {}  # by regex, the least recently used first

    def matching(self, regex: str) -> frozenset[str]:
        """Return the topics whose whole name matches. Raises INVALID_REGULAR_EXPRESSION."""
        if self._version != self._metadata.version:
            self._read_names()
        key = short_key(regex)
        matches = self._matches.pop(key, None) or _Matches()
        if matches.version != self._version:
            matches = self._update(regex, matches if matches.problem is None else _Matches())
        self._matches[key] = matches
        if len(self._matches) > _REGEXES_MAX:
            del self._matches[next(iter(self._matches))]
        if matches.problem is not None:
            raise KafkaError(
                ErrorCode.INVALID_REGULAR_EXPRESSION,
                f"SubscribedTopicRegex `{regex}` is not a valid regular expression: "
                f"{matches.problem}.",
            )
        return matches.topics

    def _read_names(self) -> None:
        self._version = self._metadata.version
        names = self._metadata.topics.keys()
        for name in self._first_seen.keys() - names:
            del self._first_seen[name]
            self._last_deletion = self._version
        for name in names - self._first_seen.keys():
            self._first_seen[name] = self._version

    def _update(self, regex: str, known: _Matches) -> _Matches:
        from kavka.runtime.regexes import name_filter  # slow to import

        topics = known.topics
        if self._last_deletion > known.version:
            topics -= topics.difference(self._first_seen)
        new_names = self._names_after(known.version)
        is_validated = known.version >= 0
        if new_names or not is_validated:
            try:
                topics = topics.union(filter(name_filter(regex), new_names))
            except ValueError as error:
                return _Matches(self._version, problem=str(error))
        return _Matches(self._version, topics)

    def _names_after(self, version: int) -> list[str]:
        names = []
        for name, first_seen in reversed(self._first_seen.items()):
            if first_seen <= version:
                break
            names.append(name)
        return names
