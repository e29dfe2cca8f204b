"""Calls into an embedded broker from the test's thread."""

import asyncio


def on_loop(broker, function, *arguments):
    """Call a function on the broker's event loop, after the callbacks that are already due."""

    async def call():
        return function(*arguments)

    return asyncio.run_coroutine_threadsafe(call(), broker.parts.loop).result(60)
