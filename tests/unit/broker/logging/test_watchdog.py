"""The watchdog logs where the event loop was blocked, and is silent otherwise."""

import asyncio
import logging
import threading
import time

import pytest

from kavka.broker.logging.watchdog import SETTING, LoopWatchdog
from kavka.config.broker import BrokerConfig
from kavka.runtime.loggers import RATE_LIMIT
from kavka.runtime.platform import new_event_loop


class Lines(logging.Handler):
    """A log handler that collects lines and lets a test wait for the next one."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[str] = []
        self.came = threading.Event()

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(record.getMessage())
        self.came.set()


def hold_up() -> None:
    time.sleep(0.2)


def watchers() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == "kavka-watch"]


@pytest.fixture
def lines() -> Lines:
    handler = Lines()
    logger = logging.getLogger("kavka.loop")
    logger.addHandler(handler)
    yield handler
    logger.removeHandler(handler)


def test_the_call_that_blocks_the_loop_is_logged(lines: Lines) -> None:
    async def main() -> None:
        config = BrokerConfig({})
        LoopWatchdog(config, asyncio.get_running_loop())
        assert not watchers()  # off by default
        config.set_dynamic_default({SETTING: "20"})
        # A busy machine may delay the first ping, and stall the loop elsewhere too.
        async with asyncio.timeout(60):
            while not any(":hold_up < " in line for line in lines.lines):
                RATE_LIMIT.reset()
                lines.came.clear()
                hold_up()
                await asyncio.to_thread(lines.came.wait, 1)
        config.set_dynamic_default({SETTING: "0"})

    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(main())
    assert "test_watchdog.py" in next(line for line in lines.lines if ":hold_up < " in line)
    for thread in watchers():
        thread.join()
