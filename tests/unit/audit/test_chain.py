"""The audit log's hash chain reveals changed, removed and inserted lines."""

import logging
from collections.abc import Callable
from pathlib import Path

import pytest

from kavka.audit import files as audit_file
from kavka.audit.chain import ChainReport, split, verify
from kavka.audit.files import ROTATED_SUFFIX, AuditFile


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "audit.log"


def write(log: AuditFile, *texts: str) -> None:
    for text in texts:
        log.emit(logging.LogRecord("kavka.audit", logging.INFO, "", 0, text, None, None))


def check(path: Path, noted: str = "") -> ChainReport:
    files = [each for each in (Path(f"{path}{ROTATED_SUFFIX}"), path) if each.exists()]
    return verify([line for each in files for line in each.read_bytes().splitlines()], noted)


def test_the_chain_continues_across_restarts_and_rotation(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit_file, "AUDIT_FILE_BYTES_MAX", 250)
    write(AuditFile(str(path)), "a done", "b done")
    noted = check(path).head
    write(AuditFile(str(path)), "c done\nd", "e done", "f done")
    assert Path(f"{path}{ROTATED_SUFFIX}").exists()
    found = check(path, noted)
    assert (found.faults, found.older) == ([], 0)
    assert found.noted == 3  # the header is line 1


def remove(lines: list[bytes]) -> list[bytes]:
    return [*lines[:2], *lines[3:]]


def change(lines: list[bytes]) -> list[bytes]:
    return [each.replace(b"second", b"sec0nd") for each in lines]


def add(lines: list[bytes]) -> list[bytes]:
    return [*lines[:2], b"1 Forged done resource=x", *lines[2:]]


def swap(lines: list[bytes]) -> list[bytes]:
    return [*lines[:2], lines[3], lines[2], *lines[4:]]


def cut_beginning(lines: list[bytes]) -> list[bytes]:
    return [lines[0], *lines[2:]]


@pytest.mark.parametrize("do", [remove, change, add, swap, cut_beginning])
def test_tampering_is_detected(path: Path, do: Callable[[list[bytes]], list[bytes]]) -> None:
    write(AuditFile(str(path)), "first done", "second done", "third done", "fourth done")
    assert check(path).faults == []
    path.write_bytes(b"\n".join(do(path.read_bytes().splitlines())) + b"\n")
    assert check(path).faults


def test_truncation_is_detected_with_a_recorded_hash(path: Path) -> None:
    write(AuditFile(str(path)), "first done", "second done")
    noted = check(path).head
    path.write_bytes(b"\n".join(path.read_bytes().splitlines()[:-1]) + b"\n")
    found = check(path, noted)
    assert (found.faults, found.noted) == ([], None)


def test_unchained_old_lines_and_a_partial_line_are_kept(path: Path) -> None:
    path.write_bytes(b"1 Old done resource=x\n")
    write(AuditFile(str(path)), "first done")
    with path.open("ab") as file:
        file.write(b"2 Torn done resou")
    write(AuditFile(str(path)), "second done")
    found = check(path)
    assert (found.faults, found.older) == ([], 1)
    texts = [split(line)[0] for line in path.read_bytes().splitlines()]
    assert b"2 Torn done resou (cut off)" in texts


def test_overlapping_processes_write_one_chain(path: Path) -> None:
    ending, beginning = AuditFile(str(path)), AuditFile(str(path))
    for text in ("one done", "two done"):
        write(ending, text)
        write(beginning, text)
    assert (check(path).faults, check(path).lines) == ([], 5)
