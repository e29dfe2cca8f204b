"""Moves keep their directories and throttles while other things happen to the cluster."""

import json
import shlex
from contextlib import suppress

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic

from kavka.client.admin import disk_space, log_dirs, reassignment, throttles
from kavka.client.admin.configs import (
    Change,
    ConfigResource,
    Operation,
    alter_configs,
    describe_configs,
)
from kavka.client.admin.topics import delete_topics
from kavka.client.connection import ClusterClient
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.messages.k45_alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
)
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerUnavailable
from tests.cluster.kafka_cluster import LASTING_SESSIONS, Cluster
from tests.console.conftest import ANYWHERE
from tests.support.admin import run_admin
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka, run
from tests.support.round_trips import count_round_trips
from tests.support.volumes import mounted
from tests.support.wire import WireClient
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

RATE = "follower.replication.throttled.rate"
REPLICATE = "cluster replicate --all --replication-factor 2"
SMALL_BUDGET = {"capacity.budget.bytes": "4000000"}  # for one partition of 1 MB in each wave
TIME_BASE = {"capacity.policy": "time_base", "log.segment.bytes": "1048576"}


@pytest.fixture
def disks(tmp_path):
    (tmp_path / "b").mkdir()
    with mounted("tmpfs", tmp_path, 30) as a, mounted("tmpfs", tmp_path / "b", 30) as b:
        yield a, b


@pytest.fixture
def start(zookeeper, tmp_path):
    """Return a function that starts two brokers, each with its settings."""
    cluster = Cluster(zookeeper, tmp_path, 0, LASTING_SESSIONS)

    def start_with(first=None, second=None):
        cluster.add(1, first)
        cluster.add(2, second)
        return cluster.start()

    yield start_with
    cluster.stop()


def write(cluster, topic, megabytes):
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "batch.num.messages": 1})
    for _ in range(10 * megabytes):
        producer.produce(topic, bytes(100_000), partition=0)
    assert producer.flush(60) == 0


def create(cluster, broker, **megabytes):
    for topic, size in megabytes.items():
        cluster.create(topic, replica_assignment=[[broker]])
        write(cluster, topic, size)


def replicas(cluster, topic):
    return cluster.metadata(cluster.controller()).topics[topic].partitions[0].replicas


def plan(directory, topic, brokers, **more):
    path = directory / f"{topic}.json"
    entry = {"topic": topic, "partition": 0, "replicas": brokers, **more}
    path.write_text(json.dumps({"version": 1, "partitions": [entry]}))
    return f"reassign --reassignment-json-file {path}"


def is_throttled(cluster, resource):
    return "throttled" in kavka(cluster[1], f"configs describe {resource}").stdout


def after_each_submission(monkeypatch, action):
    """Await ``action(client, topics)`` whenever a command has started or cancelled moves."""
    send = ClusterClient.send_to_controller

    async def send_and_act(client, request, *arguments, **options):
        response = await send(client, request, *arguments, **options)
        if isinstance(request, AlterPartitionReassignmentsRequest):
            await action(client, [each.name for each in request.topics])
        return response

    monkeypatch.setattr(ClusterClient, "send_to_controller", send_and_act)


def with_uneven_disks(start, disks, first=None):
    """Return a cluster whose second broker would by itself put the topic t on its fuller disk."""
    cluster = start(first, {"log.dirs": f"{disks[0]},{disks[1]}"})
    (disks[0] / "other").write_bytes(bytes(20 << 20))
    create(cluster, 1, t=1)
    return cluster


@pytest.mark.parametrize("wait", [pytest.param("", marks=pytest.mark.long), "--wait"])
def test_a_replica_is_created_on_the_planned_disk(disks, start, tmp_path, wait):
    cluster = with_uneven_disks(start, disks)
    done = kavka(cluster[1], f"{plan(tmp_path, 't', [2])} --execute {wait}")
    assert (done.returncode, done.stderr) == (0, "")
    assert (disks[1] / "t-0").exists() and "Log directory move" not in cluster.logs()


