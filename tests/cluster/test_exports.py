"""Users who may read a topic can download its export from any broker's console."""

from pathlib import Path

import pytest

from kavka.config.limits import EXPORT_CHUNK_BYTES
from tests.cluster.kafka_cluster import SETTINGS, Cluster
from tests.support import secured
from tests.support.admin import produce_numbers
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.browser import Browser
from tests.support.console_api import ended
from tests.support.console_pages import submit
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

MESSAGES = 6_000  # enough for several chunks


def logged_in(broker: BrokerProcess, user: str) -> Browser:
    made = Browser(broker.console)
    submit(made, "/login", name=user, password=secured.secret(user))
    return made


def test_an_export_is_relayed_from_the_broker_that_stores_it(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    cluster = Cluster(zookeeper, tmp_path, 0, SETTINGS)
    for broker_id in (1, 2):
        own = {**secured.settings(["alice"]), "management.listener": "127.0.0.1:0"}
        own["super.users"] += ";User:ANONYMOUS"  # the brokers themselves
        cluster.add(broker_id, own)
    try:
        cluster.start()
        cluster.create("orders", partitions=1, replicas=2)
        produce_numbers(cluster, "orders", MESSAGES)
        owner, relay = (logged_in(cluster[each], secured.ADMIN) for each in (1, 2))
        made = owner.send("POST", "/api/v1/exports", {"topic": "orders"}).json
        task = ended(owner, made["id"])
        assert (task["state"], task["broker"]) == ("success", 1)
        size, file = task["result"]["bytes"], task["download"]
        assert size > 2 * EXPORT_CHUNK_BYTES

        own, relayed = owner.get(file), relay.get(file)
        assert (relayed.status, relayed.text) == (200, own.text)
        assert len(relayed.text.splitlines()) == MESSAGES
        tag = relayed.headers["etag"]
        rest = owner.get(file, range=f"bytes={size - 9}-", if_range=tag)
        assert (rest.status, rest.text) == (206, own.text[-9:])

        alice = logged_in(cluster[2], "alice")
        assert relay.send("PUT", "/api/v1/roles/alice", {"role": "viewer"}).status == 204
        wait_for("her role", lambda: alice.get(f"/api/v1/tasks/{made['id']}").status == 200)
        rejected = alice.get(file)
        assert rejected.json["error"]["code"] == "TOPIC_AUTHORIZATION_FAILED"

        assert f'href="{file}"' in relay.get("/tasks").text
        cluster[1].kill()
        wait_for("the end of the broker", lambda: "is down" in relay.get("/tasks").text, 30)
        away = relay.get(file)
        assert (away.status, away.json["error"]["code"]) == (503, "BROKER_NOT_AVAILABLE")
    except BaseException:
        print(cluster.logs())
        raise
    finally:
        cluster.stop()
