"""Helpers that find, start or wake an instance's supervisor process, and follow its progress."""

import asyncio
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from kavka.management.instances.errors import InstanceError
from kavka.management.instances.files import INSTANCE_ENV
from kavka.management.instances.home import SUPERVISOR, Folder
from kavka.management.instances.instance import FinishedOperation, Instance
from kavka.management.instances.process import as_user, find, is_running, working_directory
from kavka.management.instances.states import Operation
from kavka.runtime import children, platform
from kavka.runtime.texts import tr

WAKE: Final = platform.SIGHUP
"""Signal that makes a supervisor check for pending operations."""

HAND_OVER: Final = platform.SIGUSR1
"""The signal that makes a supervisor exit without stopping the brokers and ZooKeeper.

The next supervisor then adopts those processes.
"""

_POLL_SECONDS: Final = 0.1
_STARTUP_SECONDS: Final = 5.0  # time for a supervisor to start, even on a busy host
_HAND_OVER_SECONDS: Final = 30.0
_TRIES: Final = 3


def is_supervised(folder: Folder) -> bool:
    """Return whether an instance has a running supervisor."""
    return is_running(folder.path / f"{SUPERVISOR}.pid")


def require_usable_by_owner(folder: Folder) -> None:
    """Raise InstanceError if root would start a supervisor that the instance's owner cannot run."""
    owner = folder.other_owner
    if owner is None:
        return
    with suppress(OSError, subprocess.CalledProcessError):
        subprocess.run(
            children.python_command("kavka", "--version"),
            capture_output=True,
            env=children.command_environment(),
            check=True,
            **as_user(owner),
        )
        return
    raise InstanceError(
        tr(
            "%(path)s belongs to the user with id %(user)s, who cannot run this installation of "
            "Kavka. Run this command as that user",
            path=folder.path,
            user=owner.uid,
        )
    )


def wake(folder: Folder) -> None:
    """Wake the instance's supervisor process. If none is running, start one in the background."""
    process = find(folder.path / f"{SUPERVISOR}.pid")
    if process is None and (own := os.environ.get(INSTANCE_ENV)):
        # A child would inherit the console's low priority, so let its own supervisor start it.
        process = find(Path(own, f"{SUPERVISOR}.pid"))
    if process is None:
        start(folder)
    else:
        process.signal(WAKE)


def dismiss(folder: Folder) -> None:
    """End the instance's supervisor, if any, but not its brokers. Raises InstanceError. *Blocks.*

    The next :func:`wake` then starts a supervisor of this version.
    """
    process = find(folder.path / f"{SUPERVISOR}.pid")
    if process is None:
        return
    require_usable_by_owner(folder)
    process.signal(HAND_OVER)
    try:
        asyncio.run(asyncio.wait_for(process.ended(), _HAND_OVER_SECONDS))
    except TimeoutError:
        raise InstanceError(
            tr(
                "%(name)s is already supervised by process %(pid)s",
                name=folder.path.name,
                pid=process.pid,
            )
        ) from None


def start(folder: Folder) -> None:
    """Start an instance's supervisor in the background.

    The new process exits at once if the instance already has a supervisor.
    """
    name = folder.path.name
    command = children.python_command("kavka", "instance", "run", "--if-needed")
    with open(folder.path / f"{SUPERVISOR}.log", "ab", opener=platform.open_file) as log:
        subprocess.run(
            ["/bin/sh", "-c", '"$@" &', "sh", *command, "--home", str(folder.home.path), name],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env=children.command_environment(),
            cwd=working_directory(),
            start_new_session=True,
            check=True,
        )


def progress(folder: Folder, started: Instance) -> Iterator[str]:
    """Wait for an instance's operation to finish, yielding the label of each step as it starts.

    ``started`` is the instance as it was when the operation was submitted. If no supervisor process
    is running to execute the operation, this function starts one. Raises InstanceError if the
    operation fails.
    """
    work, label = started.work, ""
    assert work is not None
    seen, tries = time.monotonic(), 0
    while True:
        current = folder.try_read()
        if current is None:
            if work.operation in (Operation.DELETE, Operation.FORGET):
                with folder.home.locked():  # the supervisor holds it until the directory is gone
                    return
            raise InstanceError(tr("%(name)s no longer exists", name=started.name))
        past = next((each for each in current.past if each.began_ms == work.began_ms), None)
        if past is not None:
            _require_success(started, past)
            if past.operation is not Operation.DELETE:
                return
        elif current.work is not None and current.work.label != label:
            label = current.work.label
            yield label
        if is_supervised(folder):
            seen = time.monotonic()
        elif time.monotonic() - seen > _STARTUP_SECONDS:
            if tries == _TRIES:
                log = folder.path / f"{SUPERVISOR}.log"
                raise InstanceError(
                    tr(
                        "Cannot start the supervisor of %(name)s. See %(log)s",
                        name=started.name,
                        log=log,
                    )
                )
            start(folder)
            seen, tries = time.monotonic(), tries + 1
        time.sleep(_POLL_SECONDS)


def _require_success(started: Instance, past: FinishedOperation) -> None:
    if past.error is not None:
        raise InstanceError(
            tr(
                "Operation %(operation)s on %(name)s failed: %(error)s",
                operation=past.operation,
                name=started.name,
                error=past.error,
            )
        )