@pytest.mark.long
def test_the_console_uses_the_planned_disk_and_removes_all_rates(disks, start):
    cluster = with_uneven_disks(start, disks, ANYWHERE)
    browser = Browser(cluster[1].console)
    body = {"partitions": [{"topic": "t", "partition": 0, "replicas": [2]}], "throttle": 10**9}
    task = browser.send("POST", "/api/v1/reassignments", body).json["task"]
    wait_for("its end", lambda: browser.get(f"/api/v1/tasks/{task}").json["state"] == "success")
    assert (disks[1] / "t-0").exists() and not is_throttled(cluster, "--broker 1")


@pytest.mark.long
def test_a_replica_reaches_its_disk_although_the_broker_restarts(disks, start, monkeypatch):
    cluster = with_uneven_disks(start, disks)
    request = log_dirs._move

    async def request_and_restart(*arguments):
        monkeypatch.setattr(log_dirs, "_move", request)
        results = await request(*arguments)
        cluster[2].stop()
        cluster[2].start()
        cluster.wait_for_brokers({1, 2})
        return results

    monkeypatch.setattr(log_dirs, "_move", request_and_restart)
    assert kavka(cluster[1], REPLICATE).returncode == 0
    assert (disks[1] / "t-0").exists() and "Log directory move completed" in cluster.logs()


@pytest.mark.long
def test_a_refused_directory_is_a_warning(disks, start, monkeypatch):
    async def deny(*_):
        raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)

    cluster = with_uneven_disks(start, disks)
    monkeypatch.setattr(log_dirs, "_move", deny)
    done = kavka(cluster[1], REPLICATE)
    assert done.returncode == 0 and "fuller than predicted" in done.stderr


def test_the_users_directories_and_the_rollback_file_work_in_waves(start, tmp_path):
    cluster = start(second={"log.dirs": f"{tmp_path}/a,{tmp_path}/b"})
    create(cluster, 1, t=1)
    wrong = plan(tmp_path, "t", [2], log_dirs=[f"{tmp_path}/c"])
    assert kavka(cluster[1], f"{wrong} --execute --wait").returncode == 1
    assert replicas(cluster, "t") == [1]
    command = plan(tmp_path, "t", [1, 2], log_dirs=["any", f"{tmp_path}/b"])
    for expected in ([1, 2], [1], [1, 2]):  # each run undoes the one before
        done = kavka(cluster[1], f"{command} --execute --wait")
        assert done.returncode == 0 and replicas(cluster, "t") == expected, done.stderr
        (tmp_path / "t.json").write_text(done.stdout.splitlines()[2])
    assert (tmp_path / "b/t-0").exists()


@pytest.mark.long
def test_preallocation_counts_towards_the_threshold(disks, start):
    segments = {"log.segment.bytes": "15000000"}
    cluster = start(segments, {**segments, "log.preallocate": "true", "log.dirs": str(disks[0])})
    create(cluster, 1, t=1, u=1)
    assert "need more disk space" in kavka(cluster[1], f"{REPLICATE} --dry-run").stderr


@pytest.mark.long
def test_a_trimmed_disk_refuses_what_it_could_never_hold(start):
    cluster = start(second={**TIME_BASE, "capacity.budget.bytes": "10000000"})
    create(cluster, 1, large=11, small=3)
    create(cluster, 2, events=10)
    wait_for("a trim", lambda: "Oldest records deleted" in cluster.logs())
    command = "cluster replicate --replication-factor 2 --dry-run --topic"
    assert "time_base will delete" in kavka(cluster[1], f"{command} small").stderr
    assert kavka(cluster[1], f"{command} large").returncode == 1


