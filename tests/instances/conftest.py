"""Fixtures for instances with real brokers."""

import asyncio
from collections.abc import Collection, Iterator

import pytest

from kavka.client.admin.audit import parse
from kavka.management.instances import operations, supervisor_status
from kavka.management.instances.home import JOURNAL, Folder, Home
from kavka.management.instances.process import find
from kavka.management.instances.states import Operation, State
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser

SHARED = "orders"


def free_ports(brokers: int = 1) -> int:
    """Return a first broker port whose derived ports are all free."""
    return free_port(*(at + more for at in range(brokers) for more in (0, 100, 200, 300)))


def finish(folder: Folder) -> None:
    """Wait until the instance's pending operation has finished."""
    found = folder.try_read()
    if found is not None and found.work is not None:
        list(supervisor_status.progress(folder, found))


def created(home: Home, name: str, brokers: int, max_brokers: int = 1) -> Folder:
    """Create a small running instance, with enough free ports for ``max_brokers`` brokers."""
    spec = operations.InstanceSpec(name=name, brokers=brokers, unit="MB")
    folder = operations.create(home, spec, "me", port=free_ports(max_brokers))
    finish(folder)
    return folder


def end_all(home: Home, keep: Collection[str] = ()) -> None:
    """Delete every instance whose id is not in ``keep``, and check that nothing of it is left."""
    processes = [
        process
        for path in home.path.glob("*/*.pid")
        if path.parent.name not in keep and (process := find(path)) is not None
    ]
    for each in home.all():
        if each.id in keep:
            continue
        folder = home.folder(each.id)
        if each.state is State.CREATEFAILED:
            operations.delete_failed(folder, "me")
            continue
        finish(folder)
        if each.state is State.EXTENDEDFAILED:
            undoing = operations.recover_extension(folder, Operation.UNDO, "me")
            list(supervisor_status.progress(folder, undoing))
        list(supervisor_status.progress(folder, operations.submit(folder, Operation.DELETE, "me")))
    for process in processes:
        asyncio.run(asyncio.wait_for(process.ended(), 60))
    expected = {".lock", JOURNAL, *keep}
    wait_for("the deletions", lambda: {path.name for path in home.path.iterdir()} <= expected)


@pytest.fixture(scope="module")
def shared_home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Home]:
    found = Home(tmp_path_factory.mktemp("instances"))
    yield found
    end_all(found)


@pytest.fixture(scope="module")
def shared_instance(shared_home: Home) -> Folder:
    return created(shared_home, SHARED, brokers=1)


@pytest.fixture
def home(shared_home: Home) -> Iterator[Home]:
    """The home of the shared instance. Instances that a test adds are deleted when it ends."""
    yield shared_home
    end_all(shared_home, keep=[SHARED])


@pytest.fixture
def instance(home: Home, shared_instance: Folder) -> Folder:
    """Running instance with one broker. It is the only one in its home when a test starts."""
    return shared_instance


@pytest.fixture
def browser(instance: Folder) -> Browser:
    return Browser(instance.read().consoles[0])


@pytest.fixture
def lines(browser: Browser, instance: Folder):
    """Return a function that lists the audit entries written since the test started."""
    path = instance.path / "broker-1" / "audit-console.log"

    def settled() -> list[str]:
        """Write a marker entry and wait for it, which flushes all earlier entries."""
        before = path.read_text().count("end-mark") if path.exists() else 0
        browser.request("DELETE", "/api/v1/failed-instances/end-mark")
        wait_for("the mark", lambda: path.exists() and path.read_text().count("end-mark") > before)
        return path.read_text().splitlines()

    begin = len(settled())

    def since() -> list[str]:
        entries = [parse(line, 1) for line in settled()[begin:-1]]
        return [" ".join((e.action, e.result, e.resource, *e.details.values())) for e in entries]

    return lambda: [line.removesuffix(" MANAGEMENT") for line in since()]
