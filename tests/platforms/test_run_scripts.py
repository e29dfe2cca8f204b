"""``broker/run`` and ``tests/run`` with the Pythons and environments that they can meet.

The scripts run in a copy of their files. pip is real, but has no index, so they end at its error.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
FILES = ("broker/run", "tests/run", "tests/constraints.txt", "pyproject.toml", "kavka/__init__.py")
PYTHON = sys._base_executable

pytestmark = pytest.mark.parametrize("script", ["broker/run", "tests/run --quick"])


@pytest.fixture
def checkout(tmp_path):
    for name in FILES:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/python3").symlink_to(PYTHON)
    return tmp_path


def run(checkout, script):
    variables = {
        "PATH": f"{checkout}/bin:{os.environ['PATH']}",
        "PIP_CONFIG_FILE": os.devnull,
        "PIP_NO_INDEX": "1",
    }
    done = subprocess.run(
        ["bash", *script.split()], cwd=checkout, env=variables, capture_output=True, text=True
    )
    return done.returncode, done.stderr


def test_an_environment_without_pip_keeps_its_files_and_gets_pip(checkout, script):
    venv = checkout / ".venv"
    subprocess.run([PYTHON, "-m", "venv", "--without-pip", venv], check=True)
    (venv / "bin/own-tool").write_text("mine")
    _, errors = run(checkout, script)
    assert (venv / "bin/own-tool").read_text() == "mine"
    assert "No matching distribution found" in errors  # pip has run


def test_a_broken_environment_is_named_and_kept(checkout, script):
    (checkout / ".venv/bin").mkdir(parents=True)
    (checkout / ".venv/bin/python").symlink_to("/uninstalled/python3")
    status, errors = run(checkout, script)
    assert status == 1
    assert f"{checkout}/.venv has no working Python" in errors
    assert [each.name for each in (checkout / ".venv").iterdir()] == ["bin"]


def make_old(path):
    """Replace ``path`` with a Python that reports the version of macOS's."""
    site = path.parent / "old-site"
    site.mkdir()
    (site / "sitecustomize.py").write_text("import sys; sys.version_info = (3, 9, 6)")
    path.unlink()
    path.write_text(f'#!/bin/sh\nPYTHONPATH={site} exec {PYTHON} "$@"\n')
    path.chmod(0o755)


def test_an_old_python_is_rejected_before_it_creates_the_environment(checkout, script):
    make_old(checkout / "bin/python3")
    status, errors = run(checkout, script)
    assert status == 1
    assert "needs Python 3.15 or newer, but python3 is" in errors
    assert not (checkout / ".venv").exists()


def test_an_old_environment_is_named_and_kept(checkout, script):
    venv = checkout / ".venv"
    subprocess.run([PYTHON, "-m", "venv", "--without-pip", venv], check=True)
    make_old(venv / "bin/python")
    before = sorted(venv.rglob("*"))
    status, errors = run(checkout, script)
    assert status == 1
    assert f"Delete or rename {venv}" in errors
    assert [each for each in before if not each.exists()] == []


def test_wheels_are_preferred_to_newer_sources(checkout, script):
    python = checkout / ".venv/bin/python"
    python.parent.mkdir(parents=True)
    python.write_text(
        '#!/bin/sh\ncase "$*" in\n*config*) echo no-index ;;\n'
        '*install*) echo "$*" >&2; exit 1 ;;\nesac\n'
    )
    python.chmod(0o755)
    assert "--prefer-binary" in run(checkout, script)[1]