def test_later_waves_keep_a_changed_rate_and_restore_a_removed_one(start, monkeypatch):
    cluster = start(second=SMALL_BUDGET)
    create(cluster, 1, t=1, u=1, v=1)
    rates = []

    async def change_rate(client, topics):
        described = await describe_configs(client, ConfigResource.BROKER, ["2"], only=[RATE])
        rates.append(described["2"][0].value)
        if len(rates) == 1:
            await alter_configs(client, ConfigResource.BROKER, {"2": [Change(RATE, "70000000")]})
        elif len(rates) == 2:
            await reassignment.clear_throttles(client, [], [2])

    after_each_submission(monkeypatch, change_rate)
    assert kavka(cluster[1], f"{REPLICATE} --throttle 90000000").returncode == 0
    assert rates == ["90000000", "70000000", "90000000"]
    assert not any(is_throttled(cluster, each) for each in ("--broker 2", "--topic t", "--topic v"))


@pytest.mark.long
def test_another_move_keeps_its_throttle(start, tmp_path, monkeypatch):
    cluster = start()
    create(cluster, 1, slow=8, t=0)

    async def start_another(client, topics):
        if topics == ["t"]:
            await reassignment.begin_reassignment(client, {TopicPartition("slow", 0): [2]}, 1000)

    after_each_submission(monkeypatch, start_another)
    own = plan(tmp_path, "t", [1])
    assert "throttle stays" in kavka(cluster[1], f"{own} --execute --wait --throttle 1000").stderr
    assert "throttles stay" in kavka(cluster[1], f"{own} --cancel").stderr
    assert is_throttled(cluster, "--broker 2") and is_throttled(cluster, "--topic slow")
    assert not is_throttled(cluster, "--topic t")
    kavka(cluster[1], f"{plan(tmp_path, 'slow', [2])} --cancel")
    assert not is_throttled(cluster, "--broker 2")


def test_a_timeout_leaves_the_throttle_and_the_commands_that_remove_it(start, monkeypatch):
    async def time_out(client, topics):
        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)

    cluster = start()
    create(cluster, 1, t=8)
    after_each_submission(monkeypatch, time_out)
    failed = kavka(cluster[1], f"{REPLICATE} --throttle 1000")
    resources = "--broker 1", "--broker 2", "--topic t"
    assert failed.returncode == 1 and all(is_throttled(cluster, each) for each in resources)
    for line in failed.stderr.splitlines():
        if line.startswith("  kavka "):
            assert run(*shlex.split(line)[1:]).returncode == 0
    assert not any(is_throttled(cluster, each) for each in resources)


@pytest.mark.parametrize("operation", [Operation.SET, Operation.DELETE], ids=["start", "end"])
def test_a_killed_target_is_named_and_only_it_stays_throttled(start, monkeypatch, operation):
    async def kill_target_first(client, kind, changes):
        if "2" in changes and changes["2"][0].operation is operation:
            cluster[2].kill()
            with suppress(BrokerUnavailable):  # the client notices that its connection is gone
                await client.send(ApiVersionsRequest(), ApiVersionsResponse, 2)
        return await alter_configs(client, kind, changes)

    cluster = start()
    cluster.create("t", replica_assignment=[[1], [1]])
    monkeypatch.setattr(throttles, "alter_configs", kill_target_first)
    done = kavka(cluster[1], "cluster spread --throttle 1000000")
    monkeypatch.undo()
    assert done.returncode == (1 if operation is Operation.SET else 0)
    assert "any broker" not in done.stderr and "Broker 2 cannot be reached" in done.stderr
    assert not any(is_throttled(cluster, each) for each in ("--broker 1", "--topic t"))

    cluster[2].start()
    cluster.wait_for_brokers({1, 2})
    (removal,) = (line for line in done.stderr.splitlines() if line.startswith("  kavka "))
    assert run(*shlex.split(removal)[1:]).returncode == 0
    assert not is_throttled(cluster, "--broker 2")


