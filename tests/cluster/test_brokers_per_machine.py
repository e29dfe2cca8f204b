"""One ``kavka serve`` that runs several brokers."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress

import psutil
import pytest
from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from prometheus_client.parser import text_string_to_metric_families

from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from tests.cluster.metadata import read_metadata
from tests.support.broker_process import BrokerProcess, free_port, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.volumes import mounted
from tests.support.wire import WireClient

pytestmark = pytest.mark.cluster

COUNT = "brokers.per.machine"
IN_SYNC = "/readyz/in-sync"
OFFSETS = "__consumer_offsets"


class Machine(BrokerProcess):
    fork_console = False

    def __init__(self, directory, connect, broker_id):
        self.first_port = free_port(100, 200)
        settings = {
            "zookeeper.connect": connect,
            "broker.id": str(broker_id),
            "listeners": f"PLAINTEXT://127.0.0.1:{self.first_port}",
            "management.listener": f"127.0.0.1:{free_port()}",
        }
        super().__init__(directory / f"data-{broker_id}", settings)

    def run(self, count):
        self.settings[COUNT] = str(count)
        return self.start()

    def refusal(self, count):
        """Return the last line of a start that must fail."""
        self.settings[COUNT] = str(count)
        self.launch()
        assert self.process.stdout.readline() == ""
        assert self.process.wait(60) == 1
        self.kill()
        return self.log().splitlines()[-1]

    def brokers(self):
        found = {}
        for child in psutil.Process(self.pid).children():
            with suppress(psutil.Error, IndexError):  # it is exiting
                found[int(child.cmdline()[-1])] = child
        return found

    def create(self, topic, *assignment):
        admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})
        new = NewTopic(topic, len(assignment), replica_assignment=list(assignment))
        admin.create_topics([new])[topic].result(60)

    def registered(self):
        admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})
        return {id_: each.port for id_, each in admin.list_topics(timeout=60).brokers.items()}

    def status(self, path):
        return Browser(self.console).get(path).status


@pytest.fixture
def machine(zookeeper, tmp_path):
    """Return a function that creates a machine. All are in one cluster."""
    connect, created = zookeeper.chroot(), []

    def create(broker_id=1):
        created.append(Machine(tmp_path, connect, broker_id))
        return created[-1]

    yield create
    for each in created:
        if each.process is not None:
            with suppress(psutil.NoSuchProcess):  # after a failed start
                for child in each.brokers().values():
                    child.kill()
            each.kill()


def has_exited(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


def write(bootstrap, topic, partition):
    results = []
    producer = Producer({"bootstrap.servers": bootstrap, "log_level": 0})
    producer.produce(topic, b"x", partition=partition, on_delivery=lambda e, m: results.append(m))
    assert producer.flush(60) == 0 and results[0].error() is None
    return results[0].offset()


def test_a_broker_grows_into_two_that_are_supervised(machine):
    one = machine().start()
    one.create("old", [1])
    write(one.bootstrap, "old", 0)
    assert one.stop() == 0

    one.run(2)
    assert one.registered() == {1: one.first_port, 101: one.first_port + 100}
    assert write(one.bootstrap, "old", 0) == 1
    one.create("new", [101])
    write(one.bootstrap, "new", 0)
    assert (one.data_dir / ".brokers/101/new-0").is_dir()
    assert Browser(one.console).get(IN_SYNC).json["partitions_led"] == 2
    families = [*text_string_to_metric_families(Browser(one.console).get("/metrics").text)]
    samples = {family.name: family.samples for family in families}
    assert len(samples) == len(families)
    for name in ("kafka_server_replicamanager_leadercount", "dms_broker_alive"):
        assert {each.labels["broker"]: each.value for each in samples[name]} == {"1": 1, "101": 1}
    assert [each.value for each in samples["kafka_brokers"]] == [2]

    before = one.brokers()
    before[101].kill()
    assert (one.status(IN_SYNC), one.status("/livez")) == (503, 200)
    assert write(one.bootstrap, "new", 0) == 1
    wait_for("readiness", lambda: one.status(IN_SYNC) == 200)
    after = one.brokers()
    assert after[1] == before[1] and after[101] != before[101]

    one.kill()
    wait_for("the brokers to stop", lambda: all(map(has_exited, after.values())))
    assert (one.data_dir / ".brokers/101/.kafka_cleanshutdown").exists()
    assert "(broker 101 has 1)" in one.refusal(1)


@pytest.mark.long
def test_probes_wait_while_the_first_broker_is_restarted(machine):
    one = machine().run(2)
    first = one.brokers()[1]
    first.kill()
    wait_for("its end", lambda: has_exited(first))
    assert one.status("/livez") == 200
    wait_for("readiness", lambda: one.status(IN_SYNC) == 200)


@pytest.mark.long
def test_a_signal_to_every_process_is_a_clean_shutdown(machine):
    """systemd does that."""
    one = machine().run(3)
    for each in one.brokers().values():
        each.terminate()
    assert one.stop() == 0
    assert len([*one.data_dir.rglob(".kafka_cleanshutdown")]) == 3
    assert "Restarting" not in one.log()


@pytest.mark.long
def test_a_hung_broker_is_replaced_but_a_paused_machine_is_not(machine):
    one, two = machine(1).run(2), machine(2).run(2)
    paused = [psutil.Process(two.pid), *two.brokers().values()]
    hung = one.brokers()[101]
    for each in (*paused, hung):
        each.send_signal(signal.SIGSTOP)
    wait_for("the hung broker's end", lambda: has_exited(hung), 60)
    time.sleep(10)  # the pause must be longer than the limit, too
    for each in paused:
        each.resume()
    for each in (one, two):
        wait_for("readiness", lambda each=each: each.status(IN_SYNC) == 200)
    assert "Killing" not in two.log()


@pytest.mark.long
def test_the_count_can_fall_only_as_far_as_the_replicas_allow(machine):
    one = machine().run(3)
    one.create("t", [101])
    assert one.stop() == 0
    one.settings["brokers.per.machine.step"] = "50"
    assert "(broker 101 has 1)" in one.refusal(2)
    del one.settings["brokers.per.machine.step"]
    shutil.rmtree(one.data_dir / ".brokers")  # ZooKeeper knows them too
    one.run("auto")
    assert {1, 101} <= one.registered().keys()
    assert one.stop() == 0
    one.run(2)
    admin = AdminClient({"bootstrap.servers": one.bootstrap, "log_level": 0})
    with pytest.raises(KafkaException, match="INVALID_REPLICATION_FACTOR"):
        admin.create_topics([NewTopic("three", 1, 3)])["three"].result(60)  # 201 is unregistered


@pytest.mark.long
def test_clashes_are_refused_before_any_broker_starts(machine):
    other, one = machine(101).start(), machine(1)
    assert f"id 101, which belongs to the broker at {other.bootstrap}" in one.refusal(2)
    one.settings["broker.id"] = "2"
    with socket.create_server(("127.0.0.1", one.first_port + 100)):
        assert f":{one.first_port + 100} (Address already in use)" in one.refusal(2)
    one.settings["broker.id"] = "-1"
    assert "derives the ids from broker.id" in one.refusal(2)
    assert not one.data_dir.exists()


@pytest.mark.long
def test_logs_that_zookeeper_does_not_know_are_not_called_deletable(machine):
    """ZooKeeper may be empty, outdated or the wrong one."""
    one = machine()
    (one.data_dir / ".brokers/101/orders-0").mkdir(parents=True)
    (one.data_dir / ".brokers/201").mkdir()
    one.run(1)
    assert "can be deleted path=.brokers/201" in one.log()
    assert "can be deleted path=.brokers/101" not in one.log()
    assert "keep its directory" in one.log()


@pytest.mark.long
def test_the_id_of_a_retired_broker_can_go_to_another_machine(machine):
    one, other = machine(1).start(), machine(101)
    (one.data_dir / ".brokers/101").mkdir(parents=True)  # as a retired broker leaves it
    other.settings["listeners"] = f"PLAINTEXT://127.0.0.2:{other.first_port}"
    other.start()
    one.create("t", [101])
    assert one.stop() == 0
    assert one.run(1).registered().keys() == {1, 101}
    assert one.stop() == 0
    assert "id 101, which belongs to the broker at 127.0.0.2" in one.refusal(2)


@pytest.mark.long
def test_a_broker_that_cannot_start_stops_the_service(machine):
    one = machine()
    (one.data_dir / ".brokers/101").mkdir(parents=True)
    (one.data_dir / ".brokers/101/meta.properties").write_text("version=0\nbroker.id=5\n")
    one.refusal(2)
    assert "broker.id=101 does not match broker.id=5" in one.log()


@pytest.mark.long
def test_the_image_becomes_healthy_with_all_brokers_and_its_topics(zookeeper, tmp_path):
    port, ready = free_port(100, 200), tmp_path / "ready"
    variables = {
        "KAVKA_KAFKA_ENV": "true",
        "KAVKA_READY_FILE": str(ready),
        "KAVKA_DEFAULT_LOG_DIRS": str(tmp_path / "data"),
        "KAVKA_DEFAULT_MANAGEMENT_LISTENER": "",
        "KAFKA_ZOOKEEPER_CONNECT": zookeeper.chroot(),
        "KAFKA_BROKER_ID": "1",
        "KAFKA_LISTENERS": f"PLAINTEXT://127.0.0.1:{port}",
        "KAFKA_CREATE_TOPICS": "t:1:3",
        "KAVKA_CFG_BROKERS_PER_MACHINE": "3",
    }
    command = [sys.executable, "-m", "kavka", "serve"]
    with subprocess.Popen(command, env=os.environ | variables, stdout=subprocess.PIPE) as service:
        try:
            wait_for("health", ready.exists)
            # Ask the broker that created it, because the others learn of it a moment later.
            topic = read_metadata(port).topics["t"]
            assert sorted(topic.partitions[0].replicas) == [1, 101, 201]
            lines = [service.stdout.readline() for _ in range(4)]
            assert [b"is ready" in each for each in lines] == [True, True, True, False]
            assert b"Kafka Server started" in lines[3]
        finally:
            service.terminate()
    assert service.returncode == 0 and not ready.exists()


def on_own_machine(machine, number):
    created = machine(number)
    created.settings |= {"broker.machine": f"host{number}", "management.listener": ""}
    return created


def with_probation(created, seconds):
    """Shorten the time for which other machines must stay before they get internal topics."""
    hooks = created.data_dir.with_name("hooks")
    hooks.mkdir()
    (hooks / "sitecustomize.py").write_text(
        "from kavka.broker.cluster import internal_spread\n"
        f"internal_spread._PROBATION_SECONDS = {seconds}\n"
        "internal_spread._RETRY_SECONDS = 0.5\n"
    )

    def launch():
        settings = (f"--set={name}={value}" for name, value in created.settings.items())
        with created.log_path.open("a") as log:
            created.process = subprocess.Popen(
                [sys.executable, "-m", "kavka", "serve", *settings],
                env={**os.environ, "PYTHONPATH": str(hooks)},
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )

    created.launch = launch
    return created


def replicas_of(broker, topic):
    metadata = wait_for("metadata", lambda: read_metadata(broker.port))
    partitions = metadata.topics[topic].partitions
    return [partitions[index].replicas for index in sorted(partitions)]


def test_internal_topics_leave_the_first_machine_as_others_join(machine, tmp_path):
    one, two, three = (on_own_machine(machine, number) for number in (1, 2, 3))
    crowded = [1, 101, 201]
    with_probation(one, 1).run(3)
    for topic in ("orders", OFFSETS):
        one.create(topic, crowded, crowded)
    two.start()
    wait_for("two machines", lambda: replicas_of(one, OFFSETS) == [[1, 101, 2]] * 2)

    # What an operator moves back stays there.
    plan = tmp_path / "plan.json"
    back = {"topic": OFFSETS, "partition": 1, "replicas": crowded}
    plan.write_text(json.dumps({"version": 1, "partitions": [back]}))
    assert kavka(one, f"reassign --execute --wait --reassignment-json-file {plan}").returncode == 0
    three.start()
    wait_for("three machines", lambda: replicas_of(one, OFFSETS) == [[1, 3, 2], crowded])
    assert replicas_of(one, "orders") == [crowded] * 2


@pytest.mark.long
def test_an_internal_topic_that_gained_its_replicas_later_is_spread_too(machine):
    one, two = (on_own_machine(machine, number) for number in (1, 2))
    one.run(1).create(OFFSETS, [1])
    assert one.stop() == 0
    with_probation(one, 1).run(2)
    assert kavka(one, "cluster replicate --internal --replication-factor 2").returncode == 0
    two.start()
    wait_for("two machines", lambda: replicas_of(one, OFFSETS) == [[1, 2]])


@pytest.mark.long
def test_a_new_machine_gets_internal_topics_only_on_request_and_there_is_a_way_back(
    machine, tmp_path
):
    one, two = (on_own_machine(machine, number) for number in (1, 2))
    one.settings["min.insync.replicas"] = "2"
    one.run(2).create(OFFSETS, [1, 101])
    two.start()
    time.sleep(5)  # in which nothing must happen
    assert replicas_of(one, OFFSETS) == [[1, 101]]
    assert kavka(one, "cluster spread").returncode == 0
    wait_for("the move", lambda: replicas_of(one, OFFSETS) == [[1, 2]])

    two.stop()
    wait_for("the advice", lambda: "--broker-list 1,101 " in kavka(one, "doctor").stdout)
    _, commands = kavka(one, "cluster unregister --id 2").stderr.split("running brokers:")
    script = commands.replace("kavka reassign", f"{sys.executable} -m kavka reassign")
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)
    wait_for("the way back", lambda: replicas_of(one, OFFSETS) == [[1, 101]])


def test_an_empty_broker_takes_no_share_of_a_flavour(machine):
    def bandwidth(port):
        with WireClient(port) as client:
            return client.call(DescribeHealthRequest(), DescribeHealthResponse, 0).bandwidth

    one = on_own_machine(machine, 1)
    one.settings["instance.flavour"] = "100"
    one.run(2).create("old", [1])
    wait_for("the whole bandwidth", lambda: bandwidth(one.port) == 100_000_000, 5)
    assert bandwidth(one.port + 100) == 50_000_000
    one.create("new", [101])
    wait_for("half of it", lambda: bandwidth(one.port) == 50_000_000)


def test_a_shared_volume_loses_its_oldest_records(machine, tmp_path):
    one = on_own_machine(machine, 1)
    with mounted("tmpfs", tmp_path) as volume:
        one.settings |= {
            "log.dirs": str(volume),
            "log.segment.bytes": "1048576",
            "capacity.policy": "time_base",
            "capacity.threshold.percent": "50",
        }
        one.run(2)
        producer = Producer({"bootstrap.servers": one.bootstrap, "linger.ms": 0})
        for topic, broker, records in (("old", 1, 280), ("new", 101, 150)):
            one.create(topic, [broker])
            for _ in range(records):
                producer.produce(topic, bytes(100_000))
                assert producer.flush(60) == 0
        wait_for("the deletions", lambda: psutil.disk_usage(volume).percent < 50)
        assert one.stop() == 0
    assert "time_base topic=old" in one.log() and "time_base topic=new" not in one.log()
