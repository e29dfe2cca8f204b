"""The ACL data model, with the protocol's codes, and the filters that select ACLs.

Filters match like Kafka's ``ResourcePatternFilter`` and ``AccessControlEntryFilter``.
"""

import re
from enum import IntEnum
from functools import cache
from typing import Final, NamedTuple

CLUSTER_NAME: Final = "kafka-cluster"
"""The name of the cluster resource."""

WILDCARD: Final = "*"
"""The literal resource name that matches all resources, and the host that matches all hosts."""

WILDCARD_PRINCIPAL: Final = "User:*"
"""The principal that matches all users."""

_PRINCIPAL: Final = re.compile(r"[^:]+:.+", re.DOTALL)


class Resource(IntEnum):
    """The type of a resource (Kafka's ``ResourceType``)."""

    UNKNOWN = 0
    ANY = 1
    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7

    @property
    def kafka_name(self) -> str:
        """The name in znode paths and in messages, such as ``TransactionalId``."""
        return _camel_case(self._name_)


class Operation(IntEnum):
    """An operation on a resource (Kafka's ``AclOperation``)."""

    UNKNOWN = 0
    ANY = 1
    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15  # can be granted, but guards nothing until InitProducerId v6 is stable

    @property
    def kafka_name(self) -> str:
        """The name in znode data, such as ``DescribeConfigs``."""
        return _camel_case(self._name_)


class Permission(IntEnum):
    """The permission type of an ACL: allow or deny (Kafka's ``AclPermissionType``)."""

    UNKNOWN = 0
    ANY = 1
    DENY = 2
    ALLOW = 3

    @property
    def kafka_name(self) -> str:
        """The name in znode data, such as ``Allow``."""
        return _camel_case(self._name_)


class PatternType(IntEnum):
    """The way a pattern matches names (KIP-290). ``MATCH`` and ``ANY`` occur only in filters."""

    UNKNOWN = 0
    ANY = 1
    MATCH = 2
    LITERAL = 3
    PREFIXED = 4


@cache
def _camel_case(name: str) -> str:
    return "".join(part.capitalize() for part in name.split("_"))


class ResourcePattern(NamedTuple):
    """The resources that an ACL applies to, given by a literal name or a prefix."""

    resource: Resource
    name: str
    type: PatternType = PatternType.LITERAL

    def __str__(self) -> str:
        star = WILDCARD if self.type is PatternType.PREFIXED else ""
        return f"{self.resource.kafka_name}:{self.name}{star}"


class AclEntry(NamedTuple):
    """A rule that allows or denies an operation (Kafka's ``AccessControlEntry``)."""

    principal: str
    host: str
    operation: Operation
    permission: Permission


class AclBinding(NamedTuple):
    """One ACL: a resource pattern and an entry."""

    pattern: ResourcePattern
    entry: AclEntry


class AclBindingFilter(NamedTuple):
    """A filter that selects ACLs. None and ``ANY`` match everything."""

    resource: Resource = Resource.ANY
    name: str | None = None
    type: PatternType = PatternType.ANY
    principal: str | None = None
    host: str | None = None
    operation: Operation = Operation.ANY
    permission: Permission = Permission.ANY

    def matches(self, binding: AclBinding) -> bool:
        """Return whether the filter selects an ACL."""
        return self.matches_pattern(binding.pattern) and self.matches_entry(binding.entry)

    def matches_pattern(self, pattern: ResourcePattern) -> bool:
        """Return whether the filter's resource fields match a pattern."""
        if self.resource not in (Resource.ANY, pattern.resource):
            return False
        if self.type not in (PatternType.ANY, PatternType.MATCH, pattern.type):
            return False
        if self.name is None or self.name == pattern.name:
            return True
        if self.type is not PatternType.MATCH:
            return False
        if pattern.type is PatternType.PREFIXED:
            return self.name.startswith(pattern.name)
        return pattern.name == WILDCARD

    def matches_entry(self, entry: AclEntry) -> bool:
        """Return whether the filter's principal, host, operation and permission match an entry."""
        return (
            self.principal in (None, entry.principal)
            and self.host in (None, entry.host)
            and self.operation in (Operation.ANY, entry.operation)
            and self.permission in (Permission.ANY, entry.permission)
        )

    @property
    def only(self) -> AclBinding | None:
        """The single ACL that this filter can match, or None if it can match several."""
        if (
            self.name is None
            or self.principal is None
            or self.host is None
            or self.resource is Resource.ANY
            or self.type in (PatternType.ANY, PatternType.MATCH)
            or self.operation is Operation.ANY
            or self.permission is Permission.ANY
        ):
            return None
        return AclBinding(
            ResourcePattern(self.resource, self.name, self.type),
            AclEntry(self.principal, self.host, self.operation, self.permission),
        )


def is_principal(text: str) -> bool:
    """Return whether ``text`` has the form ``Type:name`` (Kafka's ``parseKafkaPrincipal``)."""
    return _PRINCIPAL.fullmatch(text) is not None
