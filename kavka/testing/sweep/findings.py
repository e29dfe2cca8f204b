"""The findings of a sweep, the lines that accept them, and their table."""

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from kavka.testing.chaos.consequences import CLIENT_BUG, DUPLICATES, LOST
from kavka.testing.chaos.plan import Event, parse_event

CRASH: Final = "crash"
HANG: Final = "hang"
WRONG_RESULT: Final = "wrong-result"
FAILED: Final = "failed"  # a command's test, of which the sweep sees no exception
KINDS: Final = (LOST, CRASH, HANG, FAILED, WRONG_RESULT, CLIENT_BUG, DUPLICATES)
"""The kinds of findings, most serious first."""

NEW: Final = "new"
ACCEPTED: Final = "accepted"
UNCONFIRMED: Final = "unconfirmed"
QUESTION: Final = "question"  # only the user can tell whether the application is right
STATUSES: Final = (NEW, QUESTION, UNCONFIRMED, ACCEPTED)


class Verdict(NamedTuple):
    """The kind and the symptom of a run's failure."""

    kind: str
    symptom: str  # what the application did
    signature: str  # equal for equal failures, and empty if nothing shows the cause
    cause: str = ""  # what the broker saw
    alias: str = ""  # another name of the test, under which a line can accept the failure


class Finding(NamedTuple):
    """A failed run. It has only strings, so that pytest-xdist can send it."""

    test: str
    run: str  # such as "expel@2"
    command: str
    status: str
    kind: str  # this field and the next four are those of its Verdict
    symptom: str
    signature: str
    cause: str
    alias: str = ""


class Acceptance(NamedTuple):
    """A line that accepts findings: ``KIND[:TEXT] [EVENT,...] [TEST]``."""

    line: str
    kind: str
    text: str
    events: list[tuple[Event, int | None]]  # empty for any
    test: str

    @classmethod
    def parse(cls, line: str, source: str = "kavka_chaos_accept") -> "Acceptance":
        """Validate a line. Raises ValueError."""
        parts = re.split(r"(?<![,\s])\s+", line.strip(), maxsplit=2)  # a space may follow a comma
        first, names, test = [*parts, "*", "*"][:3]
        kind, _, text = first.partition(":")
        try:
            if kind not in KINDS:
                raise ValueError(f"unknown kind {kind!r}; the kinds are {', '.join(KINDS)}")
            events = [] if names == "*" else list(map(parse_event, re.split(r",\s*", names)))
        except ValueError as error:
            raise ValueError(f"in the line {line!r} of {source}: {error}") from None
        return cls(line, kind, text, events, test)

    def matches(self, finding: Finding) -> bool:
        """Return whether the line accepts a finding."""
        event, occasion = parse_event(finding.run)
        has_event = (event, None) in self.events or (event, occasion) in self.events
        # As on pytest's command line, a folder, file or class stands for all its tests.
        pattern = re.escape(self.test.rstrip("/")).replace(r"\*", ".*") + r"($|/|::|\[|@)"
        return (
            finding.kind == self.kind
            and (self.text in finding.symptom or self.text in finding.cause)
            and (has_event or not self.events)
            and any(re.match(pattern, name) for name in (finding.test, finding.alias) if name)
        )


def merge(findings: Sequence[Finding]) -> list[list[Finding]]:
    """Group equal findings, also those of different tests. New and serious ones come first."""

    def rank(finding: Finding) -> tuple[int, int, str]:
        return STATUSES.index(finding.status), KINDS.index(finding.kind), finding.test

    groups: dict[tuple[str, str, str], list[Finding]] = {}
    for each in sorted(findings, key=rank):
        signature = each.signature or f"{each.test} {each.run}"
        groups.setdefault((each.status, each.kind, signature), []).append(each)
    return list(groups.values())


def table(findings: Sequence[Finding]) -> Iterator[str]:
    """Yield the lines of a table in which equal findings share their description."""
    if not findings:
        return
    test_width = max(len(each.test) for each in findings)
    run_width = max(len(each.run) for each in findings)

    def row(test: str, run: str, kind: str) -> str:
        return f"{test:{test_width}}  {run:{run_width}}  {kind}"

    yield row("TEST", "EVENT", "FINDING")
    for group in merge(findings):
        first = group[0]
        kind = first.kind if first.status == NEW else f"{first.kind} ({first.status})"
        for each in group:
            yield row(each.test, each.run, kind)
        yield from _detail_lines("Result", group, [each.symptom for each in group])
        if first.status != ACCEPTED:
            yield from _detail_lines("Broker", group, [each.cause for each in group])
        yield f"  Repeat: {first.command}"
        if first.status in (NEW, QUESTION):
            yield f"  Accept: {_accepting_line(group)}"
        yield ""


def _detail_lines(label: str, group: Sequence[Finding], texts: Sequence[str]) -> Iterator[str]:
    """Yield each different text of a group's rows, with its rows unless it applies to all."""
    is_one_test = len({each.test for each in group}) == 1
    rows: dict[str, list[str]] = {}
    for each, text in zip(group, texts, strict=True):
        name = each.run if is_one_test else f"{each.test} {each.run}"
        rows.setdefault(text, []).append(name)
    for text, names in rows.items():
        if text:
            scope = f"[{', '.join(names)}] " if len(rows) > 1 else ""
            yield f"  {label}: {scope}{text}"


def _accepting_line(group: Sequence[Finding]) -> str:
    first = group[0]
    kind = first.kind
    if kind == CRASH and (exception := re.match(r"\S*?(\w+)(:|,| at |$)", first.symptom)):
        kind += f":{exception[1]}"
    events = ",".join(dict.fromkeys(str(parse_event(each.run)[0]) for each in group))
    is_one_test = all(each.test == first.test for each in group)
    return f"{kind} {events} {first.test if is_one_test else '*'}"