def test_a_plan_that_starts_only_in_part_keeps_its_throttle_and_its_rollback(
    start, tmp_path, monkeypatch
):
    parts = []

    async def fail_second_part(client, topics):
        parts.append(topics)
        if len(parts) == 2:
            raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR)

    cluster = start()
    create(cluster, 1, t=8, u=0, v=0)
    monkeypatch.setattr(reassignment, "_MOVES_PER_REQUEST", 1)
    after_each_submission(monkeypatch, fail_second_part)
    path = tmp_path / "plan.json"
    moves = [{"topic": name, "partition": 0, "replicas": [2]} for name in "tuv"]
    path.write_text(json.dumps({"version": 1, "partitions": moves}))
    execute = f"reassign --execute --reassignment-json-file {path}"
    failed = kavka(cluster[1], f"{execute} --throttle 1000")
    assert failed.returncode == 1 and parts == [["t"], ["u"]]
    assert "may have started" in failed.stderr and "--verify" in failed.stderr
    assert is_throttled(cluster, "--broker 2") and is_throttled(cluster, "--topic t")

    path.write_text(failed.stdout.splitlines()[2])
    assert kavka(cluster[1], f"{execute} --additional").returncode == 0
    wait_for("the rollback", lambda: all(replicas(cluster, name) == [1] for name in "tuv"))


def test_deleted_topics_do_not_end_the_later_waves(start, monkeypatch):
    cluster = start(second=SMALL_BUDGET)
    create(cluster, 1, t=1, u=1, v=1)

    async def delete(client, topics):
        if topics == ["t"]:
            await delete_topics(client, ["t", "u"])

    after_each_submission(monkeypatch, delete)
    done = kavka(cluster[1], f"{REPLICATE} --throttle 90000000")
    assert done.returncode == 0 and sorted(replicas(cluster, "v")) == [1, 2], done.stderr
    assert set(cluster.metadata().topics) == {"v"}


@pytest.mark.long
def test_no_command_takes_a_round_trip_for_each_topic(start):
    cluster = start()
    names = [NewTopic(f"t{number}", 1, replica_assignment=[[1]]) for number in range(100)]
    admin = cluster.admin()
    for created in admin.create_topics(names).values():
        created.result(60)
    wait_for("the topics", lambda: len(cluster.metadata(cluster[1]).topics) == len(names))
    for command in ("cluster spread --throttle 90000000", REPLICATE, "doctor"):
        with count_round_trips() as traffic:
            assert kavka(cluster[1], command).returncode == 0
        assert traffic.round_trips < len(names), traffic
    assert sorted(replicas(cluster, "t0")) == [1, 2]


def test_brokers_with_different_host_names_trim_their_volume_together(disks, start):
    first, second = ({**TIME_BASE, "log.dirs": str(disks[0] / name)} for name in "12")
    port = free_port()
    second["listeners"] = f"PLAINTEXT://127.0.0.1:{port}"
    second["advertised.listeners"] = f"PLAINTEXT://localhost:{port}"
    cluster = start(first, second)
    create(cluster, 1, old=26)
    create(cluster, 2, new=6)
    wait_for("a trim", lambda: "Oldest records deleted" in cluster.logs())
    assert "time_base topic=new" not in cluster.logs()


def test_an_extra_listener_on_one_of_two_brokers_fails_doctor_only_if_it_is_used(start):
    port = free_port()
    extra = {
        "listeners": f"PLAINTEXT://127.0.0.1:{free_port()},EXTRA://127.0.0.1:{port}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,EXTRA:PLAINTEXT",
    }
    cluster = start(extra)
    create(cluster, 2, t=0)
    advised = kavka(cluster[1], "doctor")
    assert advised.returncode == 0 and "Brokers differ in listeners" in advised.stdout
    with WireClient(port) as client:
        client.call(ApiVersionsRequest(), ApiVersionsResponse, 0)
    assert "2 has no listener EXTRA" in kavka(cluster[1], "doctor").stdout


def test_removing_deleted_files_is_audited(start):
    broker = start()[1]
    run_admin(broker, lambda client: disk_space.capacity_reports(client, [1], remove_deleted=True))
    wait_for("the audit entry", lambda: "RemoveDeletedFiles" in broker.log())
