"""The links to the manual in the source and the examples lead somewhere."""

import re

from tests.manual.blocks import ROOT, anchors

_SHIPPED = "broker config examples kavka protocol replication storage"
_SUFFIXES = {".py", ".html", ".js", ".yaml"}
_LINK = re.compile(r"docs/[\w/-]+\.md(?:#[\w-]+)?")


def resolves(link: str) -> bool:
    page, _, anchor = link.partition("#")
    return (ROOT / page).exists() and (not anchor or anchor in anchors(ROOT / page))


def test_links_in_the_source_resolve() -> None:
    links = {
        link
        for directory in _SHIPPED.split()
        for file in (ROOT / directory).rglob("*")
        if file.suffix in _SUFFIXES and "node_modules" not in file.parts
        for link in _LINK.findall(file.read_text(encoding="utf-8"))
    }
    assert links
    assert [link for link in links if not resolves(link)] == []
