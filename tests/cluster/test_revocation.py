"""A user who is deleted through one broker loses access at another broker's console."""

import pytest

from kavka.client.admin.users import delete_user, set_password
from kavka.protocol.records.batch import Record, build_batch
from tests.cluster.kafka_cluster import LASTING_SESSIONS, running_cluster
from tests.support.admin import run_admin
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.secured import AUTHORIZER
from tests.support.wire import WireClient
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_zookeeper]

API = "/api/v1"
PASSWORD = "Nests-in-9-chimneys"
SETTINGS = {
    **LASTING_SESSIONS,
    "management.listener": "127.0.0.1:0",
    "authorizer.class.name": AUTHORIZER,
    "super.users": "User:ANONYMOUS;User:admin;User:bob",
}


def test_logins_survive_a_restart_but_end_with_their_user(zookeeper, tmp_path) -> None:
    with running_cluster(zookeeper, tmp_path, 2, settings=SETTINGS) as cluster:

        def log_in(name: str) -> Browser:
            run_admin(cluster[1], lambda client: set_password(client, name, PASSWORD))
            browser, body = Browser(cluster[1].console), {"name": name, "password": PASSWORD}
            wait_for("a login", lambda: browser.send("POST", f"{API}/session", body).status == 204)
            return browser

        def statuses() -> set[int]:
            consoles = [Browser(each.console) for each in cluster.running]
            by_token = {each.get(f"{API}/me", authorization=bearer).status for each in consoles}
            return by_token | {bob.get(f"{API}/me").status}

        admin, bob = log_in("admin"), log_in("bob")
        bearer = "Bearer " + bob.send("POST", f"{API}/tokens", {}).json["token"]
        cluster[2].stop()
        cluster[2].start()
        cluster.wait_for_brokers(cluster.members)
        assert statuses() == {200}

        cluster.create("t", replica_assignment=[[1]])
        with WireClient(cluster[1].port) as client:
            batch = build_batch([Record(0, -1, None, bytes(900_000), ())], base_offset=0)
            for _ in range(8):  # too much to copy at the throttled rate
                client.produce("t", batch)
        plan = {"partitions": [{"topic": "t", "partition": 0, "replicas": [2]}], "throttle": 1024}
        task = bob.send("POST", f"{API}/reassignments", plan).json["task"]
        wait_for("the move", lambda: admin.get(f"{API}/reassignments").json["partitions"])

        run_admin(cluster[2], lambda client: delete_user(client, "bob"))
        wait_for("the revocation", lambda: statuses() == {401})
        wait_for("the end", lambda: "credentials changed" in admin.get(f"{API}/tasks/{task}").text)
        assert admin.get(f"{API}/topics/t").json["partitions"][0]["replicas"] == [1]
        settings = admin.get(f"{API}/topics/t/configs").json["settings"]
        assert not any(each["value"] for each in settings if "throttled" in each["name"])
