"""The switch of a ``kavka serve`` process to the compiled walk, which the ``fast`` extra provides.

numba holds the GIL for seconds while it compiles. A child process therefore compiles into a new,
private directory, and a thread only loads the result. Nothing is kept for the next start, so no
cache can be stale, damaged or another user's.
"""

import asyncio
import contextlib
import gc
import os
import subprocess
import tempfile
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from kavka.protocol.records.compiled_walk import compile_walk
from kavka.protocol.records.walker import Form, WalkState, walker
from kavka.runtime import cgroups, children
from kavka.runtime.loggers import get_logger
from kavka.runtime.pacer import Pacer
from kavka.runtime.platform import preload_library

log = get_logger("kavka.produce")

RECORDS_BEFORE_COMPILING: Final = 5_000_000  # a broker with fewer has saved less than it would pay

_CHECK_SECONDS: Final = 1.0
_COMPILE_SECONDS_MAX: Final = 900.0  # it takes five, but has a low priority
_MEMORY_NEEDED: Final = 256 << 20
_SHARED_MEMORY: Final = "/dev/shm"
_LARGE_LIBRARIES: Final = {"llvmlite": "binding/*.so", "numpy": "_core/_multiarray_umath*.so"}


class CompilationFailed(Exception):
    """The walk cannot be compiled, for the reason in the message."""


async def compile_when_busy() -> None:
    """Switch to the compiled walk once the broker has parsed enough records, if numba exists."""
    await asyncio.sleep(_CHECK_SECONDS)  # clients go first
    if await asyncio.to_thread(find_spec, "numba") is None:
        return
    walker.state = WalkState.WAITING
    while walker.records < RECORDS_BEFORE_COMPILING:
        await asyncio.sleep(_CHECK_SECONDS)
    try:
        walker.form = await _compile()
    except Exception as error:
        walker.state = WalkState.FAILED
        log.warning("Record checks stay interpreted, because they cannot be compiled: %s", error)
        return
    walker.state = WalkState.COMPILED
    log.info("Record checks are compiled")


async def _compile() -> Form:
    await asyncio.to_thread(_require_memory)
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # numpy would start a thread for each core
    with await asyncio.to_thread(_private_directory) as cache:
        child = await asyncio.to_thread(_start_child, cache)
        try:
            _, errors = await asyncio.to_thread(child.communicate, timeout=_COMPILE_SECONDS_MAX)
        finally:
            child.kill()  # after a timeout, or if the broker stops
            await asyncio.to_thread(child.wait)
        if child.returncode:
            last_line = errors.decode(errors="replace").strip().rpartition("\n")[2]
            raise CompilationFailed(last_line or f"the compiler's status is {child.returncode}")
        return await _load(cache)


async def _load(cache: str) -> Form:
    """Load the compiled walk in a thread, and wait for that even if the broker stops.

    Without its directory, numba would compile again, and leave a new one that is not private.
    """
    await asyncio.to_thread(_open_large_libraries)
    pacer = Pacer()
    loading = asyncio.create_task(asyncio.to_thread(pacer.run, lambda: compile_walk(cache)))
    try:
        return await asyncio.shield(loading)
    finally:
        pacer.hurry()
        await asyncio.wait([loading])
        gc.freeze()  # numba's objects would prolong each full collection by 20 ms or more


def _open_large_libraries() -> None:
    """Map numba's shared libraries, for which an import would hold the GIL for 10 to 20 ms."""
    for package, pattern in _LARGE_LIBRARIES.items():
        spec = find_spec(package)
        if spec is None or spec.origin is None:
            continue
        for library in Path(spec.origin).parent.glob(pattern):
            preload_library(library)


def _require_memory() -> None:
    """Raise CompilationFailed if the compiler could get a small container killed."""
    with contextlib.suppress(OSError):  # the system has no cgroups
        if any(limit - used < _MEMORY_NEEDED for used, limit in cgroups.memory_limits()):
            raise CompilationFailed(f"the memory limit leaves under {_MEMORY_NEEDED >> 20} MiB")


def _private_directory() -> tempfile.TemporaryDirectory[str]:
    parent = _SHARED_MEMORY if os.access(_SHARED_MEMORY, os.W_OK) else None
    return tempfile.TemporaryDirectory(prefix="kavka-walk-", dir=parent)


def _start_child(cache: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        children.python_command("kavka.protocol.records.compiled_walk", cache),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        env=children.helper_environment(),
        process_group=0,  # so that Ctrl-C is no failure
    )
