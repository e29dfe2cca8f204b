"""The functions that the models name, as ``path/file.py:Class.function``, exist."""

import ast
import re

import pytest

from tests.models.spin import MODELS

ROOT = MODELS.parent.parent
REFERENCE = re.compile(r"([\w/]+\.py):(\w+(?:\.\w+)*)")


def definitions(node: ast.AST, prefix: str = "") -> set[str]:
    """Return the qualified names of the classes and functions in a module or class."""
    names = set()
    for child in node.body:
        if isinstance(child, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            names.add(prefix + child.name)
            names |= definitions(child, f"{prefix}{child.name}.")
    return names


def exists(path: str, name: str) -> bool:
    """Look for a path below the checkout's root, or below ``replication/``."""
    files = [base / path for base in (ROOT, ROOT / "replication")]
    return any(name in definitions(ast.parse(f.read_bytes())) for f in files if f.exists())


@pytest.mark.parametrize("model", sorted(path.name for path in MODELS.glob("*.pml")))
def test_a_model_names_functions_that_exist(model) -> None:
    references = set(REFERENCE.findall((MODELS / model).read_text()))
    assert references
    assert [f"{path}:{name}" for path, name in sorted(references) if not exists(path, name)] == []
