"""ACL evaluation, compared with a model that implements the rules literally."""

import random
from dataclasses import dataclass

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.broker.security.acl.decision import decide, decide_all, decide_any
from kavka.broker.security.acl.model import (
    WILDCARD,
    WILDCARD_PRINCIPAL,
    AclBinding,
    AclBindingFilter,
    AclEntry,
    Operation,
    PatternType,
    Permission,
    Resource,
    ResourcePattern,
)
from kavka.broker.security.acl.table import AclTable, bare_host
from tests.support.scale import scaled
from tests.support.work import counted_calls, finish

ALLOW, DENY = Permission.ALLOW, Permission.DENY
LITERAL, PREFIXED = PatternType.LITERAL, PatternType.PREFIXED
TOPIC, GROUP = Resource.TOPIC, Resource.GROUP
OPERATIONS = [operation for operation in Operation if operation > Operation.ALL]

# Few, similar values, so that ACLs and requests overlap.
PRINCIPALS = ["User:a", "User:b"]
HOSTS = ["10.0.0.1", "10.0.0.2"]
NAMES = ["a", "ab", "abc", "b"]

patterns = st.builds(
    ResourcePattern,
    st.sampled_from([TOPIC, GROUP]),
    st.sampled_from([*NAMES, WILDCARD]),
    st.sampled_from([LITERAL, PREFIXED]),
)
entries = st.builds(
    AclEntry,
    st.sampled_from([*PRINCIPALS, WILDCARD_PRINCIPAL]),
    st.sampled_from([*HOSTS, WILDCARD]),
    st.sampled_from([Operation.ALL, *OPERATIONS]),
    st.sampled_from([ALLOW, DENY]),
)
bindings = st.builds(AclBinding, patterns, entries)


def table_of(acls: set[AclBinding]) -> AclTable:
    table = AclTable()
    for pattern in {acl.pattern for acl in acls}:
        table.replace(pattern, [acl.entry for acl in acls if acl.pattern == pattern])
    return table


@dataclass
class Model:
    """A literal implementation of KIP-11 and KIP-290."""

    acls: set[AclBinding]

    def concerned(self, resource: Resource, name: str) -> list[AclEntry]:
        found = []
        for pattern, entry in self.acls:
            if pattern.resource is not resource:
                continue
            if pattern.type is LITERAL and pattern.name in (name, "*"):
                found.append(entry)
            if pattern.type is PREFIXED and name.startswith(pattern.name):
                found.append(entry)
        return found

    def decide(
        self, principal: str, host: str, operation: Operation, resource: Resource, name: str
    ) -> bool | None:
        concerned = self.concerned(resource, name)
        if not concerned:
            return None
        fitting = [
            entry
            for entry in concerned
            if entry.principal in (principal, "User:*") and entry.host in (host, "*")
        ]
        asked = {operation, Operation.ALL}
        if any(e.permission is DENY and e.operation in asked for e in fitting):
            return False
        if operation is Operation.DESCRIBE:
            asked |= {Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER}
        if operation is Operation.DESCRIBE_CONFIGS:
            asked |= {Operation.ALTER_CONFIGS}
        return any(e.permission is ALLOW and e.operation in asked for e in fitting)


@settings(deadline=None, max_examples=scaled(300))
@given(
    st.sets(bindings, max_size=8),
    st.sampled_from(PRINCIPALS),
    st.sampled_from(HOSTS),
    st.sampled_from(OPERATIONS),
    st.sampled_from([TOPIC, GROUP]),
    st.sampled_from(NAMES),
)
def test_decisions_match_the_model(
    acls: set[AclBinding],
    principal: str,
    host: str,
    operation: Operation,
    resource: Resource,
    name: str,
) -> None:
    expected = Model(acls).decide(principal, host, operation, resource, name)
    assert decide(table_of(acls), principal, host, operation, resource, name) is expected


@settings(deadline=None, max_examples=scaled(200))
@given(st.sets(bindings, max_size=8), st.sampled_from(PRINCIPALS), st.booleans())
def test_decide_any_allows_when_some_topic_name_is_allowed(
    acls: set[AclBinding], principal: str, open_by_default: bool
) -> None:
    """Try every name that the ACLs can distinguish; ``zz`` represents all others."""
    write = Operation.WRITE
    model = Model(acls)
    suffixes = ["", "zz"]
    names = {n + s for n in NAMES for s in suffixes} | {WILDCARD + s for s in suffixes} | {"zz"}
    verdicts = {name: model.decide(principal, HOSTS[0], write, TOPIC, name) for name in names}
    got = decide_any(
        table_of(acls), principal, HOSTS[0], write, TOPIC, open_by_default=open_by_default
    )
    if any(verdicts.values()):
        assert got
    elif got and not open_by_default:
        # As in Kafka, a wildcard Allow counts unless there is a wildcard Deny.
        assert any(
            pattern == ResourcePattern(TOPIC, WILDCARD) and entry.permission is ALLOW
            for pattern, entry in acls
        )


