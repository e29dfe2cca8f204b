"""The console's default retention on brokers that differ."""

import pytest

from tests.cluster.kafka_cluster import LASTING_SESSIONS, Cluster
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.console_forms import open_form
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

HOUR = 3_600_000
SECOND = "/api/v1/topics/second"


@pytest.fixture
def brokers(zookeeper, tmp_path):
    cluster = Cluster(zookeeper, tmp_path, 0, LASTING_SESSIONS)
    first = cluster.add(1, ANYWHERE)
    second = cluster.add(2)
    try:
        cluster.start()
        for name, replicas in (("first", [1]), ("second", [2]), ("both", [2, 1])):
            cluster.create(name, replica_assignment=[replicas])
        yield first, second
    finally:
        cluster.stop()


def test_topics_show_their_brokers_retention_until_the_cluster_has_one(brokers) -> None:
    browser = Browser(brokers[0].console)

    def shown() -> dict[str, tuple[int, bool]]:
        rows = browser.get("/api/v1/topics").json["items"]
        return {e["name"]: (e["retention_ms"] // HOUR, e["retention_varies"]) for e in rows}

    override = {"configs": {"log.retention.ms": str(HOUR)}}
    browser.send("PATCH", "/api/v1/brokers/1/configs", override)
    uneven = {"first": (1, False), "second": (72, False), "both": (1, True)}
    wait_for("each topic's retention", lambda: shown() == uneven)
    assert browser.get("/topics").text.count("more on some brokers") == 1
    form = open_form(browser, "/topics:retention")
    assert "removes the override of broker 1" in form.submit(value="7")
    assert shown() == uneven
    assert "Changes saved" in form.submit(value="7", sure="yes")
    wait_for("one retention", lambda: set(shown().values()) == {(168, False)})

    brokers[1].stop()
    wait_for("the leader's loss", lambda: '"leader":null' in browser.get(SECOND).text)
    lower = {"retention_ms": HOUR}
    effects = browser.send("PUT", "/api/v1/topics:retention?dry_run=true", lower).json
    assert effects["unavailable"] == [2]
    assert effects["losses"] == [{"topic": "second", "records": None}]
