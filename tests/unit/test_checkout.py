"""The layout of the checkout, whose ``kavka`` directory shadows an installed Kavka."""

import re
import subprocess
import sys
import tomllib

from tests.lint import ROOT

IMPORT = re.compile(r"^ *(?:from [\w.]+ )?import (?:\([^)]*\)|.*)", re.MULTILINE)


def test_all_subpackages_are_importable_from_the_checkout() -> None:
    # Without site-packages, the subpackages cannot come from anywhere else.
    code = "import kavka.config.load as found; print(found.__file__)"
    completed = subprocess.run(
        [sys.executable, "-S", "-c", code], cwd=ROOT, capture_output=True, text=True, check=True
    )
    assert completed.stdout.strip() == str(ROOT / "config" / "load.py")


def test_every_package_is_installed() -> None:
    tool = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    modules = (
        (package, path.relative_to(ROOT / folder))
        for package, folder in tool["package-dir"].items()
        for path in (ROOT / folder).rglob("*.py")
    )
    found = {".".join((package, *path.parts[:-1])) for package, path in modules}
    assert found == set(tool["packages"])


def test_no_module_imports_from_a_test_module() -> None:
    found = [
        f"{path.relative_to(ROOT)}: {statement}"
        for folder in ("tests", "bench")
        for path in (ROOT / folder).rglob("*.py")
        for statement in IMPORT.findall(path.read_text(encoding="utf-8"))
        if re.search(r"\btest_", statement)
    ]
    assert not found, "move what is shared into a helper module"
