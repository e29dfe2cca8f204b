"""Dry runs of the routes that change instances."""

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from kavka.management.instances.home import JOURNAL, Folder, Home
from kavka.management.instances.states import State
from tests.instances.conftest import created, finish
from tests.support.browser import Browser
from tests.support.dry_runs import Change, check_routes


@pytest.mark.long
def test_no_route_changes_an_instance_in_a_dry_run(home: Home, browser: Browser) -> None:
    spare = created(home, "spare", brokers=1)

    def state() -> object:
        for name in ("spare", "added"):
            finish(home.folder(name))
        retention = browser.get("/api/v1/instances/spare/retention").text
        return home.all(), (home.path / JOURNAL).read_text(), retention

    check_routes(browser, "instance", changes(home, spare), state)


def changes(home: Home, spare: Folder) -> Iterator[Change]:
    names = {"instance": "spare"}
    yield Change("PATCH /instances/{instance}", {"description": "edited"}, names)
    yield Change("PUT /instances/{instance}/retention", {"retention_ms": 10**12}, names)
    storage = {"storage": spare.read().storage + 300}
    yield Change("POST /instances/{instance}:extend", storage, names, same_response=False)
    for name in ("failed-1", "failed-2"):
        record = replace(spare.read(), id=name, name=name, state=State.CREATEFAILED)
        with home.locked():
            home.folder(name).write(record)
    yield Change("DELETE /failed-instances/{instance}", None, {"instance": "failed-1"})
    yield Change("DELETE /failed-instances")
    yield Change("POST /instances", {"name": "added", "brokers": 1, "unit": "MB"})
    both = ["spare", "added"]
    yield Change("POST /instances:act", {"action": "delete", "instances": both, "confirm": both})
