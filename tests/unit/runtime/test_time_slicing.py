"""Long work that shares the event loop with other work."""

import asyncio

from kavka.runtime.time_slicing import gather_in_batches, give_way, priority
from tests.simulator.world import Loop, World


def test_results_and_errors_keep_their_order_and_concurrency_is_bounded():
    running, counts = set(), []

    async def invert(number):
        running.add(number)
        counts.append(len(running))
        await asyncio.sleep(0)
        running.remove(number)
        return 1 / number

    error, *results = asyncio.run(gather_in_batches(invert, range(25), 10))
    assert isinstance(error, ZeroDivisionError)
    assert results == [1 / number for number in range(1, 25)]
    assert max(counts) == 10


def steps_during_a_page(page_seconds, step_seconds=0.001):
    """Return how many steps a search takes during a page, and during the next 100 ms."""
    world = World(0)
    loop = Loop(world, "console")
    steps, counts = [], []

    async def search():
        with priority():  # a search is a request too
            while True:
                steps.append(await asyncio.sleep(step_seconds))
                await give_way(step_seconds)

    async def page():
        await asyncio.sleep(0.2)
        steps.clear()
        with priority():
            await asyncio.sleep(page_seconds)
        counts.append(len(steps))
        await asyncio.sleep(0.1)
        counts.append(len(steps) - counts[0])

    tasks = [loop.create_task(search()), loop.create_task(page())]
    world.run(page_seconds + 1)
    tasks[0].cancel()
    world.run(world.now + 1)
    world.end()
    return counts


def test_long_work_pauses_during_a_page_and_then_continues():
    during, after = steps_during_a_page(0.03)
    assert during <= 4 and after > 80


def test_long_work_advances_during_a_slow_page_and_ignores_one_that_hangs():
    assert 40 < steps_during_a_page(0.5)[0] < 50
    assert 400 < steps_during_a_page(0.5, step_seconds=0.0001)[0] < 500
    assert steps_during_a_page(3)[0] > 1_000
