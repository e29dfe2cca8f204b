"""Run the commands in the manual: ``python -m tests.manual docs/tools.md``.

The manual uses default ports and directories, so each run gets its own network, process and mount
namespaces, with an empty ``/var/lib``. Processes that a page leaves running end with the run.
"""

import fcntl
import os
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.manual.blocks import ROOT
from tests.manual.expected import EXPECTED, HOSTS, SECTIONS, Expected
from tests.manual.reader import Reader, Stuck

ALONE = (
    "unshare", "--map-root-user", "--net", "--mount",
    "--pid", "--fork", "--kill-child", "--mount-proc",
    # PID 1 must reap orphaned processes, which bash does.
    "bash", "-c", '"$@"; exit $?', "init",
)  # fmt: skip
_INSIDE = "KAVKA_MANUAL_ALONE"


def main(sections: list[str]) -> int:
    if _INSIDE not in os.environ:
        command = [*ALONE, sys.executable, "-m", "tests.manual", *sections]
        return subprocess.run(command, cwd=ROOT, env={**os.environ, _INSIDE: "1"}).returncode
    # In a shell's background job, SIGINT is ignored, and the commands would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    _switch_loopback_on()
    subprocess.run(["mount", "-t", "tmpfs", "none", "/var/lib"], check=True)
    with tempfile.NamedTemporaryFile("w", prefix="kavka-manual-") as hosts:
        hosts.write(f"127.0.0.1 localhost {socket.gethostname()} {' '.join(HOSTS)}\n")
        hosts.flush()
        subprocess.run(["mount", "--bind", hosts.name, "/etc/hosts"], check=True)
        return 0 if all(map(_read, sections)) else 1


def _read(section: str) -> bool:
    expected = EXPECTED.get(section, Expected())
    with tempfile.TemporaryDirectory(prefix="kavka-manual-") as name:
        reader = Reader(Path(name))
        try:
            reader.type(expected.before)
            for block in SECTIONS[section]:
                if block.name in expected.not_run:
                    continue
                started = time.monotonic()
                print(f"{section}:{block.line}", end=" ", flush=True)
                reader.type(expected.by_hand.get(block.name, ""))
                until = expected.until_ctrl_c.get(block.name, "")
                shown = reader.follow(block, until, expected.exit_codes.get(block.name, 0))
                if block.output and not block.is_output(shown):
                    raise Stuck(f"{block.text}\n{shown}\nbut the page shows\n\n{block.output}")
                if (promised := expected.shows.get(block.name, "")) not in shown:
                    raise Stuck(f"{block.text}\n{shown}\ndoes not show {promised!r}")
                print(f"{time.monotonic() - started:.1f} s")
        except Stuck as error:
            print(error)
            return False
        finally:
            reader.leave()
    return True


def _switch_loopback_on() -> None:
    get_flags, set_flags, up = 0x8913, 0x8914, 1
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        request = struct.pack("16sh14x", b"lo", 0)
        flags = struct.unpack("16sh14x", fcntl.ioctl(any_socket, get_flags, request))[1]
        fcntl.ioctl(any_socket, set_flags, struct.pack("16sh14x", b"lo", flags | up))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
