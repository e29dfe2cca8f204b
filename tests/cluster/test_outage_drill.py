"""In each kind of outage, the overview, the alarms and ``kavka doctor`` name the cause.

The long variant uses default broker settings, and also limits how long each page may take.
"""

import re
from collections.abc import Collection, Iterator
from pathlib import Path

import pytest

from kavka.client.diagnostics import group
from tests.cluster.outage_drill import GROUPS, TOTAL_LAG, Drill, page_paths, running_drill
from tests.support import secured
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

PAGE_SECONDS_MAX = 3.0
QUICK = {
    "zookeeper.session.timeout.ms": "600000",  # a frozen broker stays registered during its test
    "fast.failover.timeout.ms": "600000",
    "replica.high.watermark.checkpoint.interval.ms": "300",  # notices a failed directory soon
}


@pytest.fixture(scope="module", params=["quick", pytest.param("timed", marks=pytest.mark.long)])
def variant(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def shared(variant: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Drill]:
    with running_drill(
        tmp_path_factory.mktemp("drill"), QUICK if variant == "quick" else None
    ) as it:
        it.is_timed = variant == "timed"
        yield it


@pytest.fixture
def drill(shared: Drill) -> Iterator[Drill]:
    """The cluster, recovered from the previous test's outage."""
    shared.recover()
    yield shared
    if shared.is_timed:
        shared.recover()
    cleared = {each["rule"] for each in shared.notifications if each["event"] == "cleared"}
    assert not cleared & {"total-lag", "group-lag"}


def observed(path: str) -> float:
    """Return the seconds for which a page may deliberately observe the cluster."""
    return group.SECONDS if path.endswith("/diagnosis") else 0.0


def check_outage(
    drill: Drill, cause: str, *alarms: tuple[str, ...], may_clear: Collection[str] = ()
) -> tuple[str, str]:
    """Check what all outages have in common, and return the overview and the doctor's output.

    ``may_clear`` names the alarm rules whose condition ends while the outage lasts.
    """
    pages = {path: drill.load(path) for path in page_paths()}
    overview = pages["/"].text
    assert cause in overview and cause in pages["/health"].text
    assert "Healthy" not in overview
    for path, page in pages.items():
        # Routes without a sample value, such as an instance's, respond with 404.
        # One group, given records or a live tail cannot be shown without the broker that has them.
        is_lost = page.status == 503 and re.search(r"/group-\d|/messages(/\d|:stream|:table)", path)
        assert page.status in (200, 303, 404) or is_lost, (path, page.text)
        assert not is_lost or re.search(r"Broker \d|no leader", page.text), (path, page.text)
    if drill.is_timed:
        seconds, path = max((page.seconds - observed(path), path) for path, page in pages.items())
        print(f"\n{cause}: the slowest of {len(pages)} pages is {path}, {seconds:.2f} s")
        assert seconds < PAGE_SECONDS_MAX, path
    status, output = drill.doctor()
    assert status == 1 and cause in output, output
    assert "advertised.listeners" not in output and "lost records" not in output
    sent = len(drill.notifications)
    assert drill.evaluate() >= set(alarms)
    cleared = [each["rule"] for each in drill.notifications[sent:] if each["event"] == "cleared"]
    assert set(cleared) <= {"in-sync-set-shrinks", "broker-crashed", *may_clear}
    return overview, output


def tile(overview: str, label: str) -> str:
    """Return the value on one of the overview's tiles."""
    return re.search(rf'class="label">\s*{label}\s.*?<b>(.*?)</b>', overview, re.DOTALL)[1]


def test_a_healthy_cluster_is_shown_as_healthy(drill: Drill) -> None:
    for path in page_paths() if drill.is_timed else ():
        drill.load(path)  # the first load compiles the page's template
    overview = drill.load("/").text
    assert "Healthy" in overview
    assert tile(overview, "Brokers") == "3 / 3"
    assert tile(overview, "Groups") == str(len(GROUPS))
    assert tile(overview, "Total lag") == f"{TOTAL_LAG:,}"
    status, output = drill.doctor()
    assert status == 0 and "checks passed" in output


@pytest.mark.long
def test_a_frozen_controller_counts_as_down_while_it_is_registered(drill: Drill) -> None:
    frozen = drill.controller()
    frozen.pause()
    try:
        number = frozen.broker_id
        overview, output = check_outage(
            drill,
            f"Broker {number} is down",
            ("broker-down", str(number)),
            ("offline-partitions",),
            may_clear=["no-controller"] if drill.is_timed else [],  # when the session expires
        )
        assert f"The controller, broker {number}, is not responding" in overview
        assert tile(overview, "Groups").startswith("≥")
        if not drill.is_timed:  # the default session may have expired by now
            assert "may be frozen" in output
            assert ("no-controller",) in drill.evaluate()
            assert not drill.api("GET", f"/brokers/{number}")["alive"]
            response = drill.browser.get("/api/v1/groups")
            assert response.status == 503 and f"Broker {number} is not responding" in response.text
            assert tile(drill.load("/").text, "Total lag").startswith("≥")
    finally:
        frozen.resume()


@pytest.mark.parametrize(
    "role", ["controller", pytest.param("other broker", marks=pytest.mark.long)]
)
def test_a_killed_broker_is_named_at_once(drill: Drill, role: str) -> None:
    killed = drill.controller() if role == "controller" else drill.other_broker()
    killed.kill()
    number = killed.broker_id
    assert drill.problems()["brokers"]["brokers"] == [number]
    overview, output = check_outage(
        drill,
        f"Broker {number} is down",
        ("broker-down", str(number)),
        ("offline-partitions",),
        # The evaluation at the full minute raises this alarm if it falls before the election.
        may_clear=["no-controller"] if role == "controller" else [],
    )
    assert tile(overview, "Brokers") == "2 / 3"
    assert tile(overview, "Failed log directories") == "?"
    # Until the failover, the broker's other partitions fill the list.
    lost = f"single-{number - 1}"
    wait_for("the offline partition", lambda: lost in output or lost in drill.doctor()[1])

    def shows_the_remaining_lag() -> bool:
        drill.problems()  # renews an old sample; the bound is lower while a coordinator is loading
        return tile(drill.load("/").text, "Total lag") == f"≥ {TOTAL_LAG * 2 // 3:,}"

    wait_for("the lag on the other brokers", shows_the_remaining_lag)
    rows = drill.api("GET", "/groups")["items"]
    assert [(row["lag"], row["lag_at_least"]) for row in rows] == [(None, 200)] * len(GROUPS)


@pytest.mark.long
def test_a_broker_at_the_capacity_threshold_is_named(drill: Drill) -> None:
    drill.api("PATCH", "/brokers/2/configs", {"configs": {"capacity.budget.bytes": "100"}})
    try:
        wait_for("the threshold", lambda: "capacity" in drill.problems())
        cause = "rejected at the capacity threshold on broker 2"
        overview, output = check_outage(drill, cause, ("capacity-threshold", "2"))
        assert int(tile(overview, "Producers blocked")) >= 1
        assert "capacity.budget.bytes" in output
    finally:
        drill.api("PATCH", "/brokers/2/configs", {"configs": {"capacity.budget.bytes": None}})


@pytest.mark.long
def test_a_failed_log_directory_is_named(drill: Drill) -> None:
    broker = drill.cluster[3]
    disks = map(Path, broker.settings["log.dirs"].split(","))
    disk = next(each for each in disks if (each / "single-2").exists())
    away = disk.rename(disk.with_suffix(".away"))
    try:
        drill.cluster.create("trigger", replica_assignment=[[1, 3], [1, 3]])
        wait_for("the failure", lambda: {"log_directories", "producers"} <= drill.problems().keys())
        cause = "A log directory has failed on broker 3"
        _, output = check_outage(drill, cause, ("failed-log-directories", "3"))
        assert str(disk) in output and "brokers" not in drill.problems()
    finally:
        broker.kill()
        away.rename(disk)
        drill.lingering.add("records-lost")  # the disk has the only replica of single-2


@pytest.mark.long
def test_pages_and_alarms_work_without_zookeeper(drill: Drill) -> None:
    drill.api("PATCH", "/topics/single/configs", {"configs": {"retention.ms": "86400123"}})
    # Only its own broker caches the overrides of each of these topics.
    for broker in (1, 2, 3):
        drill.cluster.create(f"on-{broker}", replica_assignment=[[broker]], retention_ms="86400456")
    drill.zookeeper.stop()
    cause = "ZooKeeper is unreachable from brokers 1, 2, 3"
    wait_for(cause, lambda: drill.problems().get("zookeeper", {}).get("summary") == cause)
    overview, _ = check_outage(drill, cause, ("zookeeper-unreachable",))
    assert tile(overview, "Offline partitions") == "?"
    assert tile(overview, "Total lag") == f"{TOTAL_LAG:,}"
    assert "ZooKeeper is not responding" in drill.load("/topics").text
    assert "86400123" in drill.load("/api/v1/topics/single/configs").text
    for broker in (1, 2, 3):
        assert "86400456" in drill.load(f"/api/v1/topics/on-{broker}/configs").text
    assert re.search(r"^kavka_zookeeper_connected 0", drill.load("/metrics").text, re.MULTILINE)

    drill.cluster[3].kill()  # without ZooKeeper, it stays in the metadata
    _, output = drill.doctor()
    assert "Broker 3 is down" in output and "probably just stopped" in output
    assert "advertised.listeners" not in output
    if drill.is_timed:
        check_outage(drill, "Broker 3 is down", ("broker-down", "3"))


@pytest.mark.long
def test_a_console_that_starts_without_zookeeper_accepts_a_login(tmp_path: Path) -> None:
    with running_zookeeper(tmp_path / "zookeeper") as zookeeper:
        settings = {
            **secured.settings(["alice"]),
            "super.users": "User:ANONYMOUS;User:alice",
            "broker.id": "1",
            "log.level": "DEBUG",
            "zookeeper.connect": zookeeper.chroot(),
            "management.listener": f"127.0.0.1:{free_port()}",
        }
        with running_broker(tmp_path / "data", settings) as broker:
            wait_for("the copy of the console's data", lambda: "Copied znodes" in broker.log())
            zookeeper.stop()
            browser = Browser(broker.console)
            login = {"name": "alice", "password": secured.secret("alice")}
            assert browser.send("POST", "/api/v1/session", login).status < 300
            assert "ZooKeeper is unreachable from broker 1" in browser.get("/").text
            for path in ("/tasks", "/alarms", "/alarms/channels", "/access/users"):
                assert browser.get(path).status in (200, 303), path
            broker.kill()
