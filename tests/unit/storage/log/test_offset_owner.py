"""Only ``Log`` assigns its offsets."""

import ast
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[4]
PACKAGES = ("broker", "replication", "storage", "kavka/testing")  # those that can reach a log

OFFSETS = (
    "aging_before",
    "deleted_before",
    "high_watermark",
    "log_end_offset",
    "log_start_offset",
    "old_before",
    "recovery_point",
)

NOT_LOGS = {
    "broker/fetch/reader.py": {"failed", "read"},
    "broker/fetch/sessions.py": {"entry"},
    "broker/produce/decision.py": {"write"},
    "broker/produce/write.py": {"result"},
    "replication/replicas/controller_requests.py": {"outcome"},
    "storage/inspect/check_partition.py": {"self._producers"},
}
"""The other objects whose attributes have the same names, by the module that assigns them."""


def assigned_objects(source: str) -> set[str]:
    """Return the expressions, other than ``self``, on which a module assigns an offset."""
    if not any(name in source for name in OFFSETS):  # parsing is slow
        return set()
    found = set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(owner, name, ast.Store()) if name in OFFSETS:
                found.add(ast.unparse(owner))
            case ast.Call(ast.Name("setattr"), [owner, ast.Constant(name), _]) if name in OFFSETS:
                found.add(ast.unparse(owner))
    return found - {"self"}


def test_no_other_module_assigns_the_offsets_of_a_log() -> None:
    found = {
        path.relative_to(ROOT).as_posix(): objects
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        if (objects := assigned_objects(path.read_text()))
    }
    assert found == NOT_LOGS, "call a method of Log, or list an object that is not a log"


@pytest.mark.parametrize(
    "source",
    [
        "self.log.high_watermark = 1",
        "self.log.recovery_point += 1",
        "end = self.log.log_end_offset = 1",
        "_, self.log.deleted_before = pair",
        "setattr(self.log, 'log_start_offset', 1)",
    ],
)
def test_each_form_of_assignment_is_found(source: str) -> None:
    assert assigned_objects(source) == {"self.log"}
