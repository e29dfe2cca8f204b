"""Deletion by age, and ``kavka doctor``, when the system clock is wrong."""

import asyncio
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import time_machine
from confluent_kafka import Consumer, Producer, TopicPartition
from freezegun import freeze_time

from kavka.broker.embed import EmbeddedBroker
from kavka.client.diagnostics.clocks import check_clocks
from kavka.client.diagnostics.findings import Identity
from kavka.protocol.messages.k30007_describe_health import DescribeHealthResponse
from kavka.runtime import clock, clock_jumps
from kavka.runtime.clock import SystemClock
from kavka.runtime.clock_jumps import GuardedClock, expiry_time_ms
from kavka.storage.compaction.cleanable import DirtyRange
from kavka.storage.compaction.cleaning_pass import make_job
from kavka.storage.fs import FileSystem
from kavka.storage.log.replay import rebuild_producers
from kavka.storage.maintenance.retention import expire
from kavka.storage.producers.manager import ProducerStateManager
from tests.support.broker_process import wait_for

DAY = 86_400
YEAR = 365 * DAY


@pytest.mark.parametrize(
    "steps",  # seconds that pass, seconds by which the clock is set, the expected jump
    [
        pytest.param([(YEAR, 0, 0)], id="suspended"),
        pytest.param([(1, 200, 0), (DAY, 200, 0)], id="small steps"),
        pytest.param([(1, YEAR, YEAR), (DAY, 0, YEAR), (1, 3 - YEAR, 0)], id="corrected"),
        pytest.param([(1, DAY, DAY), (1, DAY, 2 * DAY), (1, -DAY, DAY)], id="twice"),
        pytest.param([(1, -YEAR, 0), (1, YEAR, YEAR)], id="slow, then corrected"),
        pytest.param([(1, YEAR, YEAR), (6 * DAY, 0, YEAR), (DAY, 0, 0)], id="accepted"),
        pytest.param(
            [(1, 900, 900), (6 * DAY, 600, 1500), (DAY, 0, 600), (6 * DAY, 0, 0)],
            id="each accepted in turn",
        ),
    ],
)
def test_only_unexplained_jumps_count(steps: list[tuple[int, int, int]]) -> None:
    wall, uptime = 50 * YEAR, 0
    guarded = GuardedClock(lambda: wall * 1000, lambda: uptime)
    for elapsed, change, expected in steps:
        wall, uptime = wall + elapsed + change, uptime + elapsed
        assert guarded.jump_ms() == expected * 1000


def test_a_patched_date_is_not_a_jump() -> None:
    guarded = GuardedClock()
    for patch in (freeze_time("2100-01-01"), time_machine.travel(4_102_444_800, tick=False)):
        with patch:
            assert expiry_time_ms(guarded) == 4_102_444_800_000


@pytest.mark.parametrize(
    ("seconds", "good"), [((0, 2), []), ((0, 40), [False]), ((90, 91), [True]), ((-DAY,), [False])]
)
def test_doctor_reports_skew(seconds: tuple[int, ...], good: list[bool]) -> None:
    report = DescribeHealthResponse()
    brokers = [Identity(node, report, each * 1000) for node, each in enumerate(seconds)]
    older_release = Identity(9, report)
    assert [each.good for each in check_clocks([*brokers, older_release])] == good


@pytest.mark.parametrize(
    ("seconds", "good"), [((0,), True), ((1, 2), True), ((600,), False), ((0, -600), False)]
)
def test_doctor_fails_over_a_jump_only_if_clocks_differ(seconds: tuple[int, ...], good) -> None:
    reports = DescribeHealthResponse(clock_jump_ms=600_000), DescribeHealthResponse()
    jump, *_ = check_clocks(Identity(n, reports[n], each * 1000) for n, each in enumerate(seconds))
    assert "jumped ahead" in jump.detail
    assert jump.good is good


