"""Paging in ``kavka records find``, and the line splitting of ``kavka produce``."""

import asyncio
import tracemalloc

import pytest

from kavka.cli.commands.records import _pages
from kavka.cli.records.record_input import LineSplitter
from kavka.client.consumer.found import FoundRecord
from kavka.client.consumer.search import Page, Query
from kavka.config.text_files import TextError


def test_pages_are_fetched_until_the_limit_is_reached(monkeypatch: pytest.MonkeyPatch) -> None:
    limits = []

    async def find_records(cluster: None, query: Query) -> Page:
        limits.append(query.limit)
        count = min(6, query.limit)  # simulates a page that hits its budget
        found = [FoundRecord(0, each, 0, None, None, []) for each in range(count)]
        return Page(found, "0:9", 10_000, 0, {})

    async def count() -> int:
        return sum([len(page.records) async for page in _pages(None, Query(topic="t", limit=15))])

    monkeypatch.setattr("kavka.cli.commands.records.find_records", find_records)
    assert (asyncio.run(count()), limits) == (15, [15, 9, 3])


def split(data: bytes, size: int, encoding: str | None = None) -> list[bytes]:
    splitter = LineSplitter(encoding)
    chunks = [*(data[at : at + size] for at in range(0, len(data), size)), b""]
    return [line for chunk in chunks for line in splitter.split(chunk)]


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize(
    ("saved", "option"),
    [("utf-8", None), ("utf-8-sig", None), ("utf-16", "utf-16"), ("cp1252", "cp1252")],
)
def test_input_gives_the_same_lines_however_it_was_saved(
    end: str, saved: str, option: str | None
) -> None:
    for last in ("", end):
        data = f"größe{end}{end}€ 5{last}".encode(saved)
        for size in (1, 3, 100):
            assert split(data, size, option) == ["größe".encode(), b"", "€ 5".encode()]


def test_binary_lines_are_not_changed() -> None:
    assert split(b"\0\0\0*\ta\rb\xff\n\xef\xbb\xbf\n", 4) == [b"\0\0\0*\ta\rb\xff", b"\xef\xbb\xbf"]
    assert split(b"\xff\xfea\rb", 4, "binary") == [b"\xff\xfea\rb"]


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_utf16_is_neither_converted_nor_guessed(encoding: str) -> None:
    for size in (1, 100):
        with pytest.raises(TextError, match="--input-encoding utf-16"):
            split("\ufeffone\ntwo\n".encode(encoding), size)
    numbers = "binary".encode(encoding)
    assert split(numbers, 100) == [numbers]


def test_an_unfinished_line_is_not_copied_for_each_chunk() -> None:
    splitter, chunk = LineSplitter(), b"x" * 65_536
    for _ in range(100):
        splitter.split(chunk)
    tracemalloc.start()
    try:
        splitter.split(chunk)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 10 * len(chunk)
    assert splitter.split(b"\n") == [chunk * 101]
