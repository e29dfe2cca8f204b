"""The walk over produced records, compiled by numba, which is imported on first use.

Run as a program, this module compiles the walk into the cache directory that its argument names.
"""

import sys
from types import FunctionType
from typing import Any, Final

from kavka.protocol.records import walk as source
from kavka.protocol.records.walker import Form, Walk
from kavka.runtime.platform import lower_priority

SHORT_BYTES_MAX: Final = 64 * 1024  # such a walk is shorter than a wait for the GIL

_RECORD_COST: Final = 8
_HEADER_COST: Final = 3
_NICENESS: Final = 10  # the broker may share a core with its compiler


def compile_walk(cache: str) -> Form:
    """Compile the walk, which *takes seconds*, or load it from the directory ``cache``.

    The directory must be private, because it holds pickles, and serve only one version of Kavka.
    """
    import numba

    config: Any = numba.config
    config.CACHE_DIR = cache
    config.BOUNDSCHECK = 1  # the walk relies on it, and the environment cannot override this
    scope = _compiled_scope()
    holding_gil = _entry(scope, "short", nogil=False)
    releasing_gil = _entry(scope, "long", nogil=True)
    return Form(holding_gil, releasing_gil, SHORT_BYTES_MAX, _RECORD_COST, _HEADER_COST)


def _compiled_scope() -> dict[str, Any]:
    """Return the walk's globals, with arrays for its tables and compiled copies of its helpers."""
    import numpy

    scope = vars(source).copy()
    for name, value in vars(source).items():
        if isinstance(value, list):
            scope[name] = numpy.array(value, numpy.int16)
        elif isinstance(value, FunctionType):
            scope[name] = _jit(FunctionType(value.__code__, scope))
    return scope


def _entry(scope: dict[str, Any], name: str, *, nogil: bool) -> Walk:
    """Return the compiled walk, which reads any contiguous buffer of bytes in place.

    It is called without numba's dispatcher, which would take as long as a small batch, and would
    compile bytes, read-only views and writable views separately.
    """
    copy = FunctionType(source.walk.__code__, scope)
    copy.__qualname__ = name  # of its files in the cache
    dispatcher = _jit(copy, cache=True, nogil=nogil)
    dispatcher(memoryview(b""), 0, 0)
    (signature,) = dispatcher.signatures
    compiled: Walk = dispatcher.get_overload(signature)
    return compiled


def _jit(function: FunctionType, **options: bool) -> Any:
    import numba

    # With its reference counting on, numba would never release the arguments of a call that raises,
    # so each malformed batch would stay in memory.
    njit: Any = numba.njit
    return njit(function, _nrt=False, **options)


if __name__ == "__main__":
    lower_priority(_NICENESS)
    compile_walk(sys.argv[1])
