"""Streaming downloads and Range requests."""

import asyncio

import pytest
from starlette.requests import Request

from kavka.management.http.downloads import download

FILE = bytes(range(100))
CHUNK = 7


async def read(start: int) -> tuple[bytes, int]:
    return FILE[start : start + CHUNK], len(FILE)


async def truncated(start: int) -> tuple[bytes, int]:
    return FILE[start:50][:CHUNK], len(FILE)


def request(method: str = "GET", read=read, **headers: str) -> tuple[int, dict[str, str], bytes]:
    sent = [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]
    scope = {"type": "http", "method": method, "headers": sent, "asgi": {"spec_version": "2.4"}}
    messages: list = []

    async def send(message) -> None:
        messages.append(message)

    async def run() -> None:
        await (await download(Request(scope), "orders-€.csv", "a1", read))(scope, None, send)

    asyncio.run(run())
    # A truncated download must not be terminated like a complete one.
    assert messages[-1].get("more_body", False) is (read is truncated)
    head = {name.decode(): value.decode() for name, value in messages[0]["headers"]}
    return messages[0]["status"], head, b"".join(each.get("body", b"") for each in messages[1:])


def test_the_whole_file_is_sent() -> None:
    status, head, body = request()
    assert (status, body, head["content-length"]) == (200, FILE, "100")
    assert head["content-disposition"] == "attachment; filename*=utf-8''orders-%E2%82%AC.csv"
    status, same, body = request("HEAD")
    assert (status, body, same["content-length"]) == (200, b"", "100")


@pytest.mark.parametrize(
    ("requested", "start", "end"),
    [("0-0", 0, 1), ("3-40", 3, 41), ("90-", 90, 100), ("-5", 95, 100), ("50-999", 50, 100)],
)
def test_the_requested_range_is_sent(requested: str, start: int, end: int) -> None:
    status, head, body = request(range=f"bytes={requested}")
    assert (status, body) == (206, FILE[start:end])
    assert head["content-range"] == f"bytes {start}-{end - 1}/100"
    assert head["content-length"] == str(end - start)


def test_stale_multiple_and_unsatisfiable_ranges_get_no_partial_content() -> None:
    tag = request()[1]["etag"]
    assert request(range="bytes=90-", if_range=tag)[0] == 206
    assert request(range="bytes=90-", if_range='"other"')[2] == FILE
    assert request(range="bytes=0-1,5-6")[2] == FILE  # multiple ranges are not supported
    status, head, body = request(range="bytes=100-")
    assert (status, head["content-range"], body) == (416, "bytes */100", b"")


def test_a_truncated_file_aborts_the_download() -> None:
    _, head, body = request(read=truncated)
    assert (head["content-length"], body) == ("100", FILE[:50])
