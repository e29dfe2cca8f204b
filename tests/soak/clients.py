"""Processes that host the clients of one library, and the line protocol that drives them.

Commands; words of the form ``name=value`` are client settings::

    produce NAME TOPIC BYTES     write a backlog, then about 100 small records a second
    transact NAME TOPIC          run small transactions, and abort one in five
    consume NAME TOPIC...        read as a member of a group
    stop NAME

Events::

    acked|aborted|read NAME TOPIC PARTITION OFFSET KEY
    backlog NAME                 the backlog is acknowledged
    error NAME TEXT              the application saw an exception or a corrupt record
    done NAME

A key is ``NAME:SEQUENCE``. A value begins with the CRC-32 of the key and the rest of the value.
"""

import subprocess
import sys
import threading
from collections.abc import Sequence
from pathlib import Path

from tests import java
from tests.soak.ledger import Ledger


class ClientHost:
    """One process whose events go into a ledger."""

    def __init__(self, command: Sequence[str], log_path: Path, ledger: Ledger) -> None:
        with log_path.open("w") as log:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                cwd=Path(__file__).parents[2],
            )
        self._reader = threading.Thread(target=self._read, args=(ledger, log_path))
        self._reader.start()

    def _read(self, ledger: Ledger, log_path: Path) -> None:
        for line in self._process.stdout:
            if line.endswith("\n"):  # the kill at the end can cut the last line
                ledger.record(line)
        ledger.record(f"error {log_path.stem} the process has ended, see {log_path}")

    def send(self, *words: object) -> None:
        print(*words, file=self._process.stdin, flush=True)

    def close(self) -> None:
        self._process.kill()
        self._reader.join()
        self._process.communicate()


def java_command(bootstrap: str) -> list[str]:
    # Ten consumers that each hold a 50 MiB fetch response need more than a tool's heap.
    return ["-Xmx3g" if w.startswith("-Xmx") else w for w in java.own_command("Soak", bootstrap)]


def librdkafka_command(bootstrap: str) -> list[str]:
    return [sys.executable, "-m", "tests.soak.librdkafka", bootstrap]
