"""The text that ends a sweep."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from kavka.testing.chaos.plan import parse_event
from kavka.testing.sweep.findings import (
    ACCEPTED,
    NEW,
    UNCONFIRMED,
    Acceptance,
    Finding,
    merge,
    table,
)
from kavka.testing.sweep.runs import Summary


class OptionNames(NamedTuple):
    """The names under which the user selects events and accepts findings."""

    events: str
    accept: str


def failure_text(reports: Mapping[Finding, str]) -> str:
    """Describe a test's new findings, with one report for those that are equal."""
    parts = []
    for group in merge(list(reports)):
        first = group[0]
        runs = ", ".join(each.run for each in group)
        parts.append(f"{first.kind} after {runs}: {first.symptom}\nRepeat: {first.command}")
        parts.append(reports[first])
    return "\n\n".join(parts)


def conclusion(
    summaries: Sequence[Summary],
    accepted: Sequence[Acceptance],
    names: OptionNames,
    omissions: Iterable[str] = (),
) -> Iterator[str]:
    """Yield the lines of the table, of what the sweep has left out, and of the totals."""
    findings = [Finding(**each) for summary in summaries for each in summary.findings]
    yield from table(findings)
    yield from omissions
    if idle := _idle_events(summaries):
        yield f"Never fired, as the tests ended first: {', '.join(idle)}"
        yield "  Write more input after the first result, and wait for its result too."
        yield "  For a rebalance, also lower the consumer's heartbeat.interval.ms."
    if any(each.optional_events for each in summaries):
        yield f"To try restarts, refused writes and more, add {names.events}=all"
    for each in accepted:
        if not any(map(each.matches, findings)):
            yield f"No finding matches this line of {names.accept}: {each.line}"
    yield _totals(summaries, findings)


def _idle_events(summaries: Sequence[Summary]) -> list[str]:
    fired: Counter[str] = Counter()
    for summary in summaries:
        for run, has_fired in summary.runs.items():
            fired[str(parse_event(run)[0])] += has_fired
    return [event for event, count in fired.items() if not count]


def _totals(summaries: Sequence[Summary], findings: Sequence[Finding]) -> str:
    counts = Counter(group[0].status for group in merge(findings))
    runs = [len(each.runs) for each in summaries if each.runs]
    parts = [_counted(counts[NEW], "new finding")]
    parts += [f"{counts[each]} {each}" for each in (UNCONFIRMED, ACCEPTED) if counts[each]]
    extent = f"{_counted(sum(runs), 'run')} of {_counted(len(runs), 'test')}"
    return f"{', '.join(parts)} in {extent}"


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
