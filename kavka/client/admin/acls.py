"""ACL administration, with the resource and operation names that Kafka's tools use."""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

import msgspec

from kavka.client.connection import ClusterClient
from kavka.client.errors import error_for_code, error_or_none, raise_on_error
from kavka.client.pipelining import pipelined
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k29_describe_acls import DescribeAclsRequest, DescribeAclsResponse
from kavka.protocol.messages.k30_create_acls import (
    AclCreation,
    CreateAclsRequest,
    CreateAclsResponse,
)
from kavka.protocol.messages.k31_delete_acls import (
    DeleteAclsFilter,
    DeleteAclsRequest,
    DeleteAclsResponse,
)
from kavka.runtime.texts import tr

# The index of each name is its code in the protocol.
RESOURCES: Final = (
    "UNKNOWN", "ANY", "TOPIC", "GROUP", "CLUSTER", "TRANSACTIONAL_ID", "DELEGATION_TOKEN", "USER",
)  # fmt: skip
PATTERNS: Final = ("UNKNOWN", "ANY", "MATCH", "LITERAL", "PREFIXED")
OPERATIONS: Final = (
    "UNKNOWN", "ANY", "ALL", "READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE",
    "CLUSTER_ACTION", "DESCRIBE_CONFIGS", "ALTER_CONFIGS", "IDEMPOTENT_WRITE", "CREATE_TOKENS",
    "DESCRIBE_TOKENS", "TWO_PHASE_COMMIT",
)  # fmt: skip
PERMISSIONS: Final = ("UNKNOWN", "ANY", "DENY", "ALLOW")
CLUSTER: Final = "kafka-cluster"
"""Name of the only resource of type CLUSTER."""

SUPPORTED: Final = {
    "TOPIC": (
        "READ", "WRITE", "CREATE", "DESCRIBE", "DELETE", "ALTER", "DESCRIBE_CONFIGS",
        "ALTER_CONFIGS",
    ),
    "GROUP": ("READ", "DESCRIBE", "DELETE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS"),
    "CLUSTER": (
        "CREATE", "CLUSTER_ACTION", "DESCRIBE_CONFIGS", "ALTER_CONFIGS", "IDEMPOTENT_WRITE",
        "ALTER", "DESCRIBE",
    ),
    "TRANSACTIONAL_ID": ("DESCRIBE", "WRITE", "TWO_PHASE_COMMIT"),
    "DELEGATION_TOKEN": ("DESCRIBE",),
    "USER": ("CREATE_TOKENS", "DESCRIBE_TOKENS"),
}  # fmt: skip
"""Valid operations by resource type, in addition to ALL."""

_PREFIXES_SINCE: Final = 1  # first version of the ACL requests with prefixed patterns


class Acl(msgspec.Struct, frozen=True, order=True):
    """Access control list entry."""

    resource: str
    name: str
    principal: str  # User:name; User:* matches all users
    operation: str
    permission: str = "ALLOW"
    host: str = "*"
    pattern: str = "LITERAL"


class AclFilter(msgspec.Struct, frozen=True):
    """ACL filter.

    Null and ANY match everything. The pattern MATCH selects every ACL that applies to the named
    resource.
    """

    resource: str = "ANY"
    name: str | None = None
    pattern: str = "ANY"
    principal: str | None = None
    host: str | None = None
    operation: str = "ANY"
    permission: str = "ANY"

    @classmethod
    def of(cls, acl: Acl) -> "AclFilter":
        """Return the filter that matches exactly this ACL."""
        return cls(**msgspec.structs.asdict(acl))


def _code(words: Sequence[str], word: str) -> int:
    try:
        return words.index(word.upper())
    except ValueError:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            tr(
                "Invalid value %(value)s. Expected one of %(choices)s",
                value=word,
                choices=", ".join(words[1:]),
            ),
        ) from None


def _word(words: Sequence[str], code: int) -> str:
    return words[code] if 0 <= code < len(words) else words[0]