@pytest.mark.parametrize("permission", [ALLOW, DENY])
@pytest.mark.parametrize(
    "operation", [Operation.DESCRIBE, Operation.READ, Operation.CREATE, Operation.ALL]
)
@pytest.mark.parametrize("pattern", [(WILDCARD, LITERAL), (WILDCARD, PREFIXED), ("a", LITERAL)])
@pytest.mark.parametrize("has_wildcard", [False, True])
def test_decide_all_allows_when_every_name_is_allowed(permission, operation, pattern, has_wildcard):
    entry = AclEntry(WILDCARD_PRINCIPAL, WILDCARD, operation, permission)
    acls = {AclBinding(ResourcePattern(TOPIC, *pattern), entry)}
    if has_wildcard:
        own = AclEntry(PRINCIPALS[0], WILDCARD, Operation.DESCRIBE, ALLOW)
        acls.add(AclBinding(ResourcePattern(TOPIC, WILDCARD), own))
    query = table_of(acls), PRINCIPALS[0], HOSTS[0], Operation.DESCRIBE, TOPIC
    assert decide_all(*query) == all(decide(*query, name) for name in ("a", "*a", "other"))


@settings(deadline=None, max_examples=scaled(200))
@given(st.lists(st.tuples(patterns, st.sets(entries, max_size=3)), max_size=12))
def test_the_table_holds_the_latest_entries(
    changes: list[tuple[ResourcePattern, set[AclEntry]]],
) -> None:
    table = AclTable()
    expected: dict[ResourcePattern, set[AclEntry]] = {}
    for pattern, some in changes:
        table.replace(pattern, some)
        expected[pattern] = some
    for pattern, some in expected.items():
        assert table.entries(pattern) == some
    assert set(table) == {pattern for pattern, some in expected.items() if some}
    assert set(table.bindings()) == {
        AclBinding(pattern, entry) for pattern, some in expected.items() for entry in some
    }


filters = st.builds(
    AclBindingFilter,
    st.sampled_from([Resource.ANY, TOPIC, GROUP]),
    st.sampled_from([None, *NAMES, WILDCARD]),
    st.sampled_from([PatternType.ANY, PatternType.MATCH, LITERAL, PREFIXED]),
    st.sampled_from([None, *PRINCIPALS, WILDCARD_PRINCIPAL]),
    st.sampled_from([None, *HOSTS, WILDCARD]),
    st.sampled_from([Operation.ANY, Operation.ALL, *OPERATIONS]),
    st.sampled_from([Permission.ANY, ALLOW, DENY]),
)


@settings(deadline=None, max_examples=scaled(200))
@given(filters, st.sets(bindings, max_size=10))
def test_a_fully_specified_filter_selects_exactly_one_acl(
    wanted: AclBindingFilter, acls: set[AclBinding]
) -> None:
    selected = {acl for acl in acls if wanted.matches(acl)}
    if wanted.only is not None:
        assert wanted.matches(wanted.only)
        assert selected == acls & {wanted.only}
    if wanted.type is PatternType.ANY:
        either = [wanted._replace(type=kind) for kind in (LITERAL, PREFIXED)]
        assert selected == {acl for acl in acls if any(f.matches(acl) for f in either)}
    if wanted.type is PatternType.MATCH and wanted.name is not None:
        # MATCH selects exactly the ACLs that apply to the named resource.
        about = Model({AclBinding(acl.pattern, acl.entry) for acl in acls})
        for resource in (TOPIC, GROUP):
            anyone = AclBindingFilter(resource, wanted.name, PatternType.MATCH)
            found = sorted(acl.entry for acl in acls if anyone.matches(acl))
            assert found == sorted(about.concerned(resource, wanted.name))


@pytest.mark.parametrize(
    ("text", "bare"),
    [
        ("/10.0.0.1", "10.0.0.1"),
        ("10.0.0.1", "10.0.0.1"),
        ("/::1", "0:0:0:0:0:0:0:1"),
        ("2001:DB8::7", "2001:db8:0:0:0:0:0:7"),
        ("fe80::1%eth0", "fe80:0:0:0:0:0:0:1"),
        ("/::ffff:10.0.0.1", "10.0.0.1"),
        ("no:address", "no:address"),
    ],
)
def test_hosts_are_normalized_to_javas_notation(text: str, bare: str) -> None:
    assert bare_host(text) == bare


def test_an_ipv6_host_matches_in_any_notation() -> None:
    for spelled in ("::1", "0:0:0:0:0:0:0:1"):
        acl = AclEntry("User:a", spelled, Operation.READ, ALLOW)
        table = table_of({AclBinding(ResourcePattern(TOPIC, "t"), acl)})
        assert decide(table, "User:a", bare_host("/::1"), Operation.READ, TOPIC, "t")
        assert not decide(table, "User:a", bare_host("/::2"), Operation.READ, TOPIC, "t")


