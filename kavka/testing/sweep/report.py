"""The text that ends a sweep."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from kavka.testing.chaos.plan import Event, parse_event
from kavka.testing.chaos.reach import LEFT_GROUP
from kavka.testing.sweep.findings import (
    ACCEPTED,
    NEW,
    QUESTION,
    UNCONFIRMED,
    Acceptance,
    Finding,
    merge,
    table,
)
from kavka.testing.sweep.runs import Summary, first_few

_STOPS: Final = {Event.REGISTRY_OUTAGE: "The schema registry was down"}
_FAILED_WRITE: Final = "A write failed for good"
_QUESTIONS: Final = {
    Event.REFUSED_WRITE: (
        "Question: does the application keep a refused record, or tell its caller?",
        "  If not, it loses data. To make that fail, name the event, as Repeat: does.",
    ),
    Event.REGISTRY_OUTAGE: (
        "Question: does the application process the records that met the registry's outage later?",
        "  If not, it loses data. A consumer that commits as it closes loses them too.",
    ),
}


class OptionNames(NamedTuple):
    """The names under which the user selects events and accepts findings."""

    events: str
    accept: str


def failure_text(reports: Mapping[Finding, str]) -> str:
    """Describe a test's new findings, with one report for each different result."""
    parts = []
    for group in merge(list(reports)):
        for symptom in dict.fromkeys(each.symptom for each in group):
            equal = [each for each in group if each.symptom == symptom]
            first = equal[0]
            runs = ", ".join(each.run for each in equal)
            parts.append(f"{first.kind} after {runs}: {symptom}\nRepeat: {first.command}")
            parts.append(reports[first])
    return "\n\n".join(parts)


def conclusion(
    summaries: Sequence[Summary],
    accepted: Sequence[Acceptance],
    names: OptionNames,
    omissions: Iterable[str] = (),
    unit: str = "test",
) -> Iterator[str]:
    """Yield the lines of the table, of what the sweep has left out, and of the totals."""
    findings = [Finding(**each) for summary in summaries for each in summary.findings]
    yield from _unjudged_lines(summaries)
    yield from table(findings)
    yield from _question_lines(findings)
    yield from _stop_lines(summaries, names)
    yield from omissions
    yield from _idle_lines(summaries)
    optional = {event for each in summaries for event in each.optional_events}
    if optional:
        yield f"Off by default: {', '.join(each for each in map(str, Event) if each in optional)}"
        yield f"  They find other bugs. To try them, add {names.events}=all"
    if any(each.lacks_refusal for each in summaries):
        yield "No run refused connections, as a stopped broker does"
        yield f"  To try that, sweep with {names.events}={Event.REFUSED_CONNECTIONS}"
    for each in accepted:
        if not any(map(each.matches, findings)):
            yield f"No finding matches this line of {names.accept}: {each.line}"
    yield _totals(summaries, findings, unit)


def _unjudged_lines(summaries: Sequence[Summary]) -> Iterator[str]:
    """Show the failures that may be the right reaction to their event."""
    for summary in summaries:
        for run, report in summary.unjudged.items():
            if not report:
                continue
            reason = _STOPS.get(parse_event(run)[0], _FAILED_WRITE)
            yield report
            yield f"Failed, not judged: {summary.test} after {run}"
            yield f"  {reason}. Check above that the application itself noticed that."
            yield ""


def _stop_lines(summaries: Sequence[Summary], names: OptionNames) -> Iterator[str]:
    """Name such failures without their reports, for the events that the user has not selected."""
    tests: dict[Event, list[str]] = {}
    for summary in summaries:
        for run, report in summary.unjudged.items():
            if not report:
                tests.setdefault(parse_event(run)[0], []).append(summary.test)
    for event, failed in tests.items():
        yield f"Failed, not judged: {first_few(failed)} after {event}"
        yield f"  An application may stop there. To see the output, use {names.events}={event}"


def _question_lines(findings: Sequence[Finding]) -> Iterator[str]:
    events = {parse_event(each.run)[0] for each in findings if each.status == QUESTION}
    for event, lines in _QUESTIONS.items():
        if event in events:
            yield from lines


def _idle_lines(summaries: Sequence[Summary]) -> Iterator[str]:
    """Name the events that were not tried everywhere, and say what the tests must do."""
    idle = _idle_events(summaries)
    events: dict[tuple[str, str], dict[str, None]] = {}  # by heading and advice
    tests: dict[tuple[str, str], list[str]] = {}
    for summary in summaries:
        for event, advice in summary.advice.items():
            heading = "Not tried" if event in idle else "Partly tried"
            key = "Left its group" if advice == LEFT_GROUP else heading, advice
            events.setdefault(key, {})[event] = None
            tests.setdefault(key, []).append(summary.test)
    for (heading, advice), names in sorted(events.items()):
        yield f"{heading}: {', '.join(names)}"
        if len(summaries) > 1:
            yield f"  In {first_few(tests[heading, advice])}"
        yield f"  {advice}"
    explained = {event for each in summaries for event in each.advice}
    if silent := [each for each in idle if each not in explained]:
        yield f"Never fired, as the tests ended first: {', '.join(silent)}"
        yield "  Write more input after the first result, and wait for its result too."


def _idle_events(summaries: Sequence[Summary]) -> list[str]:
    fired: Counter[str] = Counter()
    for summary in summaries:
        for run, has_fired in summary.runs.items():
            fired[str(parse_event(run)[0])] += has_fired
    return [event for event, count in fired.items() if not count]


def _totals(summaries: Sequence[Summary], findings: Sequence[Finding], unit: str) -> str:
    counts = Counter(group[0].status for group in merge(findings))
    runs = [len(each.runs) for each in summaries if each.runs]
    parts = [_counted(counts[NEW], "new finding")]
    if counts[QUESTION]:
        parts.append(_counted(counts[QUESTION], QUESTION))
    parts += [f"{counts[each]} {each}" for each in (UNCONFIRMED, ACCEPTED) if counts[each]]
    if unjudged := sum(len(each.unjudged) for each in summaries):
        parts.append(f"{unjudged} not judged")
    extent = f"{_counted(sum(runs), 'run')} of {_counted(len(runs), unit)}"
    return f"{', '.join(parts)} in {extent}"


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
