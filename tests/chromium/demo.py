"""A three-broker instance with the topics, consumers and traffic of a small web shop.

``python -m tests.chromium.demo`` runs it until Ctrl+C, for working on the console.
"""

import json
import math
import random
import signal
import ssl
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

from kavka.management.instances import operations
from kavka.management.instances.home import Folder, Home
from kavka.management.instances.security import Login
from tests.chromium.session import PASSWORD, client_settings
from tests.instances.conftest import end_all, finish, free_ports
from tests.support.browser import Browser

WEEK_MS = str(7 * 86_400_000)
TOPICS = {  # partitions, messages per second, settings
    "orders": (6, 40, {"retention.ms": WEEK_MS, "min.insync.replicas": "2"}),
    "payments": (3, 25, {"min.insync.replicas": "2"}),
    "page-views": (6, 160, {"retention.ms": "86400000"}),
    "shipments": (3, 8, {"retention.ms": WEEK_MS}),
    "inventory": (3, 12, {"cleanup.policy": "compact"}),
    "customers": (3, 1, {"cleanup.policy": "compact"}),
    "orders.dead-letter": (1, 0, {}),
}
GROUPS = {  # topics, and the mean number of seconds that the group is behind
    "billing": (("orders", "payments"), 2),
    "fraud-check": (("payments",), 1),
    "analytics": (("page-views", "orders"), 8),
    "warehouse": (("orders", "inventory"), 3),
}
CITIES = ("Brno", "Lisbon", "Osaka", "Nairobi", "Toronto", "Chengdu")


def _message(topic: str, number: int, pick: random.Random) -> tuple[str, dict]:
    """Return the key and the value of a topic's next message."""
    customer, sku = f"c-{pick.randrange(1000, 9999)}", f"SKU-{pick.randrange(100, 400)}"
    order, amount = f"o-{480_000 + number}", round(pick.uniform(5, 240), 2)
    match topic:
        case "orders":
            return order, {
                "order": order,
                "state": pick.choice(("placed", "paid", "paid", "shipped")),
                "total": amount,
                "currency": "EUR",
                "gift": pick.random() < 0.1,
                "customer": {"id": customer, "city": pick.choice(CITIES)},
                "items": [{"sku": sku, "quantity": pick.randint(1, 3)}],
            }
        case "payments":
            return order, {"order": order, "amount": amount, "method": "card"}
        case "inventory":
            return sku, {"sku": sku, "in_stock": pick.randrange(500)}
        case "page-views":
            return customer, {"path": f"/products/{sku}", "load_ms": pick.randrange(40, 900)}
    return customer, {"customer": customer, "city": pick.choice(CITIES)}


def _configure(folder: Folder) -> None:
    """Create the topics, users, a quota, a channel and an export."""
    trust = ssl.create_default_context(cafile=client_settings(folder)["ssl.ca.location"])
    console = Browser(folder.read().consoles[0], trust)

    def api(method: str, path: str, body: object = None) -> object:
        response = console.send(method, f"/api/v1{path}", body)
        assert response.status < 300, response.text
        return response.json if response.text else None

    api("POST", "/session", {"name": "alice", "password": PASSWORD})
    topics = [
        {"name": name, "partitions": partitions, "replicas": 3, "configs": configs}
        for name, (partitions, _, configs) in TOPICS.items()
    ]
    api("POST", "/topics", {"topics": topics})
    for user, role in (("billing-service", "operator"), ("grafana", "viewer")):
        api("PUT", f"/users/{user}", {"password": PASSWORD})
        api("PUT", f"/roles/{user}", {"role": role})
    quota = {"entity": {"user": "billing-service"}, "values": {"consumer_byte_rate": 10 << 20}}
    api("PUT", "/quotas", quota)
    api("PUT", "/channels/log", {"name": "Broker log", "target": {"kind": "log"}})
    api("POST", "/exports", {"topic": "orders.dead-letter"})
    # Other work on the machine must not make the demo cluster look unhealthy.
    rule = api("GET", "/alarm-rules")["rules"]["cpu-core-load"]
    api("PUT", "/alarm-rules/cpu-core-load", {**rule, "enabled": False})


def _run_traffic(client: dict, stop: threading.Event) -> None:
    """Produce at slowly changing rates, and consume with commits that trail a little."""
    pick = random.Random(1)
    producer = Producer({**client, "client.id": "shop-backend", "linger.ms": 200})
    consumers = {}
    for group, (topics, _) in GROUPS.items():
        settings = {"group.id": group, "client.id": f"{group}-1", "auto.offset.reset": "earliest"}
        tuning = {"enable.auto.commit": False, "fetch.min.bytes": 1 << 20}
        consumers[group] = Consumer({**client, **settings, **tuning, "fetch.wait.max.ms": 1000})
        consumers[group].subscribe(list(topics))
    with closing(Consumer({**client, "group.id": "nightly-report"})) as idle:
        offsets = [TopicPartition("customers", index, 0) for index in range(TOPICS["customers"][0])]
        idle.commit(offsets=offsets, asynchronous=False)
    number = 0
    while not stop.wait(1):
        now = time.time()
        for phase, (topic, (_, rate, _)) in enumerate(TOPICS.items()):
            load = 1 + 0.3 * math.sin(now / 70 + phase) + 0.12 * math.sin(now / 13)
            for _ in range(round(rate * load * pick.uniform(0.8, 1.2))):
                number += 1
                key, value = _message(topic, number, pick)
                headers = {"source": "shop-backend", "trace-id": f"{pick.getrandbits(64):016x}"}
                producer.produce(topic, json.dumps(value), key, headers=headers)
        producer.poll(0)
        for group, consumer in consumers.items():
            if pick.random() < 1 / GROUPS[group][1] and consumer.consume(100_000, 0):
                consumer.commit()
    for consumer in consumers.values():
        consumer.close()


@contextmanager
def running_demo() -> Iterator[str]:
    """Start the instance, and yield the URL of a console where alice can log in."""
    with tempfile.TemporaryDirectory() as directory:
        home = Home(Path(directory))
        spec = operations.InstanceSpec(name="web-shop", login=Login("alice", PASSWORD))
        folder = operations.create(home, spec, "alice", port=free_ports(3))
        stop = threading.Event()
        try:
            finish(folder)
            _configure(folder)
            traffic = threading.Thread(target=_run_traffic, args=(client_settings(folder), stop))
            traffic.start()
            try:
                yield folder.read().consoles[0]
            finally:
                stop.set()
                traffic.join()
        finally:
            end_all(home)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with running_demo() as url, suppress(KeyboardInterrupt):
        print(f"Log in at {url} as alice, with the password {PASSWORD}", flush=True)
        signal.pause()
