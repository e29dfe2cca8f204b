"""Reports follow what clients experience: failing writes, denials and skipped records."""

import asyncio
import errno
import os
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest
from confluent_kafka import ShareConsumer

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.statistics.machine import describe_machine
from kavka.broker.world import World
from kavka.client.admin.offsets import delete_records
from kavka.client.admin.statistics import read
from kavka.management.alarms.facts import alarm_values
from kavka.management.alarms.overtaken import OvertakenSearch
from kavka.management.instances import runtime, supervisor
from kavka.management.instances.states import Operation
from kavka.management.metrics.values import values
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.topics import TopicPartition
from kavka.runtime import cgroups
from kavka.runtime.clock import SystemClock
from kavka.storage.fs import DiskSpace, FileSystem
from kavka.storage.log.segment import Segment
from tests.support import monitoring_samples
from tests.support.admin import produce_numbers, run_admin
from tests.support.broker_process import running_broker, wait_for
from tests.support.cli import kavka
from tests.support.wire import WireClient

BATCH = build_batch([Record(0, 1_700_000_000_000, None, b"x")], base_offset=0)


def reading_of(broker):
    return run_admin(broker, lambda cluster: read(cluster, cluster, ()))


class SkippingClock(SystemClock):
    skipped = 0

    def monotonic(self) -> float:
        return super().monotonic() + self.skipped


def failing_writes(client: WireClient) -> str:
    client.send(DescribeHealthRequest(), 0)
    problems = client.receive(DescribeHealthResponse, 0).problems
    return "".join(each.details[0] for each in problems if each.kind == "writes_failing")


def test_writes_that_fail_for_two_minutes_are_reported_until_that_ends(monkeypatch) -> None:
    clock = SkippingClock()
    no_space = OSError(errno.ENOSPC, "No space left on device")
    settings = {"log.retention.ms": "-1", "connections.max.idle.ms": "86400000"}
    with (
        EmbeddedBroker(settings, world=World(clock=clock)) as broker,
        WireClient(int(broker.bootstrap.rpartition(":")[2])) as client,
    ):

        def fail(error: Exception, *pauses: int) -> str:
            with monkeypatch.context() as patch:
                for name in ("append", "try_append_mapped"):
                    patch.setattr(Segment, name, MagicMock(side_effect=error))
                for seconds in pauses:
                    clock.skipped += seconds
                    client.produce("t", BATCH)
            return failing_writes(client)

        client.create_topics("t")
        assert not fail(KafkaError(ErrorCode.INVALID_RECORD), 0, 60, 60, 60)
        assert not fail(no_space, 0, 600, 600, 60)
        assert "No space left" in fail(no_space, 60)
        client.produce("t", BATCH)
        assert not failing_writes(client)
        assert not fail(no_space, 10)
        assert fail(no_space, 60, 60).startswith("t-0: ")
        clock.skipped += 100
        assert not failing_writes(client)
        assert fail(no_space, 0, 60, 60)
        assert not fail(OSError(errno.EIO, "The directory goes offline"), 0)


def test_a_full_disk_does_not_hide_the_failing_writes_of_another(monkeypatch, tmp_path) -> None:
    class Disks(FileSystem):
        def disk_space(self, path: str) -> DiskSpace:
            return DiskSpace(total=1 << 40, free=1 << (30 if path.endswith("/full") else 40))

    clock = SkippingClock()
    settings = {
        "log.dirs": f"{tmp_path}/empty,{tmp_path}/full",
        "capacity.policy": "produce_reject",
        "capacity.threshold.percent": "95",
    }
    with (
        EmbeddedBroker(settings, world=World(clock, Disks())) as broker,
        WireClient(int(broker.bootstrap.rpartition(":")[2])) as client,
        monkeypatch.context() as patch,
    ):
        client.create_topics("t")
        for name in ("append", "try_append_mapped"):
            patch.setattr(Segment, name, MagicMock(side_effect=OSError(errno.ENOSPC, "No inode")))
        for _ in range(3):
            clock.skipped += 60
            client.produce("t", BATCH)
        assert failing_writes(client).startswith("t-0: ")


def test_rules_can_count_denials_and_rejected_writes(tmp_path) -> None:
    settings = {
        "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
        "allow.everyone.if.no.acl.found": "true",
    }
    with running_broker(tmp_path / "data", settings) as broker, WireClient(broker.port) as client:
        client.create_topics("t")
        kavka(broker, "acls --add --allow-principal User:bob --operation Write --topic t")
        client.produce("t", BATCH)
        before = reading_of(broker)
        for _ in range(3):
            client.produce("t", BATCH)
        now = reading_of(broker)
    now.brokers[1].counted.listeners[0].failed_logins += 2
    found, _ = alarm_values(before, now, {})
    names = "denied_operations", "rejected_writes", "failed_logins"
    assert [found[each]["1",] for each in names] == [3, 3, 2]


@pytest.fixture
def broker(tmp_path):
    with running_broker(tmp_path / "data") as running:
        yield running


def test_a_share_group_that_skips_deleted_records_is_named(broker) -> None:
    topic = "jobs"

    def find(*readings) -> list[str]:
        async def search(cluster) -> list[str]:
            finder = OvertakenSearch(SimpleNamespace(cluster=lambda: nullcontext(cluster)))
            return [name for each in readings for name in await finder.find(None, each)]

        return run_admin(broker, search)

    kavka(broker, f"topics create {topic} --partitions 1")
    produce_numbers(broker, topic, 10)
    kavka(broker, f"groups --share --reset-offsets --group q -t {topic} --to-earliest --execute")
    before = reading_of(broker)
    run_admin(broker, lambda cluster: delete_records(cluster, {TopicPartition(topic, 0): 5}))
    with ShareConsumer({"bootstrap.servers": broker.bootstrap, "group.id": "q"}) as consumer:
        consumer.subscribe([topic])
        wait_for("records", lambda: consumer.poll(0.1))
        consumer.commit_sync()
        assert find(before, reading_of(broker), reading_of(broker)) == [f"group q: {topic}-0"]


def test_a_cpu_limit_does_not_multiply_the_load(monkeypatch) -> None:
    monkeypatch.setattr(cgroups, "cpu_limits", lambda root: [0.5])
    machine = describe_machine(FileSystem(), [])
    machine.load = os.cpu_count()
    now = monitoring_samples.reading(monitoring_samples.broker()._replace(machine=machine))
    assert values(None, now)["broker_cpu_core_load"] == {("1",): 1}


@pytest.mark.parametrize(("blocker", "reports"), [("t has one replica", 0), (OSError("lost"), 1)])
def test_a_refused_rolling_restart_is_no_incident(monkeypatch, tmp_path, blocker, reports) -> None:
    problems = MagicMock()
    monkeypatch.setattr(runtime, "SupervisorProblems", lambda path: problems)
    monkeypatch.setattr(runtime, "connect_to_instance", lambda *_: nullcontext())
    monkeypatch.setattr(runtime, "restart_blocker", AsyncMock(side_effect=[blocker]))
    folder = MagicMock(path=tmp_path)
    folder.read().nodes = [MagicMock()]
    work = SimpleNamespace(operation=Operation.ROLL, step=0)
    asyncio.run(supervisor.Supervisor(folder, if_needed=False)._execute(work))
    assert problems.on_failed_operation.call_count == reports