async def list_acls(cluster: ClusterClient, acl_filter: AclFilter | None = None) -> list[Acl]:
    """Return the ACLs that match a filter, by default all. Raises KafkaError."""
    acl_filter = acl_filter or AclFilter()
    request = DescribeAclsRequest(
        resource_type_filter=_code(RESOURCES, acl_filter.resource),
        resource_name_filter=acl_filter.name,
        pattern_type_filter=_code(PATTERNS, acl_filter.pattern),
        principal_filter=acl_filter.principal,
        host_filter=acl_filter.host,
        operation=_code(OPERATIONS, acl_filter.operation),
        permission_type=_code(PERMISSIONS, acl_filter.permission),
    )

    async def attempt() -> DescribeAclsResponse:
        response = await cluster.send(request, DescribeAclsResponse)
        raise_on_error(response.error_code, response.error_message)
        return response

    response = await cluster.with_retries(attempt)
    return sorted(
        Acl(
            resource=_word(RESOURCES, found.resource_type),
            name=found.resource_name,
            principal=each.principal,
            operation=_word(OPERATIONS, each.operation),
            permission=_word(PERMISSIONS, each.permission_type),
            host=each.host,
            pattern=_word(PATTERNS, found.pattern_type),
        )
        for found in response.resources
        for each in found.acls
    )


async def list_matching_acls(cluster: ClusterClient, filters: Iterable[AclFilter]) -> list[Acl]:
    """Return the ACLs that match any of the filters, in the filters' order. Raises KafkaError."""
    found = pipelined(partial(list_acls, cluster), filters)
    return list(dict.fromkeys([acl async for _, acls in found for acl in acls]))


async def create_acls(
    cluster: ClusterClient, requested: Iterable[Acl]
) -> dict[Acl, KafkaError | None]:
    """Create ACLs. Return each ACL's error, or None if the ACL was created or already existed."""
    acls = list(dict.fromkeys(requested))
    request = CreateAclsRequest(
        creations=[
            AclCreation(
                resource_type=_code(RESOURCES, each.resource),
                resource_name=each.name,
                resource_pattern_type=_code(PATTERNS, each.pattern),
                principal=each.principal,
                host=each.host,
                operation=_code(OPERATIONS, each.operation),
                permission_type=_code(PERMISSIONS, each.permission),
            )
            for each in acls
        ]
    )
    prefixed = any(each.pattern != "LITERAL" for each in acls)

    async def attempt() -> CreateAclsResponse:
        response = await cluster.send_to_controller(
            request, CreateAclsResponse, min_version=_PREFIXES_SINCE if prefixed else 0
        )
        for each in response.results:
            if each.error_code == ErrorCode.NOT_CONTROLLER:
                raise error_for_code(each.error_code)
        return response

    results = (await cluster.with_retries(attempt)).results
    return {
        acl: error_or_none(each.error_code, each.error_message)
        for acl, each in zip(acls, results, strict=True)
    }


async def delete_acls(cluster: ClusterClient, acl_filters: Iterable[AclFilter]) -> list[Acl]:
    """Delete the ACLs that match the filters, and return the deleted ACLs. Raises KafkaError."""
    filters = list(acl_filters)
    request = DeleteAclsRequest(
        filters=[
            DeleteAclsFilter(
                resource_type_filter=_code(RESOURCES, each.resource),
                resource_name_filter=each.name,
                pattern_type_filter=_code(PATTERNS, each.pattern),
                principal_filter=each.principal,
                host_filter=each.host,
                operation=_code(OPERATIONS, each.operation),
                permission_type=_code(PERMISSIONS, each.permission),
            )
            for each in filters
        ]
    )

    async def attempt() -> DeleteAclsResponse:
        response = await cluster.send_to_controller(request, DeleteAclsResponse)
        for result in response.filter_results:
            raise_on_error(result.error_code, result.error_message)
            for each in result.matching_acls:
                raise_on_error(each.error_code, each.error_message)
        return response

    response = await cluster.with_retries(attempt)
    return [
        Acl(
            resource=_word(RESOURCES, each.resource_type),
            name=each.resource_name,
            principal=each.principal,
            operation=_word(OPERATIONS, each.operation),
            permission=_word(PERMISSIONS, each.permission_type),
            host=each.host,
            pattern=_word(PATTERNS, each.pattern_type),
        )
        for result in response.filter_results
        for each in result.matching_acls
    ]
