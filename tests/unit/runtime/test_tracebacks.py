"""Dropping an error's traceback frees its frames, and disturbs no coroutine."""

import asyncio
import weakref

from kavka.runtime.tracebacks import without_frames


class Body:
    pass


def test_the_frames_of_an_error_and_of_its_cause_are_freed() -> None:
    def refuse(body: Body) -> None:
        error = ValueError()
        raise error  # the frame and the error now refer to each other

    def translate(body: Body) -> None:
        try:
            refuse(body)
        except ValueError:
            raise KeyError from None

    body = Body()
    alive = weakref.ref(body)
    try:
        translate(body)
    except KeyError as error:
        without_frames(error)
    del body
    assert alive() is None


def test_a_coroutine_that_shares_the_error_continues() -> None:
    shared = ValueError()

    async def outlast(resumed: asyncio.Event) -> str:
        try:
            raise shared
        except ValueError:
            await resumed.wait()
        return "finished"

    async def run() -> str:
        resumed = asyncio.Event()
        task = asyncio.create_task(outlast(resumed))
        await asyncio.sleep(0)
        without_frames(shared)
        resumed.set()
        return await task

    assert asyncio.run(run()) == "finished"
