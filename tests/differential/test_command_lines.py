"""The image's scripts have the exit code, output and effect of Kafka 4.3's tools.

These differences are kept for all command lines:

* Standard error is not compared, except for the names of Kafka's exceptions. It has Java's logs,
  stack traces and usage texts, and our hints.
* Stack traces on standard output have no frames, because there is no JVM.
* Rows that Kafka prints in the order of a hash table are sorted or in the order of the input.
* ``--help`` and ``--version`` print our own texts, and exit with 0.
* The group tools exit with 1 if they cannot reach the cluster or log in, so that a health check
  fails. Kafka's exit with 0.
"""

import re

import pytest

from tests.differential.command_lines import LINES, Outcome, outcomes, run_java, run_script

pytestmark = [pytest.mark.java, pytest.mark.long]

KEPT_DIFFERENCES = {
    "lenient": (
        {"code", "out", "effect", "exceptions"},
        "Kafka refuses the line, but its meaning is clear and earlier releases accepted it.",
    ),
    "checked-first": (
        {"code", "out", "exceptions"},
        "A mistake in the input fails before anything is changed, where Kafka exits with 0.",
    ),
    "false-flag": ({"code", "out"}, "Kafka ignores a flag's value, so --execute=false executes."),
    "unsupported": (
        {"code", "out", "exceptions"},
        "Options for KRaft, client metrics and custom Java classes are refused, because Kavka has "
        "none. So is --delete-config of kafka-topics, which Kafka ignores.",
    ),
    "usage": ({"out"}, "A usage error goes to standard error. Kafka prints some to both streams."),
    "wording": ({"out"}, "Kafka's text for this failure depends on where in Java it is thrown."),
    "line-break": ({"out"}, "Kafka omits a line break by mistake."),
    "api-list": ({"out"}, "Kafka also lists the APIs that only its own client knows."),
}
"""For each comment in command_lines.txt: the aspects that may differ, and the reason."""

_FRAMES = re.compile(r"^(\tat |\t\.\.\. \d+ more|Caused by: ).*\n", re.MULTILINE)
_EXCEPTION = re.compile(r"org\.apache\.kafka\.common\.errors\.\w+")
_HASH_ORDERED = ("acls", "consumer-groups")


def differences(line: str, kafka: Outcome, ours: Outcome) -> set[str]:
    def lines(text: str) -> list[str]:
        found = _FRAMES.sub("", text).splitlines()
        return (
            sorted(each.lstrip(" ") for each in found) if line.startswith(_HASH_ORDERED) else found
        )

    same = {
        "code": kafka.code == ours.code,
        "out": lines(kafka.out) == lines(ours.out),
        "effect": kafka.effect == ours.effect,
        "exceptions": all(name in ours.err for name in _EXCEPTION.findall(kafka.err)),
    }
    return {aspect for aspect, holds in same.items() if not holds}


def test_the_scripts_behave_like_kafkas_tools(tmp_path):
    expected = list(outcomes(run_java, tmp_path / "kafka"))
    actual = list(outcomes(run_script, tmp_path / "ours"))
    findings = []
    for line, kafka, ours in zip(LINES, expected, actual, strict=True):
        found, kept = differences(line, kafka, ours), line.partition("  # ")[2]
        if found - (KEPT_DIFFERENCES[kept][0] if kept else set()) or (kept and not found):
            findings.append(f"{line}\n  differs in: {found}\n  Kafka: {kafka}\n  Kavka: {ours}")
    assert not findings, "\n".join(findings)
    assert sum(each.code != 0 for each in expected) * 3 >= len(LINES) >= 150
    assert sum(bool(each.effect) for each in expected) >= 40
