"""An optional second opinion on backward compatibility, which ``tests/upgrade`` checks.

A change can edit the tests that it should pass. Maintainers may therefore keep independent checks
beside the checkout, at :data:`RELEASED`. These tests exist only if that directory does.
"""

import os
import subprocess
import sys
from pathlib import Path

RELEASED = Path(__file__).parents[3] / "shared" / "released"
PYTHON = sys.executable
KAVKA = str(Path(PYTHON).with_name("kavka"))

__test__ = RELEASED.is_dir()


def run(directory: Path, *command: str) -> None:
    """Run a check in ``directory``, because the directory of the checks is read-only."""
    done = subprocess.run(
        command,
        cwd=directory,
        env={**os.environ, "PYTHONDONTWRITEBYTECODE": "1", "PYTEST_ADDOPTS": ""},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert done.returncode == 0, done.stdout


def test_data_of_released_versions_opens_completely(tmp_path: Path) -> None:
    run(tmp_path, str(RELEASED / "check"), KAVKA, PYTHON)


def test_a_program_written_for_a_released_version_works(tmp_path: Path) -> None:
    program = str(RELEASED / "test_program.py")
    run(tmp_path, PYTHON, "-m", "pytest", "-q", "-p", "no:cacheprovider", program)


def test_no_released_interface_was_removed(tmp_path: Path) -> None:
    (promised,) = RELEASED.glob("*.interface.json")
    run(tmp_path, PYTHON, str(RELEASED / "interface.py"), "check", str(promised))
