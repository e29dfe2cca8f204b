"""The number of pytest workers that suits this machine: ``python -m tests.workers PER_CORE``."""

import os
import sys

import psutil

_BYTES_PER_WORKER = 2 << 30  # with its brokers, JVMs and browser
_WORKERS_MAX = 24  # the workers share the ports of tests.support.broker_process


def worker_count(per_core: int, cores: int, memory_bytes: int) -> int:
    return max(1, min(per_core * cores, memory_bytes // _BYTES_PER_WORKER, _WORKERS_MAX))


if __name__ == "__main__":
    usable = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    print(worker_count(int(sys.argv[1]), usable or 1, psutil.virtual_memory().total))
