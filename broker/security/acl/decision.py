"""ACL evaluation (Kafka's ``AclAuthorizer.authorize``).

A matching Deny overrides every Allow. Allowing READ, WRITE, DELETE or ALTER implies DESCRIBE, and
allowing ALTER_CONFIGS implies DESCRIBE_CONFIGS. Denying an operation does not deny these implied
operations.
"""

from collections.abc import Sequence, Set
from typing import Final

from kavka.broker.security.acl.model import (
    WILDCARD,
    Operation,
    PatternType,
    Permission,
    Resource,
    ResourcePattern,
)
from kavka.broker.security.acl.table import AclTable

_IMPLY: Final = {
    Operation.DESCRIBE: frozenset(
        (Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER)
    ),
    Operation.DESCRIBE_CONFIGS: frozenset((Operation.ALTER_CONFIGS,)),
}


def decide(
    table: AclTable, principal: str, host: str, operation: Operation, resource: Resource, name: str
) -> bool | None:
    """Return whether a resource's matching ACLs allow ``principal`` to perform ``operation``.

    Returns None if there are no ACLs, in which case ``allow.everyone.if.no.acl.found`` decides.
    ``host`` must come from ``bare_host``.
    """
    matching = table.matching(resource, name)
    if not matching:
        return None
    implied_by = _IMPLY.get(operation, frozenset())
    verdict = False
    for entry, patterns in table.of_client(resource, principal, host):
        if patterns.isdisjoint(matching):
            continue
        if entry.permission is Permission.ALLOW:
            if entry.operation in (operation, Operation.ALL) or entry.operation in implied_by:
                verdict = True
        elif entry.operation in (operation, Operation.ALL):
            return False
    return verdict


def decide_all(
    table: AclTable, principal: str, host: str, operation: Operation, resource: Resource
) -> bool:
    """Return whether the wildcard allows ``operation`` on every name, and no ACL denies one."""
    allowing = {operation, Operation.ALL, *_IMPLY.get(operation, ())}
    verdict = False
    for entry, patterns in table.of_client(resource, principal, host):
        if entry.permission is Permission.ALLOW:
            has_wildcard = ResourcePattern(resource, WILDCARD) in patterns
            verdict |= has_wildcard and entry.operation in allowing
        elif entry.operation in (operation, Operation.ALL):
            return False
    return verdict


def decide_any(
    table: AclTable,
    principal: str,
    host: str,
    operation: Operation,
    resource: Resource,
    *,
    open_by_default: bool,
) -> bool:
    """Return whether ``operation`` is allowed on at least one resource of a type (KIP-679).

    The principal needs an Allow ACL that no Deny ACL overrides completely. A Deny overrides an
    Allow if the Deny is for the same name, for a prefix of that name, or for the wildcard.
    ``open_by_default`` is the value of ``allow.everyone.if.no.acl.found``.
    """
    allowed: list[Set[ResourcePattern]] = []
    denied: list[Set[ResourcePattern]] = []
    for entry, patterns in table.of_client(resource, principal, host):
        if entry.operation not in (operation, Operation.ALL):
            continue
        if entry.permission is Permission.ALLOW:
            allowed.append(patterns)
        else:
            denied.append(patterns)
    if any(ResourcePattern(resource, WILDCARD) in patterns for patterns in denied):
        return False
    return open_by_default or any(
        not _is_covered(table, pattern, denied) for patterns in allowed for pattern in patterns
    )


def _is_covered(
    table: AclTable, pattern: ResourcePattern, denied: Sequence[Set[ResourcePattern]]
) -> bool:
    resource, name, kind = pattern
    if kind is PatternType.LITERAL and name == WILDCARD:
        return False
    covering = [pattern, *table.prefixes(resource, name)]
    return any(not patterns.isdisjoint(covering) for patterns in denied)
