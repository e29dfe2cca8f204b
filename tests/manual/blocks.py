"""Code blocks and headings of the manual's Markdown pages."""

import functools
import re
from pathlib import Path
from textwrap import dedent
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
PAGES = [ROOT / "README.md", ROOT / "examples/README.md", *sorted((ROOT / "docs").rglob("*.md"))]

_BLOCK = re.compile(r"^( *)```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
_DURATION = re.compile(r" in \d+\.\d\ds$", re.MULTILINE)
_HEADING = re.compile(r"^#+ (.*)", re.MULTILINE)


class Block(NamedTuple):
    line: int
    language: str
    text: str
    output: str = ""
    """The text of the ``output`` block that follows this block, if there is one."""

    @property
    def name(self) -> str:
        """The first line of the block, without its comment."""
        return self.text.split("\n", 1)[0].split("  #", 1)[0].rstrip(" \\")

    def is_output(self, printed: str) -> bool:
        """Return whether the page shows what was printed, apart from pytest's duration.

        On the page, ``…`` stands for a part of a line, or on its own for any number of lines.
        """
        pattern = "".join(
            r"(.*\n)*?" if line == "…" else re.escape(line).replace("…", ".*") + r"\n"
            for line in _comparable(self.output).splitlines()
        )
        return re.fullmatch(pattern, _comparable(printed)) is not None


def _comparable(output: str) -> str:
    lines = _DURATION.sub("", output).strip("\n").splitlines()
    return "".join(f"{line.rstrip()}\n" for line in lines)


def is_generated(page: Path) -> bool:
    return page.read_text(encoding="utf-8").startswith("<!-- Generated")


def blocks(page: Path, *languages: str) -> list[Block]:
    """Return the page's blocks in the given languages, in order."""
    text = page.read_text()
    result: list[Block] = []
    for found in _BLOCK.finditer(text):
        if found[2] == "output":
            result[-1] = result[-1]._replace(output=dedent(found[3]))
        else:
            result.append(Block(text.count("\n", 0, found.start()) + 1, found[2], dedent(found[3])))
    return [each for each in result if each.language in languages]


def anchor_of(heading: str) -> str:
    """Return a heading's anchor, as GitHub spells it."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


@functools.cache
def anchors(page: Path) -> dict[str, int]:
    """Map the anchor of each heading to its line number."""
    text = page.read_text()
    return {
        anchor_of(found[1]): text.count("\n", 0, found.start()) + 1
        for found in _HEADING.finditer(text)
    }
