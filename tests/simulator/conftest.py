"""Cleanup after each simulation."""

import pytest

from tests.simulator.world import World


@pytest.fixture(autouse=True)
def end_simulations():
    """End the test's simulations.

    Otherwise the garbage collector would close their coroutines during a later test, and their
    cleanup code would use that test's event loop.
    """
    yield
    for world in list(World.unfinished):
        world.end()