def test_nothing_expires_until_a_jump_is_accepted(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    caplog.set_level("INFO", "kavka")
    intervals = (
        "log.initial.task.delay.ms",
        "log.retention.check.interval.ms",
        "offsets.retention.check.interval.ms",
        "producer.id.expiration.check.interval.ms",
        "transaction.remove.expired.transaction.cleanup.interval.ms",
    )
    monkeypatch.setattr(SystemClock, "wall_ms", lambda _: clock.real_wall_ms())
    with EmbeddedBroker(dict.fromkeys(intervals, "20")) as broker:
        servers = {"bootstrap.servers": broker.bootstrap}
        producer = Producer(servers | {"transactional.id": "x"})
        producer.list_topics("t", 30)
        producer.init_transactions(30)
        producer.begin_transaction()
        producer.produce("t", b"v", partition=0)
        producer.commit_transaction(30)
        consumer = Consumer(servers | {"group.id": "g"})
        consumer.commit(offsets=[TopicPartition("t", 0, 1)], asynchronous=False)
        log = next(each for each in broker.parts.logs if each.topic_partition == ("t", 0))
        wait_for("the commit marker", lambda: log.log_end_offset == 2)

        def kept() -> dict[str, bool]:
            return {
                "records": log.log_start_offset == 0,
                "producer id": bool(list(log.producers.entries())),
                "offset": consumer.committed([TopicPartition("t", 0)], 30)[0].offset == 1,
                "transactional id": "Transactional ids expired" not in caplog.text,
            }

        assert all(kept().values())
        monkeypatch.setattr(clock, "_time_ns", lambda: time.time_ns() + YEAR * 10**9)
        wait_for("the warning", lambda: "clock jumped ahead" in caplog.text)
        command = [sys.executable, "-m", "kavka", "doctor", "--bootstrap-server", broker.bootstrap]
        doctor = subprocess.run(command, capture_output=True, text=True, check=False)
        assert doctor.returncode == 1
        assert "jumped ahead by 365 days" in doctor.stdout
        assert "checks passed" not in doctor.stdout
        assert "Compared with this machine" in doctor.stdout
        assert all(kept().values()), kept()
        reloaded = ProducerStateManager(
            FileSystem(), str(tmp_path), "t-0", expiration_ms=DAY * 1000
        )
        reloaded.restore(log.producers.entries(), 2)
        reloaded.take_snapshot()
        reloaded.end_offset = 3
        rebuild_producers(reloaded, log.segments, 0, 2, log.clock)  # as after a truncation
        assert len(reloaded) == 1
        job = make_job(log, DirtyRange(0, 0, 0, 0, 0), broker.parts.config)
        assert job.now_ms < (time.time() + DAY) * 1000  # old tombstones stay
        assert job.now_ms + job.delete_retention_ms > clock.real_wall_ms()  # and so do new ones

        monkeypatch.setattr(clock_jumps, "TOLERANCE_MS", 2 * YEAR * 1000)
        wait_for("the expiry", lambda: not any(kept().values()))
        consumer.close()


class SteppedClock(GuardedClock):
    """A guarded clock whose elapsed time and jump, in seconds, a test sets."""

    elapsed = jump = 0

    def __init__(self) -> None:
        super().__init__(self.wall_ms, self.monotonic)

    def monotonic(self) -> float:
        return self.elapsed

    def wall_ms(self) -> int:
        return (50 * YEAR + self.elapsed + self.jump) * 1000


@pytest.mark.parametrize("is_right", [True, False])
@pytest.mark.parametrize("jump", [600, YEAR])
def test_records_expire_when_their_retention_has_really_elapsed(jump: int, is_right: bool) -> None:
    stepped = SteppedClock()
    stepped.jump = jump
    with EmbeddedBroker({"log.retention.hours": "1", "log.initial.task.delay.ms": "9999999"}) as b:
        producer = Producer({"bootstrap.servers": b.bootstrap})
        producer.list_topics("t", 30)

        def append() -> None:
            true_ms = stepped.wall_ms() - (0 if is_right else jump * 1000)
            producer.produce("t", b"v", partition=0, timestamp=true_ms)
            assert producer.flush(30) == 0

        def deleted_after(seconds: int) -> int:
            stepped.elapsed += seconds
            log = next(each for each in b.parts.logs if each.topic_partition == ("t", 0))
            check = expire(b.parts.logs, log, stepped, lambda _: True)
            asyncio.run_coroutine_threadsafe(check, b.parts.loop).result(30)
            return log.log_start_offset

        append()
        assert [deleted_after(each) for each in (0, 3599)] == [0, 0]
        append()  # to the same segment
        assert [deleted_after(each) for each in (0, 3599, 2)] == [0, 0, 2]


def test_a_young_segment_that_becomes_the_oldest_during_the_flush_is_kept() -> None:
    stepped = SteppedClock()
    stepped.jump = YEAR
    with EmbeddedBroker({"log.retention.hours": "1", "log.initial.task.delay.ms": "9999999"}) as b:
        producer = Producer({"bootstrap.servers": b.bootstrap})
        logs = b.parts.logs

        def append() -> None:
            producer.produce("t", b"v", partition=0, timestamp=expiry_time_ms(stepped))
            assert producer.flush(30) == 0

        async def flush_beside_another_deletion(log) -> None:
            await asyncio.to_thread(append)
            log.roll()
            await logs.flush(log)
            await expire(logs, log, stepped, lambda _: True)

        append()
        log = next(each for each in logs if each.topic_partition == ("t", 0))
        owner = SimpleNamespace(
            flush=flush_beside_another_deletion, remove_segments=logs.remove_segments
        )
        for _ in range(2):  # the first check only notes the old segment
            check = expire(owner, log, stepped, lambda _: True)
            asyncio.run_coroutine_threadsafe(check, b.parts.loop).result(30)
            stepped.elapsed += 3601
        assert (log.log_start_offset, log.log_end_offset) == (1, 2)