def scan_for_any(acls: set[AclBinding], principal: str, host: str, is_open: bool) -> bool:
    """Return whether the client may write to some topic, by looking at every ACL."""
    found: dict[Permission, list[ResourcePattern]] = {ALLOW: [], DENY: []}
    for pattern, entry in acls:
        is_client = entry.principal in (principal, "User:*") and entry.host in (host, "*")
        is_write = entry.operation in (Operation.WRITE, Operation.ALL)
        if pattern.resource is TOPIC and is_client and is_write:
            found[entry.permission].append(pattern)
    if ResourcePattern(TOPIC, WILDCARD) in found[DENY]:
        return False
    if is_open or ResourcePattern(TOPIC, WILDCARD) in found[ALLOW]:
        return True
    prefixes = tuple(each.name for each in found[DENY] if each.type is PREFIXED)
    return any(
        each not in found[DENY] and not each.name.startswith(prefixes) for each in found[ALLOW]
    )


@pytest.mark.parametrize("seed", range(scaled(10)))
def test_the_indexes_agree_with_a_scan_after_every_change(seed: int) -> None:
    rng = random.Random(seed)
    pick = rng.choice
    hosts = [HOSTS[0], "::1", "0::1", "::ffff:10.0.0.1"]
    bare = {host: bare_host(host) for host in (*hosts, WILDCARD)}
    operations = [Operation.WRITE, Operation.READ, Operation.DESCRIBE]
    names = [*NAMES, WILDCARD]
    table = AclTable()
    acls: set[AclBinding] = set()
    for _ in range(300):
        pattern = ResourcePattern(pick([TOPIC, GROUP]), pick(names), pick([LITERAL, PREFIXED]))
        acls -= {acl for acl in sorted(acls) if acl.pattern == pattern and rng.random() < 0.7}
        for _ in range(pick([0, 0, 1, seed])):
            client = pick([*PRINCIPALS, WILDCARD_PRINCIPAL]), pick([*hosts, WILDCARD])
            entry = AclEntry(*client, pick([*operations, Operation.ALL]), pick([ALLOW, DENY]))
            acls.add(AclBinding(pattern, entry))
        table.replace(pattern, [acl.entry for acl in acls if acl.pattern == pattern])

        normalized = {AclBinding(p, e._replace(host=bare[e.host])) for p, e in acls}
        client = pick(PRINCIPALS), bare_host(pick(hosts))
        query = *client, pick(operations), pick([TOPIC, GROUP]), pick([*names, "abcd", "z"])
        assert decide(table, *query) is Model(normalized).decide(*query)
        for is_open in (False, True):
            decision = decide_any(table, *client, Operation.WRITE, TOPIC, open_by_default=is_open)
            assert decision is scan_for_any(normalized, *client, is_open)
        wanted = AclBindingFilter(
            pick([Resource.ANY, TOPIC]),
            pick([None, "abcd", *names]),
            pick([PatternType.ANY, PatternType.MATCH, LITERAL, PREFIXED]),
            pick([None, *PRINCIPALS]),
        )
        assert finish(table.find(wanted)) == sorted(filter(wanted.matches, acls))
    for pattern in [*table]:
        table.replace(pattern, ())
    assert not table._by_client
    assert not any(table._prefix_lengths.values())


def crowded(count: int) -> AclTable:
    """Return a table with many users on one pattern, and one user on many patterns."""
    table = AclTable()
    others = [AclEntry(f"User:{n}", "*", Operation.WRITE, ALLOW) for n in range(count)]
    table.replace(ResourcePattern(TOPIC, WILDCARD), others)
    own = AclEntry("User:a", "*", Operation.WRITE, ALLOW)
    for n in range(count):
        table.replace(ResourcePattern(TOPIC, f"t{n}"), [own])
    return table


def test_decisions_cost_the_same_with_many_acls() -> None:
    def cost(table: AclTable) -> int:
        query = table, "User:a", HOSTS[0], Operation.WRITE, TOPIC
        with counted_calls() as calls:
            assert decide(*query, "t1")
            assert decide_any(*query, open_by_default=False)
        return calls.total

    assert cost(crowded(1_000)) <= cost(crowded(2))


def test_a_search_runs_in_short_steps_and_ignores_later_changes() -> None:
    table = crowded(1_200)
    table.replace(ResourcePattern(TOPIC, WILDCARD), ())
    expected = sorted(table.bindings())

    def change() -> None:
        calls.pause()
        table.replace(ResourcePattern(TOPIC, "t999"), ())

    with counted_calls() as calls:
        assert finish(table.find(AclBindingFilter()), change) == expected
    assert calls.longest < 200
