"""Reassignment plans that wait on a console page while the cluster changes."""

from tests.cluster.kafka_cluster import running_cluster
from tests.console.conftest import ANYWHERE
from tests.support.browser import Browser
from tests.support.console_api import API, ended
from tests.support.console_forms import form_in
from tests.support.console_pages import submit
from tests.support.zookeeper import needs_zookeeper

PAGE = "/reassignments"


@needs_zookeeper
def test_a_stale_plan_does_not_undo_a_newer_reassignment(zookeeper, tmp_path):
    with running_cluster(zookeeper, tmp_path, 2, ANYWHERE) as cluster:
        browser = Browser(cluster[1].console)
        cluster.create("t", replica_assignment=[[1]])

        def plan(**fields):
            page = submit(browser, PAGE, do="plan", topics="t", **fields).text
            return form_in(browser, PAGE, page.partition('id="moving"')[0])

        def replicas():
            for task in browser.get(f"{API}/tasks").json["items"]:
                assert ended(browser, task["id"])["state"] == "success"
            return sorted(browser.get(f"{API}/topics/t").json["partitions"][0]["replicas"])

        stale = plan(broker="2")
        assert "Reassignment started." in plan(replicas="2").submit()
        assert replicas() == [1, 2]
        assert "The replicas of t-0 changed" in stale.submit()
        assert replicas() == [1, 2]
