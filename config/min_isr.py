"""The minimum ISR of a partition: the number of replicas that must store a write with acks=all.

Leaders, the controller and the tools all derive it here.
"""

from typing import Final

MIN_ISR: Final = "min.insync.replicas"


def effective_min_isr(configured: int | None, replicas: int) -> int:
    """Return the minimum ISR of a partition that had ``replicas`` before any reassignment.

    ``configured`` is ``min.insync.replicas``, or None if that is set nowhere. A write then needs
    two copies, unless that would stop writes whenever one broker restarts.
    """
    if configured is None:
        return 2 if replicas >= 3 else 1
    return min(configured, replicas)
