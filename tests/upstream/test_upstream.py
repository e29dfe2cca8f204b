"""The run of Kafka's own tests, and the rules that decide whether it passes."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.zookeeper import needs_zookeeper
from tests.upstream import runner
from tests.upstream.verdict import Listed, problems, read_list


@pytest.mark.long
@pytest.mark.java
@pytest.mark.cluster
@needs_zookeeper
def test_kafkas_client_integration_tests_pass_except_for_the_listed_ones(tmp_path: Path) -> None:
    runner.fetch()  # skips this test if Java or Maven is missing
    command = [sys.executable, "-m", "tests.upstream", "--directory", str(tmp_path)]
    assert subprocess.run(command, cwd=Path(__file__).parents[2]).returncode == 0


def test_only_the_listed_failures_are_tolerated() -> None:
    known = Listed(kind="differs", reason="By design.", failure="expected: <1>")
    timing = known._replace(sometimes=True)
    cases = {  # the test's failure and its entry in the list
        "passes": ("", None),
        "fails as listed": ("expected: <1> but was: <2>", known),
        "passes by luck": ("", timing),
        "bad: not listed": ("timeout", None),
        "bad: fails in another way": ("timeout", timing),
        "bad: passes now": ("", known),
    }
    failures = {test: failure for test, (failure, _) in cases.items()}
    listed = {test: entry for test, (_, entry) in cases.items() if entry} | {"bad: gone": known}
    assert problems(cases, failures, listed).keys() == {
        test for test in cases.keys() | listed.keys() if test.startswith("bad")
    }


def test_each_listed_test_has_a_reason_and_a_failure() -> None:
    assert all(each.reason and each.failure for each in read_list().values())
