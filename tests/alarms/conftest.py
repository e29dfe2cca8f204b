"""Runs a module's scenarios side by side, because they mostly wait for the next minute."""

import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.alarms.site import Site


def _run(scenario: Callable[[Site], None], directory: Path) -> None:
    with ExitStack() as stack:
        site = Site(directory, stack)
        try:
            scenario(site)
        except Exception:  # visible while other scenarios are still running
            (directory / "failure.txt").write_text(traceback.format_exc())
            raise
        finally:
            lines = (f"{each['level']} {each['text']}\n" for each in site.hook.accepted)
            (directory / "messages.txt").write_text("".join(lines))


@pytest.fixture(scope="module")
def outcomes(request, tmp_path_factory) -> Iterator[dict[Callable, Future]]:
    """The running scenarios of all selected tests of the module."""
    items = [each for each in request.session.items if each.module is request.module]
    scenarios = [each.callspec.params["scenario"] for each in items]
    with ThreadPoolExecutor(len(scenarios)) as pool:
        yield {
            each: pool.submit(_run, each, tmp_path_factory.mktemp(each.__name__))
            for each in scenarios
        }
