"""The schema registry's compatibility levels, and the check of a new schema against a level."""

from collections.abc import Mapping
from typing import Final, Literal, get_args

from kavka.schemas.base import Schema

Level = Literal[
    "NONE",
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
]
LEVELS: Final[tuple[Level, ...]] = get_args(Level)


def check_compatibility(level: Level, new: Schema, versions: Mapping[int, Schema]) -> list[str]:
    """Check a new schema against the existing versions of a subject, at a compatibility level.

    Returns the reasons why the schema is incompatible, or an empty list if it is compatible. If it
    is incompatible with several versions, only the newest of them is reported.

    ``versions`` maps the number of each version that is not deleted to its schema. Only the
    versions that ``level`` requires are looked up, so the mapping may parse them on demand.
    """
    if level not in LEVELS:
        raise ValueError(f"unknown compatibility level {level!r}")
    direction, _, transitive = level.partition("_")
    if direction == "NONE":
        return []
    numbers = sorted(versions, reverse=True)
    for number in numbers if transitive else numbers[:1]:
        old = versions[number]
        reasons: list[str] = []
        if direction != "FORWARD":
            prefix = f"The new schema (reader) cannot read data of version {number} (writer)"
            reasons += (f"{prefix}: {reason}" for reason in new.incompatibilities(old))
        if direction != "BACKWARD":
            prefix = f"Version {number} (reader) cannot read data of the new schema (writer)"
            reasons += (f"{prefix}: {reason}" for reason in old.incompatibilities(new))
        if reasons:
            return reasons
    return []
