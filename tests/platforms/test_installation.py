"""The README's commands install a working package, with no checkout beside it."""

import os
import re
import sys

import pytest

import kavka
from tests.platforms.environments import ROOT, TEST_TOOLS, Environment, run

SECTION = (ROOT / "README.md").read_text().partition("## Install\n")[2].partition("\n## ")[0]
GIT = ("git", "-c", "user.name=Test", "-c", "user.email=test@example.org")
LIBRARIES = {"registry": {"jsonschema", "protobuf"}, "fast": {"numba"}}  # that each extra adds

with_and_without_extras = pytest.mark.parametrize(
    "extras", [(), tuple(LIBRARIES)], ids=["plain", "extras"]
)


def readme_command(pattern):
    """Return the only command of the README's section that matches a regular expression."""
    (command,) = [each for each in re.findall("`(pip .*?)`", SECTION) if re.search(pattern, each)]
    return command


def install_command(pattern, extras):
    """Return the README's command for a source, or with extras the requirement that it quotes."""
    if not extras:
        return readme_command(pattern)
    (quoted,) = [each for each in re.findall("`('.*?')`", SECTION) if re.search(pattern, each)]
    return f"pip install {quoted}".replace("[registry]", f"[{','.join(extras)}]")


@pytest.fixture
def repository(tmp_path):
    """Return a new repository with the checkout's files, as they would be committed."""
    directory = tmp_path / "repository"
    run(*GIT, "init", "--quiet", directory)
    run(*GIT, f"--work-tree={ROOT}", "add", "--all", cwd=directory)
    run(*GIT, "commit", "--quiet", "--message=All files", cwd=directory)
    run(*GIT, "reset", "--quiet", "--hard", cwd=directory)
    return directory


@pytest.fixture
def environment(tmp_path):
    """Return a new virtual environment, activated."""
    run(sys.executable, "-m", "venv", tmp_path / "venv")
    programs = tmp_path / "venv/bin"
    path = f"{programs}{os.pathsep}{os.environ['PATH']}"
    return Environment([programs / "python"], {"PATH": path})


def shell(command, environment, directory):
    return run("sh", "-c", command, env=environment.variables, cwd=directory)


def check_installed(environment, directory, extras):
    assert shell("kavka --version", environment, directory) == f"kavka {kavka.__version__}\n"
    location = environment.run("-c", "import kavka; print(kavka.__file__)", cwd=directory)
    assert location.startswith(str(directory / "venv"))
    environment.run("-m", "pip", "install", "--quiet", *TEST_TOOLS)
    installed = set(re.findall(r"(?m)^(.+)==", environment.run("-m", "pip", "freeze")))
    for extra, libraries in LIBRARIES.items():
        assert libraries & installed == (libraries if extra in extras else set())
    environment.check()
    if "fast" in extras:
        environment.run("-m", "kavka.protocol.records.compiled_walk", directory / "compiled")


def test_the_readme_names_the_wheel_of_this_version(wheel):
    assert set(re.findall(r"kavka-[\w.-]+\.whl", SECTION)) == {wheel.name}


@pytest.mark.long
@with_and_without_extras
def test_installation_from_a_wheel(extras, repository, environment, tmp_path):
    shell(readme_command("^pip wheel"), environment, repository)
    (wheel,) = repository.glob("*.whl")
    wheel.rename(tmp_path / wheel.name)
    repository.rename(tmp_path / "gone")
    shell(install_command(r"\.whl", extras), environment, tmp_path)
    check_installed(environment, tmp_path, extras)


@pytest.mark.long
@with_and_without_extras
def test_installation_from_a_git_url(extras, repository, environment, tmp_path):
    command = install_command(r"git\+", extras)
    url = f"file://localhost{repository}"
    shell(re.sub(r"URL|https://HOST/kavka\.git", url, command), environment, tmp_path)
    repository.rename(tmp_path / "gone")
    check_installed(environment, tmp_path, extras)
