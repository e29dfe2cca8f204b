"""A reason why one schema cannot read the data of another."""

from typing import NamedTuple


class Incompatibility(NamedTuple):
    """An explanation, and the ``errorType`` of Confluent's registry, which programs look for."""

    text: str
    type: str | None = None  # None if that registry has no name for it

    def __str__(self) -> str:
        return f"{self.text} ({self.type})" if self.type else self.text
