"""Asking the store about many nodes without holding up the event loop."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from kavka.replication.store.base import (
    ANY_VERSION,
    Create,
    Delete,
    MetadataStore,
    NoNode,
    Operation,
    SetData,
)

T = TypeVar("T")

_ASKED_TOGETHER: Final = 200  # nodes


async def ask_all(
    ask: "Callable[[str], asyncio.Future[T]]", paths: Sequence[str]
) -> "list[T | BaseException]":
    """The answer or the error for each path, in their order. Some are asked at a time."""
    answers: list[T | BaseException] = []
    for start in range(0, len(paths), _ASKED_TOGETHER):
        asked = paths[start : start + _ASKED_TOGETHER]
        answers += await asyncio.gather(*map(ask, asked), return_exceptions=True)
    return answers


async def is_applied(store: MetadataStore, operations: Sequence[Operation]) -> bool:
    """Return whether the store is as these writes would leave it. Raises StoreError."""
    nodes = await ask_all(store.get, [operation.path for operation in operations])
    for operation, node in zip(operations, nodes, strict=True):
        if isinstance(node, NoNode):
            applied = isinstance(operation, Delete)
        elif isinstance(node, BaseException):
            raise node
        elif isinstance(operation, SetData):
            expected = operation.version in (ANY_VERSION, node[1].version - 1)
            applied = expected and node[0] == operation.data
        else:
            applied = isinstance(operation, Create) and node[0] == operation.data
        if not applied:
            return False
    return True
