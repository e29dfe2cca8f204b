"""The failed tests that a command's output names. Only its exit status says whether it failed."""

import re
from pathlib import Path
from typing import Final

WHOLE_COMMAND: Final = "command"
"""The name of the test for a failure that belongs to none."""

_READ_BYTES_MAX: Final = 64 << 20
_TAIL_LINES: Final = 30
_LINE_LENGTH: Final = 240
_COLOUR: Final = re.compile(r"\x1b\[[\d;]*[A-Za-z]")
_EXPIRED_WAIT: Final = re.compile(
    # The words of Awaitility, of Jest, and of JUnit and Node. A client's timeout is no such wait.
    r"(ConditionTimeoutException.* within|Exceeded timeout of|(\(\)|test) timed out after)"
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
    messages: dict[str, str] = {}
    for pattern in _FAILURES:
        for match in re.finditer(pattern, output, re.MULTILINE):
            test = match.groupdict().get("test", WHOLE_COMMAND).strip()
            message = " ".join((match["message"] or "").split())[:_LINE_LENGTH]
            messages[test] = messages.get(test) or message
    # Go also lists the parent of a failed subtest, and accepting that would accept all subtests.
    parents = {test.rpartition("/")[0] for test in messages}
    return {test: text for test, text in messages.items() if text or test not in parents}
