"""The deleted offsets that consumers needed, by which an alarm finds their groups."""

from typing import Final

_PARTITIONS_MAX: Final = 10_000


def note_missed(
    missed: dict[tuple[str, int], int], partition: tuple[str, int], offset: int
) -> None:
    """Remember that a consumer's next offset lay below the start of a partition."""
    if len(missed) >= _PARTITIONS_MAX:
        missed.clear()
    missed[partition] = offset
