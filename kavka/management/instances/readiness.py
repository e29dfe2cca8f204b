"""The wait of an instance's system service for its brokers.

It reads only pid files and output, so it works with a supervisor of any release. The stored state
would not do, because it still says RUNNING after a reboot.
"""

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

from kavka.management.instances import files
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.home import SUPERVISOR, Folder
from kavka.management.instances.instance import Node
from kavka.management.instances.process import find
from kavka.management.instances.states import State
from kavka.runtime.texts import tr

_POLL_SECONDS: Final = 0.2
_STOPPED: Final = (State.FREEZING, State.FROZEN, State.DELETING, State.CREATEFAILED)


def wait(folder: Folder, supervisor: int) -> None:
    """Wait until the process ``supervisor`` has all brokers ready, or is not meant to run them.

    There is no timeout, because log recovery can take any time. Raises InstanceError as soon as one
    of the instance's processes exits.
    """
    stale = _exited(folder)
    while psutil.pid_exists(supervisor):
        instance = folder.read()
        if instance.state in _STOPPED:
            return
        owner = find(folder.path / f"{SUPERVISOR}.pid")
        has_taken_over = owner is not None and owner.pid == supervisor
        if has_taken_over and all(_is_ready(folder, node) for node in instance.nodes):
            return
        if _exited(folder) - stale:
            break
        time.sleep(_POLL_SECONDS)
    raise InstanceError(tr("A process has exited. See the logs in %(path)s", path=folder.path))


def _is_ready(folder: Folder, node: Node) -> bool:
    process = find(folder.path / f"{node.name}.pid")
    program = files.broker_program(folder.path, node)
    return process is not None and program.is_ready(process.pid, folder.path / f"{node.name}.out")


def _exited(folder: Folder) -> set[tuple[Path, str]]:
    """Return the pid file and the pid of each broker or ZooKeeper that no longer runs."""
    found = set()
    for path in files.process_files(folder.path, ".pid"):
        with suppress(FileNotFoundError):
            pid = path.read_text()
            if path.stem != SUPERVISOR and pid and find(path) is None:
                found.add((path, pid))
    return found
