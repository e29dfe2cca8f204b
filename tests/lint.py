"""Run ruff, mypy and import-linter: ``python -m tests.lint``.

The source folders are installed under one import name by a package-dir mapping, which type
checkers and import-linter cannot see through. They are shown a tree of links that looks like
the installed package instead. ``--prepare`` only builds what mypy and pyright need.
"""

import argparse
import os
import pkgutil
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TREE = ROOT / ".lint"
MAPPED = ("config", "protocol", "storage", "replication", "broker")
DEFINED_NAME = re.compile(r"^(?:class |def |async def |(?=\w+(?:: | = )))(\w+)", re.MULTILINE)


def link_tree() -> Path:
    """Build ``.lint/kavka`` with the layout of the installed package; return ``.lint``."""
    shutil.rmtree(TREE, ignore_errors=True)
    package = TREE / "kavka"
    package.mkdir(parents=True)
    for entry in (ROOT / "kavka").iterdir():
        if entry.name != "__pycache__":
            (package / entry.name).symlink_to(entry)
    for name in MAPPED:
        (package / name).symlink_to(ROOT / name)
    (TREE / "pyproject.toml").symlink_to(ROOT / "pyproject.toml")
    return TREE


def write_pyright_stubs() -> None:
    """Write a stub for each mapped module that re-exports the names of the real file.

    With links, "go to definition" would open each file under a second path.
    """
    for source in (path for name in MAPPED for path in (ROOT / name).rglob("*.py")):
        relative = source.relative_to(ROOT)
        module = ".".join(relative.with_suffix("").parts).removesuffix(".__init__")
        # The star leaves out submodules, private names and whatever __all__ does not list.
        names = ["*", *DEFINED_NAME.findall(source.read_text(encoding="utf-8"))]
        if source.name == "__init__.py":
            names += [child.name for child in pkgutil.iter_modules([str(source.parent)])]
        stub = TREE / "pyright/kavka" / relative
        stub.parent.mkdir(parents=True, exist_ok=True)
        stub.write_text("".join(f"from {module} import {name}\n" for name in names))
    shutil.copy(ROOT / "kavka/__init__.py", TREE / "pyright/kavka")


def run(*command: str, cwd: Path = ROOT, env: dict[str, str] | None = None) -> bool:
    print("$", " ".join(command), flush=True)
    return subprocess.run(command, cwd=cwd, env={**os.environ, **(env or {})}).returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--prepare", action="store_true", help="build .lint, and check nothing")
    arguments = parser.parse_args()
    tree = link_tree()
    write_pyright_stubs()
    if arguments.prepare:
        return 0
    scripts = Path(sys.executable).parent
    cache = f"--cache-dir={ROOT / '.mypy_cache'}"
    checks = [
        run(str(scripts / "ruff"), "check", "."),
        run(str(scripts / "ruff"), "format", "--check", "."),
        run(sys.executable, "-m", "mypy", cache, "-p", "kavka", cwd=tree),
        run(str(scripts / "lint-imports"), "--no-cache", cwd=tree, env={"PYTHONPATH": str(tree)}),
    ]
    return 0 if all(checks) else 1


if __name__ == "__main__":
    sys.exit(main())
