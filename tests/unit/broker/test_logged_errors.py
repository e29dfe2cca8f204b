"""An error in the log becomes a standing problem only if it lasts, or comes from an import."""

import asyncio
import logging

import pytest

from kavka.runtime.logged_errors import LoggedErrors
from kavka.runtime.standing_problems import Kind, StandingProblems


@pytest.mark.parametrize(
    ("seconds", "error", "expected"),
    [
        pytest.param(range(100), None, [], id="a burst"),
        pytest.param([0, 300, 600], None, [], id="separate events"),
        pytest.param([0, 60, 120], None, [Kind.RECURRING_ERROR], id="endless retries"),
        pytest.param([0, 300, 600], KeyError(), [Kind.RECURRING_ERROR], id="a periodic bug"),
        pytest.param([0], ImportError(), [Kind.IMPORT_FAILED], id="an import"),
    ],
)
def test_only_lasting_errors_are_reported(seconds, error, expected) -> None:
    async def run() -> None:
        now = 0
        loop = asyncio.get_running_loop()
        loop.time = lambda: now
        problems = StandingProblems(loop.time)
        logger = logging.Logger("any")
        logger.addHandler(LoggedErrors(problems))
        for now in seconds:
            logger.error("Failed second=%d", now, exc_info=error)
            await asyncio.sleep(0)
        assert list(dict(problems)) == expected
        now += 3600
        assert Kind.RECURRING_ERROR not in dict(problems)

    asyncio.run(run())
