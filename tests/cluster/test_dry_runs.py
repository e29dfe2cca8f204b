"""Dry runs of the routes that change something only with several brokers."""

from collections.abc import Iterator

import pytest

from kavka.protocol.records.batch import Record, build_batch
from tests.cluster.kafka_cluster import running_cluster
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.dry_runs import API, Change, check_routes
from tests.support.wire import WireClient
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_zookeeper]

THROTTLE = "leader.replication.throttled.replicas"


def test_no_route_moves_a_partition_in_a_dry_run(zookeeper, tmp_path) -> None:
    settings = {**ANYWHERE, "auto.leader.rebalance.enable": "false"}
    with running_cluster(zookeeper, tmp_path, settings=settings) as cluster:
        cluster.create("t", replica_assignment=[[1, 2]])
        with WireClient(cluster[1].port) as client:
            batch = build_batch([Record(0, -1, None, bytes(900_000), ())], base_offset=0)
            for _ in range(8):  # too much to copy at the throttled rate
                client.produce("t", batch)
        browser = Browser(cluster.controller().console)

        def get(path: str):
            return browser.get(f"{API}/{path}").json

        def state() -> dict[str, object]:
            (partition,) = get("topics/t")["partitions"]
            settings = get("topics/t/configs")["settings"]
            return {
                "leader": partition["leader"],
                "replicas": partition["replicas"],
                "moving": len(get("reassignments")["partitions"]),
                "throttle": next(each["value"] for each in settings if each["name"] == THROTTLE),
                "tasks": [each["id"] for each in get("tasks")["items"] if is_running(each)],
            }

        def settle(**expected: object) -> None:
            wait_for(str(expected), lambda: state() | expected == state())

        def changes() -> Iterator[Change]:
            yield Change("POST /reassignments:plan", {"topics": ["t"]}, changes_state=False)
            yield Change("POST /reassignments", plan(2, 1), same_response=False)
            settle(replicas=[2, 1], moving=0, tasks=[])
            yield Change("POST /elections", {})
            settle(leader=2)

            browser.send("PATCH", f"{API}/topics/t/configs", {"configs": {THROTTLE: "0:1"}})
            settle(throttle="0:1")
            yield Change("POST /reassignments:progress", plan(2, 1))

            for route in ("POST /reassignments:cancel", "POST /tasks/{task}:cancel"):
                slow = plan(2, 1, 3) | {"throttle": 1024}
                task = browser.send("POST", f"{API}/reassignments", slow).json["task"]
                settle(replicas=[2, 1, 3], moving=1)
                wait_for("the throttle", lambda: state()["throttle"])
                yield Change(route, {}, {"task": task})
                settle(replicas=[2, 1], moving=0, tasks=[], throttle="")

        check_routes(browser, "cluster", changes(), state)


def plan(*replicas: int) -> dict[str, object]:
    return {"partitions": [{"topic": "t", "partition": 0, "replicas": replicas}]}


def is_running(task: dict[str, object]) -> bool:
    return task["state"] == "executing"
