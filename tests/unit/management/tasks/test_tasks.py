"""Console tasks complete or roll back, regardless of when the console crashes."""

import asyncio
import json
import tarfile
from itertools import count
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from kavka.client.admin import configs, topics
from kavka.client.producer import Producer, ProducerRecord
from kavka.client.settings import open_cluster, parse_settings
from kavka.management.forwarding import ConsoleUser
from kavka.management.problems import Problem
from kavka.management.tasks import export
from kavka.management.tasks.broker_settings import NewSettings
from kavka.management.tasks.broker_settings import change as change_broker
from kavka.management.tasks.engine import TaskEngine
from kavka.management.tasks.export import Export, file_of
from kavka.management.tasks.job import Task
from kavka.management.tasks.reassignment import moves_of
from kavka.management.tasks.setting import NewSetting
from kavka.protocol.records.compression import GZIP
from kavka.protocol.topics import TopicPartition
from tests.support.admin import produce_numbers, run_admin
from tests.support.broker_process import BrokerProcess
from tests.support.memory_store import MemoryStore

ALICE = ConsoleUser("alice", "127.0.0.1")
POLICY = "capacity.policy"


def run_console(
    broker: BrokerProcess, memory: MemoryStore, directory: Path, work=None
) -> dict[str, Task]:
    """Run a console until all tasks have ended or it crashes. Each broker has its own directory."""
    files = directory / str(memory.own.broker_id)
    files.mkdir(exist_ok=True)

    def unless_killed(loop: asyncio.AbstractEventLoop, context: dict) -> None:
        # Otherwise the garbage collector logs the exception during a later test.
        if not isinstance(context.get("exception"), SystemExit):
            loop.default_exception_handler(context)

    async def run() -> dict[str, Task]:
        asyncio.get_running_loop().set_exception_handler(unless_killed)
        async with open_cluster(parse_settings({}, broker.bootstrap)) as cluster:
            tasks = TaskEngine(memory, lambda person: cluster, str(files), silence=0)
            if work is not None:
                await work(tasks)
            while any(each.executing for each in (await tasks.all()).values()):
                await tasks.adopt_orphans()
                await asyncio.sleep(0.01)
            return await tasks.all()

    return asyncio.run(run())


def crash_at_each_write(broker: BrokerProcess, directory: Path, work):
    """Run ``work`` repeatedly, crashing the console at each store write in turn.

    After each crash a new console resumes the tasks, alternately on the same broker and on another
    one. Yields the final tasks of each run.
    """
    for at in count():
        for arrives in (False, True):
            kept: dict = {}
            first = MemoryStore(kept)
            first.dies_at = at, arrives
            try:
                run_console(broker, first, directory, work)
            except SystemExit:
                yield run_console(broker, MemoryStore(kept, 1 + at % 2), directory)
            else:
                assert at > 2, "the console never crashed"
                return


def test_an_export_completes_after_a_crash_at_any_point(
    broker: BrokerProcess, topic: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 2)]))
    for partition in (0, 1):
        produce_numbers(broker, topic, 300, partition)
    monkeypatch.setattr(export, "_FETCH_BYTES", 1)  # one batch per fetch
    monkeypatch.setattr(export, "_SAVE_BYTES", 1)
    params = Export(topic)
    for tasks in crash_at_each_write(broker, tmp_path, lambda t: t.begin(ALICE, "export", params)):
        for name, task in tasks.items():  # empty if it crashed before storing the task
            assert (task.state, task.error) == ("success", None)
            file = file_of(str(tmp_path / str(task.broker)), name, params)
            lines = file.read_text().splitlines()
            found = [json.loads(line) for line in lines]
            assert [(each["partition"], each["value"]) for each in found] == [
                (partition, str(number)) for partition in (0, 1) for number in range(300)
            ]


