"""The order in which the workers take the test files."""

from collections.abc import Iterable


def balanced_order(files: Iterable[str]) -> list[str]:
    """Return the files in an order that keeps all cores busy until the end.

    Tests of real processes often wait, and simulations never do, so the two kinds are interleaved.
    The many quick unit tests come last, to fill the gaps.
    """
    distinct = list(dict.fromkeys(files))
    units = [each for each in distinct if each.startswith("tests/unit/")]
    simulations = [each for each in distinct if each.startswith("tests/simulator/")]
    others = [each for each in distinct if each not in units and each not in simulations]
    progress = {
        each: index / len(kind) for kind in (others, simulations) for index, each in enumerate(kind)
    }
    return [*sorted(progress, key=progress.__getitem__), *units]
