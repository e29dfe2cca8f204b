"""DescribeAcls (29): list the ACLs that match a filter, grouped by resource.

Without an authorizer the error is SECURITY_DISABLED.

Versions:

* v0: Supports only literal resource names.
* v1: Adds pattern types, such as prefixes (KIP-290).
* v2: Uses the flexible encoding (KIP-482).
* v3: Adds users as a resource type (KIP-373).
"""

from typing import TYPE_CHECKING

from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.acl.wire import NO_AUTHORIZER, filter_from
from kavka.broker.security.authorization import DENIED_MESSAGES, Operation, require_cluster
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k29_describe_acls import (
    AclDescription,
    DescribeAclsRequest,
    DescribeAclsResource,
    DescribeAclsResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.broker.security.acl.model import ResourcePattern


def handle(
    broker: "Broker", request: "Request", body: DescribeAclsRequest
) -> SlicedWork[DescribeAclsResponse]:
    require_cluster(broker, request, Operation.DESCRIBE)
    acls = None if broker.authorizer is None else broker.authorizer.acls
    if acls is None:
        code = ErrorCode.SECURITY_DISABLED
        return DescribeAclsResponse(error_code=code, error_message=NO_AUTHORIZER)
    try:
        acl_filter = filter_from(body)
    except KafkaError as error:
        return DescribeAclsResponse(error_code=error.code, error_message=error.message)
    resources: dict[ResourcePattern, DescribeAclsResource] = {}
    for pattern, entry in (yield from acls.table.find(acl_filter)):
        resource = resources.get(pattern)
        if resource is None:
            resource = resources[pattern] = DescribeAclsResource(
                resource_type=pattern.resource,
                resource_name=pattern.name,
                pattern_type=pattern.type,
            )
        resource.acls.append(
            AclDescription(
                principal=entry.principal,
                host=entry.host,
                operation=entry.operation,
                permission_type=entry.permission,
            )
        )
        yield
    return DescribeAclsResponse(resources=list(resources.values()))


def error_response(code: ErrorCode, body: DescribeAclsRequest) -> DescribeAclsResponse:
    return DescribeAclsResponse(error_code=code, error_message=DENIED_MESSAGES.get(code))
