"""Asking the store about many nodes without holding up the event loop."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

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
