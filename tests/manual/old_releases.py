"""A lint that keeps passages about earlier releases of Kavka in the upgrade notes.

It finds release numbers, and phrases such as "older brokers". Other pages may have them only in a
link to those notes. Write a release of Kafka with that name, as in "Kafka 0.10".
``python -m tests.lint`` runs it.
"""

import re
import sys
from collections.abc import Iterator

from tests.manual.blocks import PAGES, ROOT

UPGRADES = "docs/upgrade.md"
OLDER_RELEASES = "docs/reference/older-releases.md"

# The headings of the sections that need to mention releases, by page.
EXEMPT = {
    # The tests and the release procedure check compatibility with earlier releases.
    "docs/dev/contributing.md": "Release",
    "docs/dev/test-suite.md": "Directories",
    # Today's release interprets a seed according to the release that drew it.
    "docs/reference/chaos.md": "Seeds of earlier releases",
    # These are the versions of clients, some of which resemble Kavka's.
    "docs/compatibility.md": "Tested clients",
}

_LINK_TO_UPGRADES = r"\[[^\]]*\]\([./\w]*(?:upgrade|older-releases)\.md[^)]*\)"
_LINK_TARGET = r"\]\([^)]*\)"
_CODE = r"(?s:```.*?```)|`[^`]*`"
_RELEASE_OF_KAFKA = r"\bKafka(\s+version, such as)?\s+0\.[\d.]+"  # both products have a 0.10
_MENTION = re.compile(
    r"""
    # 0.7.0, but no part of an IP address.
      (?<![\w.]) 0\.[1-9]\d?\.\d+ (?!\.?\d)
    # 0.7 could be a quantity, so it counts only beside words that make it a release.
    | \b(Kavka|release|version|before|since|until) \s+ 0\.[1-9]\d?\b (?!\.\d|\s(m?s|seconds)\b)
    | (?<![\w.]) 0\.[1-9]\d? \s+ (and|or) \s+ (older|earlier|newer|later)\b
    | \b(older|earlier|previous) \s+ (Kavka|releases?|brokers?|controllers?)\b
    | \b(old|older|earlier|previous) \s+ versions? \s+ of \s+ Kavka\b
    """,
    re.IGNORECASE | re.VERBOSE,
)


def mentions(text: str, exempt_heading: str = "") -> Iterator[tuple[int, str]]:
    """Yield the line number and the words of each mention of an earlier release."""
    ignored = [_LINK_TO_UPGRADES, _LINK_TARGET, _CODE, _RELEASE_OF_KAFKA]
    if exempt_heading:
        ignored.append(rf"(?ms:^## {re.escape(exempt_heading)}$.*?(?=^## |\Z))")
    # The line ends stay, so that the line numbers do too.
    prose = re.sub("|".join(ignored), lambda found: re.sub(".", "-", found[0]), text)
    for found in _MENTION.finditer(prose):
        yield prose.count("\n", 0, found.start()) + 1, " ".join(found[0].split())


def main() -> int:
    status = 0
    for page in PAGES:
        name = page.relative_to(ROOT).as_posix()
        if name in (UPGRADES, OLDER_RELEASES):
            continue
        for line, words in mentions(page.read_text(encoding="utf-8"), EXEMPT.get(name, "")):
            print(f"{name}:{line}: {words!r}: passages about earlier releases belong in {UPGRADES}")
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
