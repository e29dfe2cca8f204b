"""The damage matrix: a sample of its cells, and with ``--long`` all of them with several seeds."""

import pytest

from tests.support.scale import scaled
from tests.unit.storage.damage_matrix import CELLS, SEGMENTS, run_cell

SEGMENT_STEP = scaled(3, default=7)
OTHER_STEP = scaled(11, default=17)
SAMPLE = [
    each
    for number, each in enumerate(CELLS)
    if number % (SEGMENT_STEP if each[0] in SEGMENTS else OTHER_STEP) == 0
]


@pytest.mark.parametrize("cell", SAMPLE, ids=" ".join)
def test_damage_to_one_file_destroys_nothing_else(cell):
    run_cell(*cell, 0)


@pytest.mark.long
@pytest.mark.parametrize("cell", SAMPLE[::3], ids=" ".join)
def test_damage_with_frequent_checkpoints(cell):
    run_cell(*cell, 1)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 6))
def test_every_cell(seed):
    for cell in CELLS:
        run_cell(*cell, seed)
