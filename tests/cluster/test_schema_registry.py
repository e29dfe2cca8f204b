"""Concurrent writers on the schema registries of three brokers, while leaders are killed."""

import http.client
import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.kafka_cluster import Cluster
from tests.support.broker_process import free_port, wait_for
from tests.support.registry_client import RegistryClient, avro, versions

pytestmark = [pytest.mark.cluster, pytest.mark.long]

WRITERS = 20
SUBJECTS = [f"topic{number}-value" for number in range(4)]
SETTING = "schema.registry.listener"


def register(registries, first, subject, schema):
    """Try one broker after the other, as a client with several URLs does."""
    for attempt in range(first, first + 100):
        try:
            registry = registries[attempt % len(registries)]
            response = registry.send("POST", versions(subject), {"schema": schema})
        except OSError, http.client.HTTPException:
            continue
        if response.status == 200:
            return json.loads(response.data)
        assert response.status == 500, response.data
    raise AssertionError("no broker accepted the schema")


def test_ids_are_unique_and_nothing_acknowledged_is_lost(zookeeper, tmp_path):
    cluster = Cluster(zookeeper, tmp_path)
    for member in cluster.members.values():
        member.settings[SETTING] = f"127.0.0.1:{free_port()}"
    registries = [RegistryClient(f"http://{m.settings[SETTING]}") for m in cluster.members.values()]
    acknowledged, stop = {}, threading.Event()

    def write(writer):
        for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
            subject, schema = SUBJECTS[number % len(SUBJECTS)], avro(f"w{writer}n{number}")
            result = register(registries, writer, subject, schema)
            acknowledged[schema] = subject, result["version"], result["id"]

    def make_progress():
        target = len(acknowledged) + 60
        wait_for("more registrations", lambda: len(acknowledged) >= target, 60)

    try:
        cluster.start()
        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(write, each) for each in range(WRITERS)]
            try:
                for _ in range(2):
                    make_progress()
                    leader = cluster.leader("_schemas")
                    leader.kill()
                    make_progress()
                    leader.start()
                    cluster.wait_for_isr("_schemas", 3)
            finally:
                stop.set()
        for each in writers:
            each.result()
        for registry in registries:
            stored = {
                each["schema"]: (each["subject"], each["version"], each["id"])
                for offset in range(0, len(acknowledged) + 1, 1000)
                for each in registry.get(f"/schemas?offset={offset}")
            }
            assert stored == acknowledged
            for subject in SUBJECTS:
                numbers = registry.get(versions(subject))
                assert numbers == list(range(1, len(numbers) + 1))
        ids = sorted(schema_id for _, _, schema_id in acknowledged.values())
        assert ids == list(range(1, len(ids) + 1))
        print(len(ids), "schemas")
    finally:
        cluster.stop()