def test_a_setting_change_completes_or_is_cancelled_after_a_crash_at_any_point(
    broker: BrokerProcess, tmp_path: Path
) -> None:
    async def value(cluster) -> str | None:
        found = await configs.describe_configs(
            cluster, configs.ConfigResource.BROKER, ["1"], only=[POLICY]
        )
        return found["1"][0].value

    def change(value: str | None) -> None:
        operation = configs.Operation.DELETE if value is None else configs.Operation.SET
        changes = {"": [configs.Change(POLICY, value, operation)]}
        run_admin(
            broker,
            lambda cluster: configs.alter_configs(cluster, configs.ConfigResource.BROKER, changes),
        )

    params = NewSetting(POLICY, "time_base")
    for tasks in crash_at_each_write(broker, tmp_path, lambda t: t.begin(ALICE, "setting", params)):
        for task in tasks.values():
            assert (task.state, task.result["brokers"]) == ("success", [1])
            assert run_admin(broker, value) == "time_base"
            change(None)

    async def cancelled(tasks: TaskEngine) -> None:
        name = await tasks.begin(ALICE, "setting", params)
        await tasks.wait_until_started(name)
        await tasks.cancel(name, ConsoleUser("bob", "127.0.0.1"))

    undone = 0
    for tasks in crash_at_each_write(broker, tmp_path, cancelled):
        for task in tasks.values():
            undone += task.error == "Cancelled by bob"
            assert run_admin(broker, value) == (
                "time_base" if task.error is None else "produce_reject"
            )
            change(None)
    assert undone


def test_broker_settings_change_atomically_after_a_crash_at_any_point(
    broker: BrokerProcess, tmp_path: Path
) -> None:
    names = ["log.cleaner.backoff.ms", "max.connections.per.ip"]

    def values() -> list[str | None]:
        async def describe(cluster) -> list[str | None]:
            found = await configs.describe_configs(
                cluster, configs.ConfigResource.BROKER, ["1"], only=names
            )
            own = {each.name: each.value for each in found["1"] if not each.is_default}
            return [own.get(name) for name in names]

        return run_admin(broker, describe)

    def work(*values: str):
        steps = [{1: {name: value}} for name, value in zip(names, values, strict=True)]
        return lambda tasks: tasks.begin(ALICE, "broker_settings", NewSettings("test", steps))

    before = values()
    defaults = dict.fromkeys(names)
    for tasks in crash_at_each_write(broker, tmp_path, work("7", "900")):
        for task in tasks.values():
            assert (task.state, task.error) == ("success", None)
            assert values() == ["7", "900"]
            run_admin(broker, lambda cluster: change_broker(cluster, 1, defaults))
    run_admin(broker, lambda cluster: change_broker(cluster, 1, defaults))
    for tasks in crash_at_each_write(broker, tmp_path, work("7", "many")):
        for task in tasks.values():
            assert task.state == "failed"
            assert "nothing was modified" in task.error
            assert values() == before


def test_resumed_broker_settings_do_not_return_to_an_earlier_step(
    broker: BrokerProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name, applied = "log.cleaner.backoff.ms", []

    async def change(cluster, node: int, values: dict[str, str]) -> None:
        applied.append(values[name])

    monkeypatch.setattr("kavka.management.tasks.broker_settings.change", change)
    plan = NewSettings("test", [{1: {name: value}} for value in "123"])
    for tasks in crash_at_each_write(
        broker, tmp_path, lambda t: t.begin(ALICE, "broker_settings", plan)
    ):
        assert applied == sorted(applied) and (not tasks or set(applied) == set("123"))
        applied.clear()


def test_a_reassignment_removes_its_throttle_after_a_crash_at_any_point(
    broker: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 2)]))
    plan = {TopicPartition(topic, 0): [1], TopicPartition(topic, 1): [1]}
    params = moves_of(plan, 1_000)

    async def dynamic(cluster) -> list[str]:
        found = await configs.describe_configs(cluster, configs.ConfigResource.TOPIC, [topic])
        return [each.name for each in found[topic] if "throttled" in each.name and each.value]

    for tasks in crash_at_each_write(
        broker, tmp_path, lambda t: t.begin(ALICE, "reassignment", params)
    ):
        for task in tasks.values():
            assert (task.state, task.result) == ("success", {"partitions": 2})
            assert run_admin(broker, dynamic) == []


