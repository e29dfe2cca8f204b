"""A standalone broker names the partitions that may have lost records, and no others."""

import asyncio
import re
import shutil
import subprocess
import sys
import time

import pytest

from kavka.broker.health import lost_records
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.membership.registration import prepare_store
from kavka.replication.store.local import LocalStore
from kavka.runtime.clock import ManualClock
from kavka.runtime.standing_problems import DETAILS_MAX, Kind, StandingProblems
from kavka.storage.directories.meta import BOOT
from tests.alarms.site import doctor
from tests.console.brokers import commit
from tests.support.broker_process import running_broker, until
from tests.support.cli import kavka

DIES_BEFORE_REGISTERING = """
import os, sys
from kavka.cli.main import execute
from kavka.replication.membership import registration

registration.register = lambda *_: os._exit(9)
execute(sys.argv[1:])
"""


@pytest.fixture
def broker(tmp_path):
    with running_broker(tmp_path / "data", {"offsets.topic.num.partitions": "1"}) as broker:
        kavka(broker, "topics create orders -p 1")
        kavka(broker, "topics create synced -p 1 --config flush.messages=1")
        for topic in ("orders", "synced"):
            kavka(broker, f"produce {topic}", stdin="one\ntwo\n")
        commit(broker, "billing", ("orders", 0, 2))
        yield broker


def named_after_start(broker) -> list[tuple[str, str]]:
    return re.findall(r"(\S+)\s+from\s+offset\s+(\d+)", doctor(broker.start(), 0))


def reboot(broker) -> None:
    (broker.data_dir / BOOT).write_text("an earlier boot")


def test_a_kill_a_clean_reboot_and_a_new_topic_lose_nothing(broker) -> None:
    kavka(broker, "topics create new -p 1")
    broker.kill()
    shutil.rmtree(broker.data_dir / "new-0")  # as if the kill had preceded its creation
    assert named_after_start(broker) == []
    broker.stop()
    shutil.rmtree(broker.data_dir / "new-0")  # its checkpoint shows that it was empty
    reboot(broker)
    assert named_after_start(broker) == []


def test_a_power_loss_names_asynchronous_topics_despite_an_interrupted_start(broker) -> None:
    kavka(broker, "topics create new -p 1")
    kavka(broker, "topics create new-synced -p 1 --config flush.messages=1")
    broker.kill()
    reboot(broker)
    for name in ("new-0", "new-synced-0"):
        shutil.rmtree(broker.data_dir / name)
    options = [f"--set={name}={value}" for name, value in broker.settings.items()]
    interrupted = subprocess.run([sys.executable, "-c", DIES_BEFORE_REGISTERING, "serve", *options])
    assert interrupted.returncode == 9
    assert named_after_start(broker) == [("new-0", "0"), ("orders-0", "2")]


@pytest.mark.parametrize("removed", ["segments", "directory"])
def test_removed_files_count_for_synced_and_internal_topics_too(broker, removed: str) -> None:
    broker.stop()
    partitions = ("synced-0", "__consumer_offsets-0")
    for name in partitions:
        for segment in (broker.data_dir / name).glob("*.log"):
            segment.unlink()
        if removed == "directory":
            shutil.rmtree(broker.data_dir / name)
    assert named_after_start(broker) == [(name, "0") for name in partitions]


def test_a_directory_that_is_left_out_of_log_dirs_is_a_loss(broker, tmp_path) -> None:
    broker.stop()
    broker.settings["log.dirs"] = f"{broker.data_dir},{tmp_path / 'second'}"
    assert named_after_start(broker) == []
    kavka(broker, "topics create elsewhere -p 1")
    kavka(broker, "produce elsewhere", stdin="one\n")
    broker.stop()
    broker.settings["log.dirs"] = str(broker.data_dir)
    assert named_after_start(broker) == [("elsewhere-0", "0")]


def test_the_advice_is_bounded_and_stays_expired(tmp_path, monkeypatch, caplog) -> None:
    monkeypatch.setattr(lost_records, "_STANDING_SECONDS", 0.01)
    problems = StandingProblems(time.monotonic)
    many = {TopicPartition(f"t{topic}", index): 7 for topic in range(30) for index in range(10)}

    async def run() -> None:
        store = await LocalStore.open(str(tmp_path / "metadata.db"), ManualClock())
        await prepare_store(store)

        async def start(log_ends: dict[TopicPartition, int]) -> lost_records.LostRecords:
            advice = lost_records.LostRecords(store, 1, problems)
            await advice.start(log_ends)
            return advice

        for end in (5, 5, 9):  # the second start finds the first one's evidence
            await start({TopicPartition("a", 0): end})
        assert dict(problems)[Kind.RECORDS_LOST] == ["a-0 from offset 9", "a-0 from offset 5"]
        advice = await start(many)
        details = dict(problems)[Kind.RECORDS_LOST]
        assert len(details) == DETAILS_MAX
        assert details[0] == "300 partitions of 30 topics"
        assert details[1].endswith("t0-2 from offset 7 and 7 more of this topic")
        assert all(f"from offset 7 partition={each}" in caplog.text for each in many)
        writes = []
        await store.get(znodes.lost_records_path(1), writes.append)
        watching = asyncio.create_task(advice.watch())
        await until(lambda: writes)
        watching.cancel()
        assert not dict(problems)
        await start({})
        assert not dict(problems)
        await store.close()

    asyncio.run(run())
