"""Public addresses of three brokers, and certificate rotation under load."""

import ssl
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient

from tests.cluster.kafka_cluster import Cluster
from tests.cluster.metadata import read_metadata
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.console_api import CERTIFICATES, task_of, upload
from tests.support.forwarder import Forwarder
from tests.support.tls_broker import generate, values
from tests.support.zookeeper import ZooKeeper

MEMBERS = (1, 2, 3)
SETTINGS = {
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,REPLICATION:SSL,CLIENTS:SSL",
    "inter.broker.listener.name": "REPLICATION",
    "listener.name.replication.ssl.client.auth": "required",
}
TOPIC = "orders"


@pytest.fixture(scope="module")
def cluster(zookeeper: ZooKeeper, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("replaced")
    generate(directory / "old", "--host", "127.0.0.1")
    tls = values(directory / "old" / "server.tls.properties")
    made = Cluster(zookeeper, directory, 0, {**SETTINGS, **tls})
    for broker_id in MEMBERS:
        listeners = ",".join(
            f"{name}://127.0.0.1:{free_port()}" for name in ("REPLICATION", "CLIENTS", "PLAINTEXT")
        )
        console = "127.0.0.1:0" if broker_id == 1 else ""
        made.add(broker_id, {"listeners": listeners, "management.listener": console})
    try:
        yield made.start()
    except BaseException:
        print(made.logs())
        raise
    finally:
        made.stop()


def test_public_access_has_an_address_for_each_broker(cluster: Cluster) -> None:
    console = Browser(cluster[1].console, ssl._create_unverified_context())
    addresses = {str(broker_id): f"127.0.0.1:{free_port()}" for broker_id in MEMBERS}
    path = "/api/v1/public-access"
    some = {"enabled": True, "addresses": {"1": addresses["1"]}}
    rejected = console.send("PUT", path, some).json["error"]
    assert rejected["message"] == "Brokers without an address: 2, 3"
    task = console.send("PUT", path, {"enabled": True, "addresses": addresses}).json
    assert task_of(console, task)["state"] == "success"

    def advertised(address: str) -> set[str]:
        found = read_metadata(int(address.rpartition(":")[2]))
        return set(found.brokers.values()) if found else set()

    for address in addresses.values():
        wait_for("all addresses", lambda at=address: advertised(at) == set(addresses.values()))
    assert (
        len(AdminClient({"bootstrap.servers": addresses["1"]}).list_topics(timeout=30).brokers) == 3
    )
    probes = console.request("POST", "/api/v1/listeners/PUBLIC_PLAIN:probe").json["probes"]
    assert [each["good"] for each in probes] == [True, True, True]
    with Forwarder() as wrong:
        wrong.forward_to(int(addresses["2"].rpartition(":")[2]))
        path = "/api/v1/listeners/PUBLIC_PLAIN"
        moved = {**addresses, "1": f"127.0.0.1:{wrong.port}"}
        task = console.send("PUT", f"{path}/addresses", {"addresses": moved}).json
        assert task_of(console, task)["state"] == "success"
        probes = console.request("POST", f"{path}:probe").json["probes"]
    assert [each["broker"] for each in probes if not each["good"]] == [1]
    assert probes[0]["detail"] == "this address reaches broker 2 instead of broker 1"


@pytest.mark.long
def test_certificate_rotation_under_load_loses_nothing_and_needs_no_client_change(
    cluster: Cluster, tmp_path: Path
) -> None:
    old = cluster.directory / "old"
    generate(tmp_path / "new", "--host", "127.0.0.1")
    trust = tmp_path / "both.pem"
    trust.write_bytes(b"".join((e / "ca.crt").read_bytes() for e in (old, tmp_path / "new")))
    ports = {
        broker_id: int(cluster[broker_id].settings["listeners"].split(",")[1].rpartition(":")[2])
        for broker_id in MEMBERS
    }
    client = {
        "bootstrap.servers": ",".join(f"127.0.0.1:{port}" for port in ports.values()),
        "security.protocol": "ssl",
        "ssl.ca.location": str(trust),
    }
    cluster.create(TOPIC, partitions=3, replicas=3, min_insync_replicas="2")
    failed, read, done = [], [], threading.Event()
    sent = 0

    def consume() -> None:
        settings = {"group.id": "billing", "auto.offset.reset": "earliest"}
        consumer = Consumer({**client, **settings})
        consumer.subscribe([TOPIC])
        while not (done.is_set() and len(read) >= sent):
            message = consumer.poll(0.2)
            if message is not None and not message.error():
                read.append(int(message.value()))
        consumer.close()

    reader = threading.Thread(target=consume, daemon=True)
    reader.start()
    # Without idempotence, records in flight would be duplicated when a leader stops.
    producer = Producer({**client, "enable.idempotence": True, "linger.ms": 5})

    def send(count: int) -> None:
        nonlocal sent
        for _ in range(count):
            producer.produce(
                TOPIC, str(sent), on_delivery=lambda error, _: error and failed.append(error)
            )
            sent += 1
        producer.poll(0)

    def serials() -> set[str]:
        return {ssl.get_server_certificate(("127.0.0.1", port)) for port in ports.values()}

    before = serials()
    console = Browser(cluster[1].console, ssl._create_unverified_context())
    response = upload(
        console,
        "PUT",
        CERTIFICATES,
        key_store=(tmp_path / "new" / "server.keystore.jks").read_bytes(),
        key_store_password=values(tmp_path / "new" / "server.tls.properties")[
            "ssl.keystore.password"
        ],
        trust_store=(tmp_path / "new" / "client.truststore.jks").read_bytes(),
        trust_store_password="dms@kafka",
    )
    assert response.status == 200, response.text

    def replaced() -> bool:
        send(50)
        time.sleep(0.3)  # constant handshakes would starve the console, which has a low priority
        return not before & serials()

    wait_for("new certificates everywhere", replaced)
    assert task_of(console, response.json["task"])["state"] == "success"
    send(50)
    cluster[3].stop()  # reconnections now use the new certificates on both sides
    send(50)
    cluster.wait_for_brokers({1, 2})  # the console learns from the metadata that a broker is down
    down = upload(console, "PUT", CERTIFICATES, key_store=b"x")
    assert (down.status, "Broker 3 is down" in down.text) == (409, True)
    cluster[3].start()
    send(50)
    cluster.wait_for_isr(TOPIC, 3)
    assert producer.flush(30) == 0
    done.set()
    reader.join(60)
    assert failed == []
    assert sorted(read) == list(range(sent))
