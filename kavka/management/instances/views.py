"""Read-only queries on instances, for display."""

import os
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from kavka.management.instances.files import INSTANCE_ENV
from kavka.management.instances.home import Folder, Home
from kavka.management.instances.instance import BYTES, Instance
from kavka.management.instances.scheduling import now_ms
from kavka.management.instances.states import State
from kavka.management.instances.supervisor_status import is_supervised
from kavka.runtime.texts import tr

_UNSUPERVISED: Final = (State.FROZEN, State.CREATEFAILED)
_STARTUP_MS: Final = 30_000  # for the supervisor that a new operation starts, on a busy host


def own_folder() -> Folder | None:
    """Return the directory of the instance that this web console belongs to, or None."""
    own = os.environ.get(INSTANCE_ENV)
    return None if own is None else Home(Path(own).parent).folder(Path(own).name)


def effective_instance(folder: Folder) -> Instance:
    """Read an instance, and correct its state for display.

    Only the instance's supervisor process keeps the stored state current. If the supervisor should
    be running but is not, the stored state cannot be trusted, so the returned state is ERROR.
    """
    found = folder.read()
    if found.state in _UNSUPERVISED or is_supervised(folder):
        return found
    found = folder.read()  # the supervisor may have just finished normally
    work = found.work
    is_starting = (
        work is not None and not work.label and 0 <= now_ms() - work.began_ms < _STARTUP_MS
    )
    if is_starting or found.state in _UNSUPERVISED:
        return found
    reason = tr(
        "The instance has no supervisor. Start one with: kavka instance run %(id)s --detach",
        id=found.id,
    )
    return replace(found, state=State.ERROR, error=reason)


def select(
    home: Home,
    *,
    state: str | None = None,
    text: str | None = None,
    tags: Mapping[str, str] | None = None,
) -> list[Instance]:
    """Return the instances that match all given filters, sorted by name."""
    found = [
        effective_instance(home.folder(each.id))
        for each in home.all()
        if each.state is not State.CREATEFAILED
    ]
    needle = (text or "").lower()
    return [
        each
        for each in found
        if state in (None, each.state)
        and any(needle in one.lower() for one in (each.name, each.id, each.addresses))
        and (tags or {}).items() <= each.tags.items()
    ]


def failures(home: Home) -> list[Instance]:
    """Return the instances whose creation failed."""
    return [each for each in home.all() if each.state is State.CREATEFAILED]


def available_bytes(folder: Path, instance: Instance, used: int) -> int:
    """Return how many more bytes an instance that holds ``used`` bytes can store. *Blocks*.

    The result is capped at the disk's free space. The instance's configured storage size does not
    reserve any space, so the disk can fill up before that size is reached.
    """
    free, space = shutil.disk_usage(folder).free, instance.size.space
    if space is None:
        return free
    return max(min(round(space.usable * BYTES[instance.unit]) - used, free), 0)
