"""A download of matches says so if its search fails after the response has begun."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from kavka.client.consumer.found import FoundRecord
from kavka.client.consumer.search import Page
from kavka.management.api.records import SearchQuery
from kavka.management.problems import Problem
from kavka.management.web import message_download


@pytest.mark.parametrize("format", ["csv", "jsonl"])
def test_failures_are_written_to_the_file(monkeypatch: pytest.MonkeyPatch, format: str) -> None:
    async def search_page(call: object, topic: str, query: SearchQuery, *_: object) -> Page:
        if query.cursor:
            raise Problem(429, "TOO_MANY_QUERIES", "Busy")
        record = FoundRecord(0, 0, 0, None, b"found", [])
        return Page(
            records=[record], cursor="0:1", searched=1, searched_bytes=5, errors={3: "Corrupt"}
        )

    async def lines() -> list[str]:
        call = SimpleNamespace(user=None, app=SimpleNamespace(schemas_for=lambda user: None))
        response = await message_download.download(call, "t", SearchQuery(), [], format)
        return b"".join([each async for each in response.body_iterator]).decode().splitlines()

    monkeypatch.setattr(message_download, "search_page", search_page)
    *_, match, first, second = asyncio.run(lines())
    assert "found" in match
    assert [each if format == "csv" else json.loads(each)["error"] for each in (first, second)] == [
        "This file is incomplete. Partition 3: Corrupt",
        "This file is incomplete. Busy",
    ]
