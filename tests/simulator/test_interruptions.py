"""Every procedure survives an interruption at every step."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.simulator.interruptions.procedures import PROCEDURES

pytestmark = pytest.mark.simulator


def run_matrix(*arguments):
    """Run cases in a process of their own, because a test worker's threads make forks unsafe."""
    command = [sys.executable, "-m", "tests.simulator.interruptions", *arguments]
    root = Path(__file__).parents[2]
    result = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def test_a_sample_of_the_matrix():
    run_matrix("*/move", "default/re*", "default/failover", "default/disk", "--one-in", "500")


@pytest.mark.long
@pytest.mark.parametrize("procedure", PROCEDURES)
def test_the_whole_matrix(procedure):
    run_matrix(f"*/{procedure}")
