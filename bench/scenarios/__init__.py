"""The scenarios. Each module has ``run(run: Run)`` and a docstring whose first line is printed."""

from typing import Final

SCENARIOS: Final = {
    "workloads": 17,
    "overload": 50,
    "flavour": 3,
    "floor": 0.5,
    "batches": 2,
    "failover": 3,
    "startup": 0.5,
    "memory": 1,
    "produce": 6,
    "consume": 2,
    "librdkafka": 2,
    "share_consumers": 3,
    "cores": 3,
    "two_brokers": 3,
    "cluster_sizes": 5,
    "connections": 0.5,
    "large_state": 1.5,
    "aged": 12,
    "tls": 1,
    "encryption": 0.5,
    "managed": 1,
    "counters": 1.5,
    "fast_path": 0.5,
    "quota_cost": 1,
    "compaction": 4,
    "console": 2,
    "console_pages": 0.5,
    "record_commands": 6,
    "copy": 3,
    "schema_registry": 0.5,
    "pauses": 10,
    "change": 3,
}
"""The estimated minutes of each, in run order. The command line uses ``-`` instead of ``_``."""
