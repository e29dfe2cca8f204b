"""The order in which one request changes the ACLs of many resource patterns."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from itertools import groupby
from typing import TYPE_CHECKING

from kavka.replication.store.sizes import CONCURRENT_CHANGES
from kavka.runtime.time_slicing import iterate_results

if TYPE_CHECKING:
    from kavka.broker.security.acl.model import AclBinding, ResourcePattern


async def change_patterns[R](
    change: "Callable[[ResourcePattern], Awaitable[R]]",
    bindings: "Mapping[ResourcePattern, Iterable[AclBinding]]",
) -> "AsyncIterator[tuple[ResourcePattern, R]]":
    """Yield each pattern with the result of ``change``, in order.

    Only changes of the same permission run concurrently. If an Allow and a Deny passed each other,
    a barred user would be admitted in between.
    """

    def permissions_of(pattern: "ResourcePattern") -> set[int]:
        return {binding.entry.permission for binding in bindings[pattern]}

    for permissions, patterns in groupby(bindings, permissions_of):
        at_once = CONCURRENT_CHANGES if len(permissions) == 1 else 1
        async for result in iterate_results(change, [*patterns], at_once):
            yield result
