"""Clients' names reach a terminal escaped, and a file exactly."""

import os
import pty
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
from confluent_kafka import Consumer

from tests.console.brokers import commit, fill
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.cli import kavka

HOSTILE = "billing\x1b]0;title\x07\x1b[31m"
ESCAPED = r"billing\x1b]0;title\x07\x1b[31m"
OFFSETS = {"billing": 1, "billing ": 2, HOSTILE: 3}
RESET = "groups reset-offsets"


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[BrokerProcess]:
    with running_broker(tmp_path / "data", {"group.initial.rebalance.delay.ms": "0"}) as running:
        fill(running, "orders", 5)
        for group, offset in OFFSETS.items():
            commit(running, group, ("orders", 0, offset))
        yield running


def on_terminal(*words: str, **environment: str) -> str:
    """Run Python with these arguments on a pseudo-terminal, and return what that shows."""
    screen, device = pty.openpty()
    command, shown = [sys.executable, *words], b""
    with subprocess.Popen(command, stdout=device, stderr=device, env=os.environ | environment):
        os.close(device)
        with suppress(OSError):  # the command has ended
            while chunk := os.read(screen, 4096):
                shown += chunk
    os.close(screen)
    return shown.decode()


def test_exports_errors_and_other_messages_are_escaped(broker: BrokerProcess) -> None:
    def shown(command: str, *arguments: str) -> str:
        return on_terminal("-m", "kavka", *command.split(), *arguments, "-b", broker.bootstrap)

    dry_run = f"{RESET} --all-groups -t orders --to-earliest --dry-run"
    outputs = [shown(dry_run, "--export"), shown("groups --validate-regex", HOSTILE)]
    with closing(Consumer({"bootstrap.servers": broker.bootstrap, "group.id": HOSTILE})) as member:
        member.subscribe(["orders"])
        wait_for("an assignment", lambda: member.poll(0.1) or member.assignment())
        outputs += shown(dry_run), kavka(broker, dry_run).stderr
    for output in outputs:
        assert ESCAPED in output and "\x1b" not in output


@pytest.mark.parametrize("encoding", ["utf-8", "ascii"])
def test_only_the_progress_line_moves_the_cursor(encoding: str) -> None:
    program = f"""
import click
from kavka.cli.output import ProgressLine
from kavka.cli.terminal import guarded_terminal
with guarded_terminal():
    click.echo({HOSTILE!r} + "\\r\\tend")
    ProgressLine().update({HOSTILE!r})
"""
    shown = on_terminal("-c", program, PYTHONIOENCODING=encoding)
    assert shown == f"{ESCAPED}\\r\tend\r\n\r{ESCAPED}"


@pytest.mark.parametrize("encoding", ["latin-1", "ascii"])
def test_characters_that_the_terminal_lacks_are_escaped(encoding: str) -> None:
    program = """
import click
from kavka.cli.terminal import guarded_terminal
with guarded_terminal():
    click.echo(chr(0x2716))
"""
    assert on_terminal("-c", program, PYTHONIOENCODING=encoding) == "\\u2716\r\n"


def test_an_exported_file_restores_each_group(broker: BrokerProcess, tmp_path: Path) -> None:
    def export() -> str:
        options = "--all-groups -t orders --to-current --dry-run --export"
        return kavka(broker, f"{RESET} {options}").stdout

    saved = export()
    assert f'"{HOSTILE}",orders,0,3\n' in saved
    (file := tmp_path / "offsets.csv").write_text(saved)
    kavka(broker, f"{RESET} --all-groups -t orders --to-earliest --execute").check_returncode()
    assert export() != saved
    kavka(broker, f"{RESET} --all-groups --execute", "--from-file", str(file)).check_returncode()
    assert export() == saved
