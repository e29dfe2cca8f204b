"""The operating system, and the detection of its optional facilities."""

import errno
import os
import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from types import ModuleType
from typing import Final

type Buffer = bytes | bytearray | memoryview


def optional_module(name: str) -> ModuleType | None:
    """Import a module, or return None if this Python lacks it."""
    try:
        return import_module(name)
    except ImportError:
        return None


LINUX: Final[bool] = sys.platform == "linux"
MACOS: Final[bool] = sys.platform == "darwin"
WINDOWS: Final[bool] = sys.platform == "win32"

HAS_PROC: Final = LINUX and os.access("/proc/self", os.F_OK)
"""Whether Linux's /proc file system is available."""


UNSUPPORTED: Final = frozenset(
    {errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.ENOTTY}
)
"""The errors with which a system or a file system refuses an optional call."""


@cache
def libc_function(name: str) -> Callable[..., int] | None:
    """Return a function of Linux's C library that Python does not wrap, or None."""
    try:
        import ctypes

        return ctypes.CDLL(None, use_errno=True)[name] if LINUX else None
    except ImportError, AttributeError, OSError:
        return None


def preload_library(path: os.PathLike[str]) -> None:
    """On Linux, map a shared library without the GIL. A failure is left to its later import."""
    if dlopen := libc_function("dlopen"):
        dlopen(os.fsencode(path), os.RTLD_NOW)
