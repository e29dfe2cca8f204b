"""The latest release's own tests of public interfaces still pass."""

import pytest

from tests.upgrade import released

pytestmark = pytest.mark.long


@pytest.mark.parametrize("path", released.RELEASES[released.LATEST]["paths"])
def test_the_tests_of_the_latest_release_pass(path: str) -> None:
    assert released.check(released.LATEST, [path]) == []


def test_failures_and_outdated_exceptions_are_reported(tmp_path) -> None:
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "test_a.py").write_text("import kavka.removed")
    (tmp_path / "test_b.py").write_text(
        "def test_broken(): assert 0\ndef test_accepted(): assert 0\ndef test_repaired(): pass"
    )
    accepted = ["test_b.py::test_accepted", "test_b.py::test_repaired"]
    assert released.run(tmp_path, ["."], accepted) == [
        "No longer fails: test_b.py::test_repaired",
        "Fails: test_a.py",
        "Fails: test_b.py::test_broken",
    ]
