"""The image by itself: its commands, its health check and the data of earlier releases."""

import json
import re
import time

import pytest

from tests.containers import clients
from tests.containers.podman import IMAGE, is_healthy, podman, run, start
from tests.support.broker_process import wait_for
from tests.support.image import pinned_requirements

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("engine")]

CLIENT = {"bootstrap.servers": "localhost:9092"}


def test_the_documented_container_serves_scripts_and_stops_cleanly():
    start("--volume=kavka-data:/var/lib/kavka", command=["--set", "num.partitions=6"])

    def script(name, *arguments, **options):
        server = ("--bootstrap-server", "localhost:9092")
        return run("podman", "exec", "-i", "kavka", name, *server, *arguments, **options)

    script("/usr/bin/kafka-console-producer", "--topic", "a", input="hello\n")
    read = ("--topic", "a", "--from-beginning", "--max-messages", "1")
    assert "hello\n" in script("/opt/kafka/bin/kafka-console-consumer.sh", *read).stdout
    assert "PartitionCount: 6" in script("kafka-topics.sh", "--describe").stdout
    assert script("kafka-topics", "--create", "--topic", "a", check=False).returncode == 1
    podman("stop", "--time=120", "kavka")
    assert podman("inspect", "--format={{.State.ExitCode}}", "kavka") == "0"


def test_the_image_has_exactly_the_pinned_packages():
    freeze = ("pip", "freeze", "--no-cache-dir", "--exclude=kavka")
    frozen = podman("run", "--rm", "--no-healthcheck", IMAGE, *freeze)
    assert set(frozen.lower().replace("_", "-").splitlines()) == set(pinned_requirements())


def test_the_documented_operations(tmp_path):
    volume = f"--volume={tmp_path}:/var/lib/kavka:U"
    set_user = ("kavka", "users", "set", "manager")
    podman("run", "--rm", "-i", volume, IMAGE, *set_user, input="Correct-horse-42\n")
    start(volume, command=["--schema-registry"])
    podman("exec", "kavka", "cub", "sr-ready", "localhost", "8081", "60")
    describe = "kafka-configs --bootstrap-server localhost:9092 --describe --user manager"
    assert "SCRAM-SHA-512" in podman("exec", "kavka", *describe.split())
    assert run("podman", "run", "--rm", volume, IMAGE, check=False).returncode == 1


def test_commands_supply_the_port_and_the_rack():
    start(
        "--env=PORT_COMMAND=expr 9000 + 92",
        "--env=RACK_COMMAND=echo east",
        "--env=KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:_{PORT_COMMAND}",
    )
    script = ("kafka-broker-api-versions", "--bootstrap-server", "localhost:9092")
    assert re.match(r"localhost:9092 \(id: \d+ rack: east ", podman("exec", "kavka", *script))


def test_a_broker_that_hangs_is_unhealthy():
    start()
    podman("kill", "--signal=STOP", "kavka")
    # Each check runs a command in the container, so poll slowly.
    wait_for("the health check to fail", lambda: time.sleep(3) or not is_healthy("kavka"))
    podman("kill", "--signal=CONT", "kavka")
    wait_for("the health check to pass", lambda: is_healthy("kavka"))


def test_an_ephemeral_broker_becomes_healthy():
    start(command=["--ephemeral"])
    clients.produce(CLIENT, b"first")
    assert clients.consume_one(CLIENT) == b"first"
    assert "bootstrap_servers" in json.loads(podman("logs", "kavka").splitlines()[-1])


@pytest.mark.parametrize("command", [[], ["sleep", "infinity"]], ids=["broker", "tools"])
def test_instances_and_fixtures_do_not_affect_the_health_check(command):
    def ready_file():
        return podman("exec", "kavka", "sh", "-c", 'cat "$KAVKA_READY_FILE"', check=False)

    start("--env=KAVKA_INSTANCES=/tmp/instances", command=command)
    before = ready_file()
    create = "kavka instance create a --brokers 1 --unit MB --port 19092"
    podman("exec", "kavka", *create.split())
    assert (ready_file(), is_healthy("kavka")) == (before, True)
    fixture = """
from kavka.testing import Kavka
with Kavka({"port": 0, "management.listener": ""}, folder="/tmp/fixture", process=True):
    pass
"""
    podman("exec", "kavka", "python", "-c", fixture)
    assert (ready_file(), is_healthy("kavka")) == (before, True)


def test_only_a_container_that_expects_no_broker_is_healthy_without_one():
    podman("run", "--detach", "--name=tools", IMAGE, "sleep", "infinity")
    wait_for("the health check", lambda: is_healthy("tools"))
    listeners = "--env=KAFKA_LISTENERS=PLAINTEXT://:9092"
    podman("run", "--detach", "--name=late", listeners, IMAGE, "sleep", "infinity")
    assert not is_healthy("late")


def test_data_in_the_anonymous_volume_of_an_earlier_container_is_found():
    # Earlier images ignored the volume. Compose hands the anonymous one to the next container.
    start("--volume=data:/var/lib/kafka/data", "--env=KAVKA_CFG_LOG_DIRS=/var/lib/kavka")
    clients.produce(CLIENT, b"first")
    podman("stop", "kavka")
    podman("rename", "kavka", "earlier")
    start("--volumes-from=earlier")
    assert clients.consume_one(CLIENT) == b"first"
    assert "not in the volume at /var/lib/kafka/data" in podman("logs", "kavka")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        # The pattern of confluentinc/kafka-images examples/confluent-kafka/docker-compose.yml
        (["--env=KAFKA_PROCESS_ROLES=controller", IMAGE], "cannot join a KRaft quorum"),
        (["--env=HOSTNAME_COMMAND=docker info | cat", IMAGE], "HOSTNAME_COMMAND failed"),
        ([IMAGE, "zookeeper-server-start.sh", "zoo.cfg"], "This image has no ZooKeeper"),
        (["--volume={directory}:/bitnami", IMAGE], "belongs to user 0"),
    ],
)
def test_a_definition_that_cannot_work_fails_with_its_cause(arguments, message, tmp_path):
    arguments = [each.format(directory=tmp_path) for each in arguments]
    done = run("podman", "run", "--rm", *arguments, check=False)
    assert done.returncode == 1
    assert message in done.stdout
