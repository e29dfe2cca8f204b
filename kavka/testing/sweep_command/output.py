"""The failed tests that a command's output names. Only its exit status says whether it failed."""

import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

WHOLE_COMMAND: Final = "command"
"""The name of the test for a failure that belongs to none."""

_READ_BYTES_MAX: Final = 64 << 20
_TAIL_LINES: Final = 30
_LINE_LENGTH: Final = 240
_COLOUR: Final = re.compile(r"\x1b\[[\d;]*[A-Za-z]")
_EXPIRED_WAIT: Final = re.compile(
    # The words of Awaitility, of Jest, of JUnit and Node, of Vitest, and of Mocha. A client's
    # timeout is no such wait.
    r"(ConditionTimeoutException.* within|Exceeded timeout of|(\(\)|test) timed out after"
    r"|Test timed out in|^Error: Timeout of)"
    r" (?P<number>\d+) ?(?P<unit>second|millisecond|ms)"
)
_FAILURES: Final = (
    # go test
    r"^ *--- FAIL: (?P<test>\S+) .*(?P<message>(\n +(?!--- )\S.*){0,4})",
    r"^(?P<message>panic: (?!.*\[recovered).*)",
    # Maven's Surefire and Failsafe
    r"^\[ERROR\] (?!Tests run)(?P<test>.+?) (--)? Time elapsed.*<<< .*(?P<message>(\n\S.*){0,2})",
    # Gradle
    r"^(?=.* > )(?P<test>\w.*) FAILED\n(?P<message>.*)",
    # Jest
    r"^  ● (?!Console$)(?P<test>.+)(?P<message>(\n+    [^\s>].*){0,3})",
    # node --test, with its reporters spec and tap. A suite that only has failed tests is skipped.
    r"^ *✖ (?P<test>.+) \([\d.]+ms\)(?P<message>(\n *\n? +(?!at )[^\s✖✔▶].*){1,9})",
    r"^ *not ok \d+ - (?!.* # TODO)(?P<test>.+)$(?!(\n .*){1,5}'subtestsFailed')"
    r"((\n .*){1,8}?\n +error: (\|-)?(?P<message>.*(\n +[^:\n]*:?$){0,9}))?",
)
"""The formats whose failures an accept line must name one by one."""

_COMMAND_FAILURES: Final = (
    # Vitest. Tests with equal errors share one message. In Jest, such a line has only a file.
    r"^ FAIL  (?P<test>.+ (> .+|\[ .+ \]))$(?=(\n FAIL  .*)*(?P<message>(\n\S.*){0,2}))",
    r"^⎯+ (Unhandled Rejection|Uncaught Exception|Unhandled Error) ⎯+(?P<message>\n.*)",
    # The processes in which Maven and Gradle run the tests
    r"^\[ERROR\].* (?P<message>The forked VM terminated without properly saying goodbye)",
    r"^.*(?P<message>Process 'Gradle Test Executor) \d+' finished with non-zero exit value",
)
"""The formats whose failures a line for the test ``command`` accepts too."""

_MOCHA_SUMMARY: Final = re.compile(r"^  \d+ failing$", re.MULTILINE)
_MOCHA_FAILURE: Final = re.compile(
    r"^  \d+\) (?P<test>(.+\n {7,})*?.*):\n\n? +(?P<message>\S.*)", re.MULTILINE
)
_GO_PACKAGE_END: Final = re.compile(r"^(?P<result>ok  |FAIL)\t(?P<package>\S+).*", re.MULTILINE)
_GO_OWN_LINE: Final = re.compile(r"(FAIL|PASS|exit status \d+|\?   \t.*|coverage: .*|)$")


def read(path: Path) -> str:
    """Return a command's output without colours, or the end of a huge one."""
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - _READ_BYTES_MAX))
        text = file.read().decode(errors="replace")
    return _COLOUR.sub("", text).replace("\r\n", "\n")


def tail(output: str) -> str:
    """Return the last lines of an output."""
    return "\n".join(line[:_LINE_LENGTH] for line in output.splitlines()[-_TAIL_LINES:])


def is_crash(message: str) -> bool:
    """Return whether a failure is a panic in Go, other than that of the test's time limit."""
    return message.startswith("panic: ") and "test timed out" not in message


def expired_wait(message: str) -> float | None:
    """Return the seconds for which a failed test has waited, if its message says so."""
    if not (match := _EXPIRED_WAIT.search(message)):
        return None
    return int(match["number"]) / (1 if match["unit"] == "second" else 1000)


def failed_tests(output: str) -> dict[str, str]:
    """Return the start of each failed test's message, which may be empty."""
    messages = _messages(match for each in _FAILURES for match in _matches(each, output))
    # Go also lists the parent of a failed subtest, and accepting that would accept all subtests.
    parents = {test.rpartition("/")[0] for test in messages}
    return {test: text for test, text in messages.items() if text or test not in parents}


def command_failures(output: str) -> dict[str, str]:
    """Return the messages of the other failures, which also belong to the test ``command``."""
    matches = [match for each in _COMMAND_FAILURES for match in _matches(each, output)]
    if summary := _MOCHA_SUMMARY.search(output):  # above it, the numbered lines have no messages
        matches += _MOCHA_FAILURE.finditer(output, summary.end())
    return _messages(matches) | dict(_dead_go_packages(output))


def _matches(pattern: str, output: str) -> Iterator[re.Match[str]]:
    return re.finditer(pattern, output, re.MULTILINE)


def _messages(matches: Iterable[re.Match[str]]) -> dict[str, str]:
    messages: dict[str, str] = {}
    for match in matches:
        test = re.sub(r"\n +", " ", match.groupdict().get("test", WHOLE_COMMAND).strip())
        message = " ".join((match["message"] or "").split())[:_LINE_LENGTH]
        messages[test] = messages.get(test) or message
    return messages


def _dead_go_packages(output: str) -> Iterator[tuple[str, str]]:
    """Yield each package whose failure no test or panic explains, with its last line of output."""
    start = 0
    for end in _GO_PACKAGE_END.finditer(output):
        lines = output[start : end.start()].splitlines()
        start = end.end()
        has_failed_test = any(each.startswith("--- FAIL: ") for each in lines)
        has_finished = "FAIL" in lines  # the last word of a test binary, unless it exits early
        has_panicked = any(each.startswith("panic: ") for each in lines)
        is_explained = (has_failed_test and has_finished) or has_panicked
        if end["result"] == "FAIL" and not is_explained:
            said = [each.strip() for each in lines if not _GO_OWN_LINE.match(each)]
            message = ": ".join(["The package failed outside its tests", *said[-1:]])
            yield end["package"], message[:_LINE_LENGTH]
