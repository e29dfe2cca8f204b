"""DeleteAcls (31): delete the ACLs that match filters, and list them per filter in the response.

An ACL that matches several filters is listed under each of them.

Versions:

* v0: Supports only literal resource names.
* v1: Adds pattern types, such as prefixes (KIP-290).
* v2: Uses the flexible encoding (KIP-482).
* v3: Adds users as a resource type (KIP-373).
"""

from typing import TYPE_CHECKING

from kavka.audit.log import audit, audit_in_steps
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.acl.bulk_changes import change_patterns
from kavka.broker.security.acl.nodes import is_valid_znode_name
from kavka.broker.security.acl.wire import NO_AUTHORIZER, description, filter_from
from kavka.broker.security.authorization import DENIED_MESSAGES, Operation, require_cluster
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k31_delete_acls import (
    DeleteAclsFilterResult,
    DeleteAclsMatchingAcl,
    DeleteAclsRequest,
    DeleteAclsResponse,
)
from kavka.runtime.time_slicing import iterate_in_slices
from kavka.runtime.tracebacks import without_frames

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.broker.security.acl.model import (
        AclBinding,
        AclBindingFilter,
        AclEntry,
        ResourcePattern,
    )
    from kavka.broker.security.acl.store import AclStore

type _ResultsByAcl = dict[AclBinding, list[DeleteAclsFilterResult]]
type _Selections = list[tuple[AclBindingFilter, DeleteAclsFilterResult]]
type _Removal = tuple[frozenset[AclEntry], KafkaError | None]


async def handle(
    broker: "Broker", request: "Request", body: DeleteAclsRequest
) -> DeleteAclsResponse:
    require_cluster(broker, request, Operation.ALTER)
    acls = None if broker.authorizer is None else broker.authorizer.acls
    if acls is None:
        return _fail_all(ErrorCode.SECURITY_DISABLED, NO_AUTHORIZER, body)
    results = [DeleteAclsFilterResult() for _ in body.filters]
    selections = await broker.scheduler.complete(_parse(request, body, results))
    if any(_single_acl(selection) is None for selection, _ in selections):
        try:
            await acls.catch_up()
        except KafkaError as error:
            async for selection, result in iterate_in_slices(selections, 100):
                _fail(request, selection.name, result, error)
            return DeleteAclsResponse(filter_results=results)
    # Evaluate all filters before removing anything.
    by_pattern = await broker.scheduler.complete(_evaluate(acls, selections))

    async def remove(pattern: "ResourcePattern") -> _Removal:
        entries = frozenset(binding.entry for binding in by_pattern[pattern])
        try:
            return await acls.remove(pattern, entries), None
        except KafkaError as error:
            return entries, without_frames(error)

    async for pattern, removal in change_patterns(remove, by_pattern):
        await _report(broker, request, pattern, by_pattern[pattern], removal)
    return DeleteAclsResponse(filter_results=results)


def _parse(
    request: "Request", body: DeleteAclsRequest, results: list[DeleteAclsFilterResult]
) -> "SlicedWork[_Selections]":
    """Return each valid filter with its result, and set the errors of the others."""
    selections: _Selections = []
    for result, requested in zip(results, body.filters, strict=True):
        yield
        try:
            selections.append((filter_from(requested), result))
        except KafkaError as error:
            _fail(request, requested.resource_name_filter, result, error)
    return selections


def _fail(
    request: "Request", name: str | None, result: DeleteAclsFilterResult, error: KafkaError
) -> None:
    result.error_code, result.error_message = error.code, error.message
    audit(request, "DeleteAcls", name or "*", error.code)


def _single_acl(selection: "AclBindingFilter") -> "AclBinding | None":
    """Return the ACL that a filter specifies in full, or None if the cache must be searched.

    Deleting that ACL from the metadata store shows whether it exists.
    """
    only = selection.only
    return only if only is not None and is_valid_znode_name(only.pattern.name) else None


def _evaluate(
    acls: "AclStore", selections: _Selections
) -> "SlicedWork[dict[ResourcePattern, _ResultsByAcl]]":
    """Return the ACLs to delete, each with the results of the filters that select it."""
    by_pattern: dict[ResourcePattern, _ResultsByAcl] = {}
    for selection, result in selections:
        yield
        single = _single_acl(selection)
        selected = [single] if single is not None else (yield from acls.table.find(selection))
        for binding in selected:
            by_pattern.setdefault(binding.pattern, {}).setdefault(binding, []).append(result)
            yield
    return by_pattern


async def _report(
    broker: "Broker",
    request: "Request",
    pattern: "ResourcePattern",
    by_binding: _ResultsByAcl,
    removal: _Removal,
) -> None:
    """Add the removal of a pattern's ACLs to the filters' results and the audit log."""
    removed, failure = removal
    code = ErrorCode.NONE if failure is None else failure.code
    deleted = [binding for binding in by_binding if binding.entry in removed]
    for binding in deleted:
        entry = binding.entry
        matching = DeleteAclsMatchingAcl(
            error_code=code,
            error_message=None if failure is None else failure.message,
            resource_type=pattern.resource,
            resource_name=pattern.name,
            pattern_type=pattern.type,
            principal=entry.principal,
            host=entry.host,
            operation=entry.operation,
            permission_type=entry.permission,
        )
        for result in by_binding[binding]:
            result.matching_acls.append(matching)
    audit_entries = ((description(binding), code) for binding in deleted)
    await broker.scheduler.complete(audit_in_steps(request, "DeleteAcls", audit_entries))


def _fail_all(code: ErrorCode, message: str | None, body: DeleteAclsRequest) -> DeleteAclsResponse:
    return DeleteAclsResponse(
        filter_results=[
            DeleteAclsFilterResult(error_code=code, error_message=message) for _ in body.filters
        ]
    )


def error_response(code: ErrorCode, body: DeleteAclsRequest) -> DeleteAclsResponse:
    return _fail_all(code, DENIED_MESSAGES.get(code), body)
