"""The number of pytest workers that suits this machine: ``python -m tests.workers KIND``."""

import math
import os
import sys
from contextlib import suppress

import psutil

from kavka.runtime import cgroups

# Tests spend much of their time waiting for JVMs and clients, unit tests and long tests less so.
_PER_CORE = {"default": 3, "quick": 2, "long": 2}
# The workers share the 9,000 ports of tests.support.broker_process. The ports of one instance span
# up to 400 in a default test, and 1,103 in a long one.
_MOST = {"default": 16, "quick": 16, "long": 8}
_BYTES_PER_WORKER = 2 << 30  # with its brokers, JVMs and browser


def _cores() -> int:
    cores = [len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()]
    with suppress(OSError):
        cores += map(math.ceil, cgroups.cpu_limits())
    return min(each or 1 for each in cores)


def _memory_bytes() -> int:
    sizes = [psutil.virtual_memory().total]
    with suppress(OSError):
        sizes += (allowed for _, allowed in cgroups.memory_limits())
    return min(sizes)


if __name__ == "__main__":
    kind = sys.argv[1]
    limits = _PER_CORE[kind] * _cores(), _memory_bytes() // _BYTES_PER_WORKER, _MOST[kind]
    print(max(1, min(limits)))
