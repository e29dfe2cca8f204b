"""CreateAcls (30): add ACLs. Each has its own result, and an existing ACL is not an error.

This broker enforces a new ACL by the time it responds. Other brokers do so once they are notified.

Versions:

* v0: Supports only literal resource names.
* v1: Adds pattern types, such as prefixes (KIP-290).
* v2: Uses the flexible encoding (KIP-482).
* v3: Adds users as a resource type (KIP-373).
"""

from typing import TYPE_CHECKING

from kavka.audit.log import audit, audit_in_steps
from kavka.broker.security.acl.bulk_changes import change_patterns
from kavka.broker.security.acl.wire import NO_AUTHORIZER, binding_from, description
from kavka.broker.security.authorization import DENIED_MESSAGES, Operation, require_cluster
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30_create_acls import (
    AclCreationResult,
    CreateAclsRequest,
    CreateAclsResponse,
)
from kavka.runtime.time_slicing import iterate_in_slices

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.broker.security.acl.model import AclBinding, ResourcePattern


async def handle(
    broker: "Broker", request: "Request", body: CreateAclsRequest
) -> CreateAclsResponse:
    require_cluster(broker, request, Operation.ALTER)
    acls = None if broker.authorizer is None else broker.authorizer.acls
    if acls is None:
        return _fail_all(ErrorCode.SECURITY_DISABLED, NO_AUTHORIZER, body)
    results: list[AclCreationResult] = []
    by_pattern: dict[ResourcePattern, dict[int, AclBinding]] = {}
    async for creation in iterate_in_slices(body.creations, 100):
        index = len(results)
        results.append(AclCreationResult())
        try:
            binding = binding_from(creation)
        except KafkaError as error:
            _fail(results[index], error)
            audit(
                request, "CreateAcls", f"{creation.principal} {creation.resource_name}", error.code
            )
        else:
            by_pattern.setdefault(binding.pattern, {})[index] = binding

    async def add(pattern: "ResourcePattern") -> None:
        bindings = by_pattern[pattern]
        try:
            await acls.add(pattern, {binding.entry for binding in bindings.values()})
        except KafkaError as error:
            for index in bindings:
                _fail(results[index], error)

    added = {pattern: bindings.values() for pattern, bindings in by_pattern.items()}
    async for pattern, _ in change_patterns(add, added):
        bindings = by_pattern[pattern]
        audit_entries = (
            (description(bindings[index]), results[index].error_code) for index in bindings
        )
        await broker.scheduler.complete(audit_in_steps(request, "CreateAcls", audit_entries))
    return CreateAclsResponse(results=results)


def _fail(result: AclCreationResult, error: KafkaError) -> None:
    result.error_code, result.error_message = error.code, error.message


def _fail_all(code: ErrorCode, message: str | None, body: CreateAclsRequest) -> CreateAclsResponse:
    return CreateAclsResponse(
        results=[AclCreationResult(error_code=code, error_message=message) for _ in body.creations]
    )


def error_response(code: ErrorCode, body: CreateAclsRequest) -> CreateAclsResponse:
    return _fail_all(code, DENIED_MESSAGES.get(code), body)
