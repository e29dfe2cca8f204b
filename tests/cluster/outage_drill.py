"""The cluster, data and probes of the outage drill."""

import http.client
import itertools
import json
import re
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Consumer, Producer, TopicPartition
from kazoo.client import KazooClient

from kavka.management.application import page_routes
from tests.cluster.kafka_cluster import Cluster, Member
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.zookeeper import ZooKeeper, running_zookeeper

GROUPS = [f"group-{number}" for number in range(6)]
RECORDS = 100  # in each partition of the topic "single", none of them consumed
TOTAL_LAG = len(GROUPS) * 3 * RECORDS

# Both alarms are raised from the start. A lag that omitted one broker's share would clear them.
_LAG_RULES = {
    "total-lag": ("group_msgs", TOTAL_LAG - 1),
    "group-lag": ("consumer_messages_remained", 3 * RECORDS - 1),
}
_PARAMETERS = {
    "broker": ["2", "3"],
    "topic": ["single"],
    "group": GROUPS[:3],  # one for each coordinator
    "partition": ["0"],
    "offset": ["0"],
    "listener": ["PLAINTEXT"],
}
_NOT_READING = ("/static/{name}", "/brokers/{broker}/diagnosis")  # the latter measures for 3 s


def page_paths() -> list[str]:
    """Return the path of every console page, with each of the sample values for its parameters."""
    paths = []
    for route in page_routes():
        if route.method == "GET" and route.path not in _NOT_READING:
            names = re.findall(r"{(\w+)}", route.path)
            for values in itertools.product(*(_PARAMETERS.get(name, ["1"]) for name in names)):
                paths.append(route.path.format(**dict(zip(names, values, strict=True))))
    return [f"{path}?at=0:0" if path.endswith("/messages:table") else path for path in paths]


class Page(NamedTuple):
    status: int
    text: str
    seconds: float


