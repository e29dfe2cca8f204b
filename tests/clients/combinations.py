"""Parameters for tests whose full matrix is too slow for the default suite."""

from collections.abc import Sequence

import pytest


def pairs(rows: Sequence[str], columns: Sequence[str]) -> list[object]:
    """Return all pairs. A diagonal, which has every value, runs by default; the rest is long."""
    shorter = min(len(rows), len(columns))
    return [
        pytest.param(row, column, marks=pytest.mark.long if (i - j) % shorter else ())
        for i, row in enumerate(rows)
        for j, column in enumerate(columns)
    ]