def test_only_finished_tasks_can_be_deleted_and_their_files_go_too(
    broker: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))

    async def work(tasks: TaskEngine) -> None:
        name = await tasks.begin(ALICE, "export", Export(topic, "csv"))
        with pytest.raises(Problem) as rejected:
            await tasks.remove(name)
        assert rejected.value.status == 409
        while (await tasks.get(name)).executing:
            await asyncio.sleep(0.01)
        assert len(list((tmp_path / "1").iterdir())) == 1
        await tasks.remove(name)
        assert list((tmp_path / "1").iterdir()) == []
        gone = await tasks.begin(ALICE, "export", Export("missing"))
        while (await tasks.get(gone)).executing:
            await asyncio.sleep(0.01)

    [task] = run_console(broker, MemoryStore({}), tmp_path, work).values()
    assert (task.state, task.code) == ("failed", "UNKNOWN_TOPIC_OR_PARTITION")


@pytest.mark.parametrize(
    ("headers", "records", "step_max"), [((("h", bytes(10_000)),), 50, 11), ((), 5_000, 1_000)]
)
def test_an_export_holds_few_records_that_have_no_key_or_value(
    broker: BrokerProcess, topic: str, tmp_path: Path, monkeypatch, headers, records, step_max
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    batch = {TopicPartition(topic, 0): [ProducerRecord(None, headers=headers)] * records}
    run_admin(broker, lambda cluster: Producer(cluster, codec=GZIP).write(batch))
    steps: list[list[int]] = []

    def json_lines(rows) -> bytes:
        steps.append([record.offset for record, _ in rows])
        return b""

    monkeypatch.setattr(export, "_DECODED_CHARACTERS_MAX", 100_000)
    monkeypatch.setattr(export.formats, "json_lines", json_lines)
    run_console(
        broker, MemoryStore({}), tmp_path, lambda t: t.begin(ALICE, "export", Export(topic))
    )
    assert [offset for step in steps for offset in step] == list(range(records))
    assert max(map(len, steps)) <= step_max


def test_an_export_downloads_compressed_records_once(
    broker: BrokerProcess, topic: str, tmp_path: Path, monkeypatch
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    batch = {TopicPartition(topic, 0): [ProducerRecord(b"x" * 1_000)] * 1_000}
    run_admin(broker, lambda cluster: Producer(cluster, codec=GZIP).write(batch))
    fetch = AsyncMock(wraps=export.fetch_with_outcomes)
    monkeypatch.setattr(export, "_DECODED_CHARACTERS_MAX", 100_000)
    monkeypatch.setattr(export, "fetch_with_outcomes", fetch)
    [task] = run_console(
        broker, MemoryStore({}), tmp_path, lambda t: t.begin(ALICE, "export", Export(topic))
    ).values()
    assert (task.result["records"], fetch.await_count) == (1_000, 1)


def test_a_segments_export_is_an_archive_of_the_log(
    broker: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 2)]))
    produce_numbers(broker, topic, 500, 1)
    params = Export(topic, "segments")
    [(name, task)] = run_console(
        broker, MemoryStore({}), tmp_path, lambda t: t.begin(ALICE, "export", params)
    ).items()
    assert task.error is None
    with tarfile.open(file_of(str(tmp_path / "1"), name, params)) as archive:
        found = {each.name: archive.extractfile(each).read() for each in archive.getmembers()}
    file = "00000000000000000000.log"
    log = (broker.data_dir / f"{topic}-1" / file).read_bytes()
    assert found.keys() == {f"{topic}-0/{file}", f"{topic}-1/{file}"}
    copied = found[f"{topic}-1/{file}"]
    # the rest is preallocated
    assert copied and log.startswith(copied) and not any(log[len(copied) :])
