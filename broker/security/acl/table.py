"""A broker's copy of all ACLs, with the indexes that keep lookups independent of their number."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Set
from typing import Final

from kavka.broker.security.acl.model import (
    WILDCARD,
    WILDCARD_PRINCIPAL,
    AclBinding,
    AclBindingFilter,
    AclEntry,
    PatternType,
    Resource,
    ResourcePattern,
)
from kavka.runtime.time_slicing import SlicedWork, sort_in_slices

_NO_ENTRIES: Final[frozenset[AclEntry]] = frozenset()

type _ClientKey = tuple[Resource, str, str]  # with the principal and the normalized host


class AclTable:
    """All ACLs, indexed by resource and by client."""

    def __init__(self) -> None:
        self._entries: dict[ResourcePattern, frozenset[AclEntry]] = {}
        # The number of prefixes of each length. A lookup truncates the name to each length.
        self._prefix_lengths: defaultdict[Resource, Counter[int]] = defaultdict(Counter)
        self._by_client: dict[_ClientKey, dict[AclEntry, set[ResourcePattern]]] = {}

    def replace(self, pattern: ResourcePattern, entries: Iterable[AclEntry]) -> None:
        """Replace the ACLs of a pattern. Empty ``entries`` remove the pattern."""
        before = self._entries.pop(pattern, _NO_ENTRIES)
        after = frozenset(entries)
        if after:
            self._entries[pattern] = after
        if pattern.type is PatternType.PREFIXED:
            self._count_prefix(pattern, bool(after) - bool(before))
        for entry in before - after:
            self._unindex(pattern, entry)
        for entry in after - before:
            of_client = self._by_client.setdefault(_client_key(pattern, entry), {})
            of_client.setdefault(entry, set()).add(pattern)

    def _count_prefix(self, pattern: ResourcePattern, change: int) -> None:
        counts = self._prefix_lengths[pattern.resource]
        length = len(pattern.name)
        counts[length] += change
        if not counts[length]:
            del counts[length]

    def _unindex(self, pattern: ResourcePattern, entry: AclEntry) -> None:
        key = _client_key(pattern, entry)
        of_client = self._by_client[key]
        of_client[entry].remove(pattern)
        if not of_client[entry]:
            del of_client[entry]
        if not of_client:
            del self._by_client[key]

    def entries(self, pattern: ResourcePattern) -> frozenset[AclEntry]:
        """Return the ACLs of exactly this pattern."""
        return self._entries.get(pattern, _NO_ENTRIES)

    def __iter__(self) -> Iterator[ResourcePattern]:
        return iter(self._entries)

    def bindings(self) -> Iterator[AclBinding]:
        """Yield all ACLs."""
        for pattern, entries in self._entries.items():
            for entry in entries:
                yield AclBinding(pattern, entry)

    def matching(self, resource: Resource, name: str) -> list[ResourcePattern]:
        """Return the literal, wildcard and prefixed patterns with ACLs that match a resource."""
        literal = ResourcePattern(resource, name), ResourcePattern(resource, WILDCARD)
        found = [pattern for pattern in literal if pattern in self._entries]
        return found + self.prefixes(resource, name)

    def prefixes(self, resource: Resource, name: str) -> list[ResourcePattern]:
        """Return the prefixed patterns with ACLs that match a resource."""
        found = []
        for length in self._prefix_lengths[resource]:
            if length > len(name):
                continue
            fields = resource, name[:length], PatternType.PREFIXED  # faster than a named tuple
            if fields in self._entries:
                found.append(ResourcePattern(*fields))
        return found

    def of_client(
        self, resource: Resource, principal: str, host: str
    ) -> list[tuple[AclEntry, Set[ResourcePattern]]]:
        """Return the entries that apply to a client, each with its patterns of one resource type.

        ``host`` must come from :func:`bare_host`.
        """
        found: list[tuple[AclEntry, Set[ResourcePattern]]] = []
        for named in (principal, WILDCARD_PRINCIPAL):
            for source in (host, WILDCARD):
                if entries := self._by_client.get((resource, named, source)):
                    found += entries.items()
        return found

    def find(self, acl_filter: AclBindingFilter) -> SlicedWork[list[AclBinding]]:
        """Return the ACLs that a filter selects, sorted, as they were in the first slice."""
        candidates = self._candidates(acl_filter)
        selected = {}
        for pattern, entries in candidates.items():
            if acl_filter.matches_pattern(pattern) and any(map(acl_filter.matches_entry, entries)):
                selected[pattern] = entries
            yield
        found = []
        for pattern in (yield from sort_in_slices([*selected])):
            for entry in sorted(filter(acl_filter.matches_entry, selected[pattern])):
                found.append(AclBinding(pattern, entry))
                yield
        return found

    def _candidates(
        self, acl_filter: AclBindingFilter
    ) -> dict[ResourcePattern, frozenset[AclEntry]]:
        """Return a copy of the part of the table in which a filter can match."""
        if acl_filter.name is None:
            return self._entries.copy()
        return {
            pattern: self._entries[pattern]
            for resource in Resource
            for pattern in self.matching(resource, acl_filter.name)
        }


def _client_key(pattern: ResourcePattern, entry: AclEntry) -> _ClientKey:
    is_ipv6 = ":" in entry.host  # which has many notations
    return pattern.resource, entry.principal, bare_host(entry.host) if is_ipv6 else entry.host


def bare_host(host: str) -> str:
    """Normalize an address to the form used in ACLs: Java's notation without the leading slash."""
    host = host.removeprefix("/")
    if ":" not in host:
        return host
    from ipaddress import IPv6Address, ip_address

    address, _, _zone = host.partition("%")
    try:
        parsed = ip_address(address)
    except ValueError:
        return host
    if isinstance(parsed, IPv6Address) and parsed.ipv4_mapped is not None:
        return str(parsed.ipv4_mapped)
    return ":".join(f"{int(group, 16):x}" for group in parsed.exploded.split(":"))
