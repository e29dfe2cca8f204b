"""Conversion and validation of the ACLs and filters in CreateAcls, DescribeAcls and DeleteAcls."""

from enum import IntEnum
from typing import Protocol

from kavka.broker.security.acl.model import (
    CLUSTER_NAME,
    AclBinding,
    AclBindingFilter,
    AclEntry,
    Operation,
    PatternType,
    Permission,
    Resource,
    ResourcePattern,
    is_principal,
)
from kavka.broker.security.acl.nodes import is_valid_znode_name
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30_create_acls import AclCreation

NO_AUTHORIZER = (
    "No Authorizer is configured on the broker. To use ACLs, set "
    "authorizer.class.name=kafka.security.authorizer.AclAuthorizer"
)


class AclFilterFields(Protocol):
    """The fields that DescribeAcls and the filters of DeleteAcls have in common."""

    resource_type_filter: int
    resource_name_filter: str | None
    pattern_type_filter: int
    principal_filter: str | None
    host_filter: str | None
    operation: int
    permission_type: int


def filter_from(source: AclFilterFields) -> AclBindingFilter:
    """Convert the filter fields of a request to an :class:`AclBindingFilter`.

    Raises INVALID_REQUEST if a resource type, pattern type, operation or permission is unknown.
    """
    return AclBindingFilter(
        _known(Resource, source.resource_type_filter, "resource type"),
        source.resource_name_filter,
        _known(PatternType, source.pattern_type_filter, "pattern type"),
        source.principal_filter,
        source.host_filter,
        _known(Operation, source.operation, "operation"),
        _known(Permission, source.permission_type, "permission type"),
    )


def binding_from(source: AclCreation) -> AclBinding:
    """Convert an entry of a CreateAcls request to an :class:`AclBinding`.

    Raises INVALID_REQUEST if the entry is invalid.
    """
    resource = _one(Resource, source.resource_type, "resource type")
    kind = _known(PatternType, source.resource_pattern_type, "pattern type")
    operation = _one(Operation, source.operation, "operation")
    permission = _one(Permission, source.permission_type, "permission type")
    name = source.resource_name
    if kind not in (PatternType.LITERAL, PatternType.PREFIXED):
        raise _invalid(f"An ACL cannot be created with the pattern type {kind.name}")
    if not name:
        raise _invalid("Invalid empty resource name")
    if resource is Resource.CLUSTER and name != CLUSTER_NAME:
        raise _invalid(f"The only valid name for the CLUSTER resource is {CLUSTER_NAME}")
    if not is_valid_znode_name(name):
        raise _invalid(
            f"A resource name with ACLs must not contain a slash or unprintable characters: {name}"
        )
    if not is_principal(source.principal):
        raise _invalid(
            "expected a string in format principalType:principalName but got "
            f"{source.principal or 'nothing'}"
        )
    if not source.host:
        raise _invalid("Invalid empty host; use * for all hosts")
    entry = AclEntry(source.principal, source.host, operation, permission)
    return AclBinding(ResourcePattern(resource, name, kind), entry)


def description(binding: AclBinding) -> str:
    """Describe an ACL for the audit log."""
    pattern, entry = binding
    verb = "may" if entry.permission is Permission.ALLOW else "may not"
    return f"{pattern} {entry.principal} {verb} {entry.operation.kafka_name} from {entry.host}"


def _known[E: IntEnum](codes: type[E], code: int, what: str) -> E:
    try:
        member = codes(code)
    except ValueError:
        member = codes(0)
    if not member:
        raise _invalid(f"Unknown {what} {code}")
    return member


def _one[E: IntEnum](codes: type[E], code: int, what: str) -> E:
    member = _known(codes, code, what)
    if member.name == "ANY":
        raise _invalid(f"An ACL cannot be created with the {what} ANY")
    return member


def _invalid(message: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_REQUEST, message)
