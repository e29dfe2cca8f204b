"""CRC-32C from the C extension of the ``crc32c`` package, loaded without importing the package.

``import crc32c`` takes at least 40 ms, because it pulls in ``importlib.metadata`` and a command
line interface. The extension alone loads in about 1 ms. Its name is private to the package, so
a normal import is the fallback if it is not found or does not compute the standard checksum.
"""

import sys
from contextlib import suppress
from importlib.machinery import PathFinder
from typing import Any, Final, Protocol, cast

type Buffer = bytes | bytearray | memoryview
"""A bytes-like object that can be read without copying.

To use a memory-mapped file as a ``Buffer``, wrap the file in a memoryview.
"""

type WritableBuffer = bytearray | memoryview
"""Bytes that can be patched in place; a memoryview must not be read-only."""

_CHECK_VALUE: Final = 0xE3069283  # the CRC-32C of "123456789"


class Crc32c(Protocol):
    """The signature of the checksum function.

    To compute a checksum over several buffers, pass the previous result as ``value``.
    """

    def __call__(self, data: Buffer, value: int = 0, /) -> int: ...


def _load_extension() -> Any:
    loaded = sys.modules.get("crc32c._crc32c")
    if loaded is not None:
        return loaded
    package = PathFinder.find_spec("crc32c")
    if package is None or package.submodule_search_locations is None:
        return None
    spec = PathFinder.find_spec("crc32c._crc32c", package.submodule_search_locations)
    if spec is None or spec.loader is None:
        return None
    module = spec.loader.create_module(spec)
    if module is None:
        return None
    spec.loader.exec_module(module)
    return module


def _load() -> Crc32c:
    with suppress(ImportError, AttributeError, TypeError):
        function = cast(Crc32c, _load_extension().crc32c)
        if function(b"56789", function(b"1234")) == _CHECK_VALUE:
            return function
    import crc32c as package

    return cast(Crc32c, package.crc32c)


crc32c: Crc32c = _load()
"""A function that computes the CRC-32C (Castagnoli) of a buffer without copying the buffer.

The function releases the GIL if the buffer is large.
"""
