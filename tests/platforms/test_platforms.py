"""The smoke checks pass wherever Kavka claims to run."""

import os
import re
import shutil
import sys
from pathlib import Path
from zipfile import ZipFile

import pytest
from packaging.requirements import Requirement

from tests import simulated_os
from tests.platforms.environments import (
    DEPENDENCIES,
    INSTALL,
    PROJECT,
    REGISTRY_EXTRA,
    ROOT,
    Environment,
    find_python,
    from_conda_forge,
    install,
    run,
)
from tests.platforms.wine import windows_environment
from tests.support.image import pinned_requirements
from tests.support.prerequisites import unavailable

PYTHONS = ("3.15",)
QUICK = ("-m", "not extra")
TESTS_OF_LIBRARY_USERS = (
    "tests/unit/protocol/records/test_compression.py",
    "tests/unit/runtime/test_regexes.py",
    "tests/unit/broker/security/sasl/test_jwt.py",
    "tests/unit/broker/security/sasl/test_jwks.py",
    "tests/unit/broker/security/tls",
    "tests/unit/security/tls",
    "tests/unit/management/http/test_uploads.py",
    "tests/console/test_pages.py",
    "tests/console/test_server.py",
    "tests/schemas/test_json_schema.py",
)


def test_the_wheel_has_every_file_of_the_package(wheel):
    sources = {
        Path(*package.split("."), path.relative_to(ROOT / folder)).as_posix()
        for package, folder in PROJECT["tool"]["setuptools"]["package-dir"].items()
        for path in (ROOT / folder).rglob("*")
        if path.is_file() and path.suffix != ".pyc" and not path.name.startswith(".")
    }
    sources.remove("kavka/broker/run")  # it starts a broker from the checkout
    with ZipFile(wheel) as archive:
        assert {name for name in archive.namelist() if name.startswith("kavka/")} == sources


def test_the_wheel_works_without_optional_facilities(wheel, tmp_path):
    """``tests/simulated_os`` covers a broker with data on disk."""
    with ZipFile(wheel) as archive:
        archive.extractall(tmp_path)
    variables = simulated_os.environment("bare")
    variables["PYTHONPATH"] += f"{os.pathsep}{tmp_path}"  # it precedes the editable installation
    environment = Environment([sys.executable], variables)
    assert environment.run("-c", "import kavka; print(kavka.__file__)").startswith(str(tmp_path))
    # The plugins of this project's other test dependencies take seconds to load.
    plugins = ("--disable-plugin-autoload", "-pkavka.testing", "-ptimeout")
    environment.check(*QUICK, *plugins, "-k", "not on_disk")


@pytest.mark.long
@pytest.mark.parametrize("version", PYTHONS)
def test_each_python(version, wheel):
    install(f"linux-{version}", find_python(version), wheel).check()


@pytest.mark.long
@pytest.mark.parametrize("system", simulated_os.SYSTEMS)
def test_simulated_system(system):
    Environment([sys.executable], simulated_os.environment(system)).check()


@pytest.mark.long
@pytest.mark.parametrize("version", PYTHONS)
def test_windows_under_wine(wheel, version):
    windows_environment(version, wheel).check()


@pytest.mark.long
def test_lowest_dependency_versions(wheel):
    if sys.version_info[:2] != (3, 15):
        unavailable("the oldest dependencies have wheels only for the oldest Python")
    lowest = [each.replace(">=", "==") for each in (*DEPENDENCIES, *REGISTRY_EXTRA)]
    environment = install("lowest", Path(sys.executable), wheel, *lowest)
    environment.check()
    # These tests need this environment's tools, so the old libraries are put in front of it.
    libraries = environment.run("-c", "import site; print(site.getsitepackages()[0])").strip()
    selection = ("-k", "not camellia")  # old versions of cryptography can still read that cipher
    Environment([sys.executable], {"PYTHONPATH": libraries}).run(
        "-m", "pytest", *selection, *TESTS_OF_LIBRARY_USERS, cwd=ROOT
    )


@pytest.mark.long
@pytest.mark.parametrize("version", PYTHONS)
@pytest.mark.parametrize(
    "tags",
    [
        "musllinux_1_2_x86_64 musllinux_1_1_x86_64",
        "musllinux_1_2_aarch64 musllinux_1_1_aarch64",
        "manylinux_2_28_aarch64 manylinux_2_17_aarch64 manylinux2014_aarch64",
        "macosx_14_0_arm64",
        "macosx_14_0_x86_64",
    ],
    ids=lambda tags: tags.split()[0],
)
def test_installation_needs_no_compiler(tags, version, wheel, tmp_path):
    target = [f"--python-version={version}", *(f"--platform={tag}" for tag in tags.split())]
    run(sys.executable, "-m", "pip", *INSTALL, *target, "--dry-run", "--target", tmp_path, wheel)


def test_the_image_pins_an_allowed_version_of_every_dependency():
    pins = dict(line.split("==") for line in pinned_requirements())
    for dependency in map(Requirement, (*DEPENDENCIES, *REGISTRY_EXTRA)):
        assert dependency.name in pins
        assert pins[dependency.name] in dependency.specifier, dependency


def test_the_workflow_covers_every_supported_python():
    workflow = (ROOT / ".github/workflows/test.yml").read_text()
    assert tuple(re.findall(r"3\.\d+", re.search(r"python: \[.*]", workflow)[0])) == PYTHONS


def test_only_one_workflow_follows_the_newest_runners():
    workflows = (ROOT / ".github/workflows").iterdir()
    assert [each.name for each in workflows if "-latest" in each.read_text()] == ["newest.yml"]


@pytest.mark.long
def test_the_workflow_passes_actionlint():
    actionlint = shutil.which("actionlint") or from_conda_forge("actionlint") / "bin/actionlint"
    run(actionlint, *(ROOT / ".github/workflows").iterdir(), cwd=ROOT)