class Drill:
    """Three brokers, of which broker 1 has the console and is never made to fail."""

    def __init__(self, zookeeper: ZooKeeper, cluster: Cluster, notifications: list[dict]) -> None:
        self.zookeeper = zookeeper
        self.cluster = cluster
        self.notifications = notifications
        self.browser = Browser(cluster[1].console)
        self.is_timed = False
        # The ISR alarm is evaluated only once a minute, and a past crash stands for ten.
        self.lingering = {"in-sync-set-shrinks", "broker-crashed"}

    def api(self, method: str, path: str, body: object = None):
        response = self.browser.send(method, f"/api/v1{path}", body)
        assert response.status < 300, response.text
        return response.json if response.text else None

    def load(self, path: str) -> Page:
        began = time.monotonic()
        url = self.browser.url
        with closing(http.client.HTTPConnection(url.hostname, url.port, timeout=60)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            is_stream = response.headers.get_content_type() == "text/event-stream"
            text = "" if is_stream else response.read().decode()
        return Page(response.status, text, time.monotonic() - began)

    def problems(self) -> dict[str, dict]:
        """Return the health checks that found a problem, by name."""
        checks = self.api("GET", "/health")["checks"]
        return {name: c for name, c in checks.items() if c["state"] in ("warning", "critical")}

    def evaluate(self) -> set[tuple[str, ...]]:
        """Evaluate the alarms, wait for the notifications, and return the raised alarms."""

        def notified() -> set[tuple[str, ...]] | None:
            self.api("POST", "/alarms:evaluate")
            alarms = self.api("GET", "/alarms")["open"]
            raised = {_identity(each) for each in alarms if each["state"] == "raised"}
            latest = {_identity(each): each["event"] for each in list(self.notifications)}
            sent = {alarm for alarm, event in latest.items() if event == "raised"}
            return raised if raised == sent else None

        return _poll("the notifications", notified)

    def doctor(self) -> tuple[int, str]:
        done = kavka(self.cluster[1], "doctor")
        return done.returncode, done.stdout

    def recover(self) -> None:
        """Start whatever has been stopped, and wait until all alarms of the outage have cleared."""
        if self.zookeeper.process is None:
            self.zookeeper.start()
        for member in self.cluster.members.values():
            if not member.running:
                member.start()
        _poll("a healthy cluster", lambda: self.api("GET", "/health")["state"] == "ok")

        def only_lag_alarms() -> bool:
            return {rule for rule, *_ in self.evaluate()} - self.lingering == {*_LAG_RULES}

        _poll("the alarms to clear", only_lag_alarms)

    def controller(self) -> Member:
        """Return the controller, after moving that role away from broker 1 if necessary."""
        while (controller := self.cluster.controller()).broker_id == 1:
            with closing(_connected(self.cluster)) as store:
                store.delete("/controller")
                wait_for("an election", lambda store=store: store.exists("/controller"))
                elected = json.loads(store.get("/controller")[0])["brokerid"]
                store.stop()
            wait_for("metadata", lambda e=elected: self.cluster.controller().broker_id == e)
        return controller

    def other_broker(self) -> Member:
        """Return a broker that is neither the controller nor broker 1."""
        return self.cluster[3 if self.cluster.controller().broker_id == 2 else 2]


def _poll[T](what: str, condition: Callable[[], T]) -> T:
    """Work like ``wait_for``, but at a pace that suits conditions that are costly to check."""
    return wait_for(what, lambda: condition() or time.sleep(0.3), 60)


def _connected(cluster: Cluster):
    store = KazooClient(cluster.connect)
    store.start()
    return store


def _identity(alarm: dict) -> tuple[str, ...]:
    return alarm["rule"], *alarm["series"].values()


@contextmanager
def _webhook(received: list[dict]) -> Iterator[str]:
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            received.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(204)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", free_port()), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()


def _add_data(cluster: Cluster) -> None:
    cluster.create("replicated", min_insync_replicas="2")
    cluster.create("single", replica_assignment=[[1], [2], [3]])
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    for topic, partition, _ in itertools.product(
        ("replicated", "single"), range(3), range(RECORDS)
    ):
        producer.produce(topic, b"value", partition=partition)
    assert producer.flush(60) == 0
    for group in GROUPS:
        with closing(Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": group})) as c:
            c.commit(offsets=[TopicPartition("single", p, 0) for p in range(3)], asynchronous=False)


def _add_alarms(drill: Drill, url: str) -> None:
    drill.api("PUT", "/channels/hook", {"name": "hook", "target": {"kind": "webhook", "url": url}})
    # The state of the machine that runs the test is not part of the drill.
    for name, rule in drill.api("GET", "/alarm-rules")["rules"].items():
        if rule["figure"].endswith(("_usage", "_load")):
            drill.api("PUT", f"/alarm-rules/{name}", {**rule, "enabled": False})
    for name, (metric, threshold) in _LAG_RULES.items():
        rule = {"figure": metric, "comparison": ">", "threshold": threshold, "periods": 1}
        drill.api("PUT", f"/alarm-rules/{name}", {"name": name, **rule})


@contextmanager
def running_drill(directory: Path, settings: Mapping[str, str] | None) -> Iterator[Drill]:
    """Run the drill's cluster with the usual test settings and ``settings``, or with defaults."""
    notifications: list[dict] = []
    with running_zookeeper(directory / "zookeeper") as zookeeper, _webhook(notifications) as url:
        cluster = Cluster(zookeeper, directory, 0, settings)
        if settings is None:
            cluster.settings = {"zookeeper.connect": cluster.connect}
            # The pages are slowest while a frozen broker is still registered.
            cluster.settings["fast.failover.timeout.ms"] = "18000"
        for number in (1, 2, 3):
            disks = ",".join(str(directory / f"disk-{number}{letter}") for letter in "ab")
            console = f"127.0.0.1:{free_port()}" if number == 1 else ""
            cluster.add(number, {"log.dirs": disks, "management.listener": console})
        try:
            cluster[2].start()  # becomes the controller
            for number in (1, 3):
                cluster[number].launch()
            for number in (1, 3):
                cluster[number].await_ready()
            cluster.wait_for_brokers(cluster.members)
            _add_data(cluster)
            drill = Drill(zookeeper, cluster, notifications)
            _add_alarms(drill, url)
            yield drill
        finally:
            cluster.stop()
