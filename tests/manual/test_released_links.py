"""References to the manual from outside it keep leading somewhere.

No release up to 0.8.0 prints a link in a message or an alarm. But their docstrings, comments and
example files name pages, and users keep copies of the examples.
"""

import re

import pytest

from tests.manual.blocks import ROOT, anchors

# Each link, with a text that shows that the page still covers, or leads to, what it was named for.
# An entry stays when the source no longer has the link.
RELEASED = {
    "docs/configuration.md": "Defaults that differ",
    "docs/containers.md": "podman build",
    "docs/sizing.md": "Brokers per machine",
    "docs/testing.md": "over HTTP",
}

_SHIPPED = "broker config examples kavka protocol replication storage"
_SUFFIXES = {".py", ".html", ".js", ".yaml"}
_LINK = re.compile(r"docs/[\w/-]+\.md(?:#[\w-]+)?")


def resolves(link: str) -> bool:
    page, _, anchor = link.partition("#")
    return (ROOT / page).exists() and (not anchor or anchor in anchors(ROOT / page))


@pytest.mark.parametrize(("link", "subject"), RELEASED.items())
def test_a_released_link_leads_to_its_subject(link: str, subject: str) -> None:
    assert resolves(link)
    page = ROOT / link.partition("#")[0]
    assert subject.lower() in page.read_text(encoding="utf-8").lower()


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
