"""The guarantees hold when all brokers lose power, and cost asynchronous topics few fsyncs."""

import errno
import logging
import random

import pytest

from kavka.broker.groups.cleanup import GroupCleanup
from kavka.broker.groups.coordinator import GroupCoordinator
from kavka.config import limits
from kavka.protocol.messages import k20_delete_topics as k20
from kavka.protocol.records import batch
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC, TopicPartition
from kavka.runtime.standing_problems import Kind
from kavka.storage.directories.roster import ROSTER
from tests.simulator.blackouts import client
from tests.simulator.blackouts.applications import APPLICATIONS, Jobs, LostTail, Pipeline
from tests.simulator.blackouts.cases import SHAPES, cases, prepared, run
from tests.simulator.blackouts.client import SYNCED, TOPIC_RESOURCE, TransactionalProducer
from tests.simulator.blackouts.site import Site, files_of
from tests.simulator.cleaning import cleaning_in_steps

pytestmark = pytest.mark.simulator

MATRIX = [(name, shape) for name in APPLICATIONS for shape in SHAPES]


@pytest.mark.parametrize(("name", "shape"), [each for each in MATRIX if each[1] != "cluster"])
def test_a_sample_of_the_matrix(name, shape):
    for case in random.Random(0).sample([*cases(name, shape)], 4 if shape == "standalone" else 1):
        run(case)


@pytest.mark.long
@pytest.mark.parametrize(("name", "shape"), MATRIX)
def test_the_whole_matrix(name, shape, caplog):
    # A captured log record with an exception would keep its whole simulation in memory.
    caplog.set_level(logging.CRITICAL, "kavka")
    for case in cases(name, shape):
        run(case)


def restart(site, fate=None):
    """Restart all brokers after a power loss with ``fate``, or else the first after a kill."""
    if fate is None:
        site.nodes[1].kill(power=False)
    else:
        site.cut_power(fate)
    site.power_on()
    site.wait_until_ready()


# -- what is synced -----------------------------------------------------------------------------


def synced_topics(site, work):
    """Run ``work``, and return the topic of each segment sync on any broker."""
    site.synced.clear()
    site.run(work)
    site.sleep(1)
    return sorted(path.split("/")[2][:-2] for path in site.synced if path.endswith(".log"))


async def transaction(producer, *outputs):
    await producer.send_offset("input", 1)
    for topic in outputs:
        await producer.send(topic, b"output")
    await producer.end(commit=True)


def warm_pipeline(site, version, configs):
    """Return a producer whose coordinators have read the configs of its topics."""
    prepared(Pipeline(site, version, configs))
    producer = TransactionalProducer(site, version)
    site.run(producer.initialize())
    synced_topics(site, transaction(producer, "left"))
    return producer


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("brokers", [1, 3])
def test_transactions_sync_on_every_replica_but_only_while_their_topics_do(brokers, version):
    site = Site(brokers, 0)
    producer = warm_pipeline(site, version, {})
    assert synced_topics(site, transaction(producer, "left")) == []
    assert synced_topics(site, producer.commit("input", 2)) == []

    synced_topics(site, producer.configure(TOPIC_RESOURCE, "input", SYNCED))
    twice_each = sorted([GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC] * 2 * brokers)
    assert synced_topics(site, transaction(producer)) == twice_each
    assert synced_topics(site, producer.commit("input", 3)) == []

    synced_topics(site, producer.configure(TOPIC_RESOURCE, "input", {"flush.messages": "1000"}))
    assert synced_topics(site, transaction(producer)) == []


def test_a_transaction_stays_synced_when_its_coordinator_restarts():
    site = Site(1, 0)
    producer = warm_pipeline(site, 1, SYNCED)
    site.run(producer.send_offset("input", 2))
    restart(site)
    synced = synced_topics(site, producer.end(commit=True))
    assert synced == [GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("change", ["topic deleted", "topic unsynced", "group deleted"])
def test_the_marker_of_synced_offsets_syncs_whatever_has_changed_since(change, restarts):
    site = Site(1, 0)
    producer = warm_pipeline(site, 1, SYNCED)
    site.run(producer.send_offset("input", 2))
    if change == "topic deleted":
        request = k20.DeleteTopicsRequest(topic_names=["input"], timeout_ms=5000)
        work = producer.call(None, request, k20.DeleteTopicsResponse, 3)
    elif change == "topic unsynced":
        work = producer.configure(TOPIC_RESOURCE, "input", {"flush.messages": "1000"})
    else:
        work = producer.delete_group()
    synced_topics(site, work)
    if restarts:
        restart(site)
        site.sleep(1)
    assert GROUP_METADATA_TOPIC in synced_topics(site, producer.end(commit=False))


@pytest.mark.parametrize(("configs", "expected"), [({}, []), (SYNCED, ["dlq.jobs"] * 3)])
def test_a_dead_letter_syncs_if_its_record_does(configs, expected):
    site = Site(3, 0)
    jobs = prepared(Jobs(site, configs))
    site.run(jobs.configure(TOPIC_RESOURCE, "dlq.jobs", {"compression.type": "gzip"}))
    worker = site.run(jobs.start_worker("worker"))
    site.run(jobs.submit(b"bad"))
    assert synced_topics(site, worker.poll(jobs.process)) == expected
    assert site.run(jobs.read("dlq.jobs")) == [b"bad"]


def test_a_client_cannot_request_a_sync(monkeypatch):
    def flagged(*arguments, **options):
        built = bytearray(batch.build_batch(*arguments, **options))
        batch.set_sync_flag(built)
        return bytes(built)

    site = Site(3, 0)
    application = prepared(LostTail(site))
    monkeypatch.setattr(client, "build_batch", flagged)
    assert synced_topics(site, application.produce("input", b"record")) == []


def test_a_broker_without_a_disk_syncs_nothing(monkeypatch):
    monkeypatch.setattr("tests.support.power_loss_fs.PowerLossFileSystem.is_persistent", False)
    site = Site(1, 0)
    pipeline = prepared(Pipeline(site, 1, {}))
    site.run(pipeline.create("_schemas", {}))
    assert synced_topics(site, pipeline.work()) == []
    assert synced_topics(site, pipeline.commit("input", 0)) == []
    assert synced_topics(site, pipeline.produce("_schemas", b"schema")) == []


@pytest.mark.parametrize("brokers", [1, 3])
def test_a_sync_needs_no_space_for_the_checkpoint_of_a_new_leader_epoch(brokers):
    site = Site(brokers, 0)
    application = prepared(Pipeline(site, 1))
    site.run(application.commit("input", 2))
    restart(site, "records")
    site.sleep(3)
    site.run(application.commit("input", 3))
    for node in site.nodes.values():
        node.fill_disk()
    site.run(application.commit("input", 1))
    offsets = TopicPartition(GROUP_METADATA_TOPIC, 0)
    assert all(node.log(offsets).unflushed for node in site.nodes.values()), "no flush has failed"
    for node in site.nodes.values():
        node.free_disk()
    restart(site, "records")
    assert site.run(application.committed("input")) == 1


@cleaning_in_steps()
def test_compaction_does_not_rely_on_a_commit_marker_that_a_power_loss_can_take():
    site = Site(1, 0, log_cleaner_enable="true", log_cleaner_backoff_ms="400")
    producer, node = TransactionalProducer(site, 1), site.nodes[1]
    site.run(producer.find_coordinators())
    site.run(producer.create("prices", {"cleanup.policy": "compact"}))
    site.run(producer.initialize())
    site.run(producer.produce("prices", b"old"))
    site.run(producer.send("prices", b"new"))
    log = node.log(TopicPartition("prices", 0))
    node.process.loop.call_soon(log.roll)
    site.sleep(1)
    site.write_back()
    site.run(producer.end(commit=True))
    site.wait(lambda: log.bounds.value.clean_to == 2)

    for _, file in files_of(node.fs.root):
        file.forget_unsynced()
    node.kill(power=True)
    site.power_on()
    site.wait_until_ready()
    site.run(producer.initialize())  # aborts the transaction, if it is open again
    assert site.run(producer.read("prices")) == [b"new"]


# -- offsets that outlive their records ---------------------------------------------------------


def with_unsynced_tail(**settings):
    """Return a standalone broker whose group is at offset 4, although only 1 record is on disk."""
    site = Site(1, 0, **settings)
    application = prepared(LostTail(site))
    site.run(application.produce("input", b"kept"))
    site.write_back()
    site.run(application.work())
    return site, application


def test_a_lowered_offset_stays_when_new_records_have_passed_the_old_one():
    site, application = with_unsynced_tail()
    restart(site, "coordinators")
    for _ in range(5):
        site.run(application.produce("input", b"new"))
    restart(site, "records")
    assert site.run(application.committed("input")) == 1


@pytest.mark.parametrize("power", [False, True])
def test_offsets_are_lowered_wherever_the_start_is_interrupted(power):
    for step in range(1, 100):
        site, application = with_unsynced_tail()
        site.cut_power("coordinators")
        site.power_on()
        node = site.nodes[1]
        stopped = site.at_step(step, lambda node=node: node.kill(power=power))
        site.wait(lambda stopped=stopped, node=node: stopped.done() or node.is_ready)
        if not stopped.done():
            break
        site.power_on()
        assert site.run(application.committed("input")) == 1, step
    assert 3 < step < 99


def test_an_offset_is_lowered_although_the_clock_is_behind_after_the_power_loss():
    site, application = with_unsynced_tail()
    clock = site.nodes[1].clock
    clock.wall_ms = lambda: type(clock).wall_ms(clock) - 3_600_000
    restart(site, "coordinators")
    assert site.run(application.committed("input")) == 1
    site.run(application.commit("input", 4))
    restart(site)
    assert site.run(application.committed("input")) == 4


def test_an_idle_group_stays_lowered_when_its_partition_forgets_the_loss(monkeypatch):
    monkeypatch.setattr(limits, "LOSSES_KEPT", 1)
    site, application = with_unsynced_tail()
    restart(site, "coordinators")
    for _ in range(5):
        site.run(application.produce("input", b"new"))
    site.write_back()
    restart(site, "coordinators")
    assert [each.offset for each in site.zookeeper.state(TopicPartition("input", 0)).losses] == [6]
    assert site.run(application.committed("input")) == 1


def test_a_lowered_offset_that_cannot_be_stored_is_served_all_the_same():
    site, application = with_unsynced_tail()
    limit = {"max.message.bytes": "70"}
    site.run(application.configure(TOPIC_RESOURCE, GROUP_METADATA_TOPIC, limit))
    restart(site, "coordinators")
    assert site.run(application.committed("input")) == 1


def test_storing_a_lowered_offset_leaves_a_deleted_topics_offset_deleted(monkeypatch):
    site, application = with_unsynced_tail()
    monkeypatch.setattr(GroupCleanup, "_queue_purge", lambda *_: None)
    request = k20.DeleteTopicsRequest(topic_names=["input"], timeout_ms=2000)
    site.run(application.call(None, request, k20.DeleteTopicsResponse, 3))
    site.run(application.create("input", {}))
    restart(site, "coordinators")
    assert site.run(application.committed("input")) == -1


def test_an_offset_is_lowered_although_the_operator_has_turned_on_syncing_before_the_start():
    site, application = with_unsynced_tail()
    site.nodes[1].settings["log.flush.interval.messages"] = "1"
    restart(site, "coordinators")
    assert site.run(application.committed("input")) == 1


def test_a_standalone_broker_lowers_offsets_with_a_fixed_protocol_version():
    site, application = with_unsynced_tail(inter_broker_protocol_version="2.3")
    restart(site, "coordinators")
    assert site.run(application.committed("input")) == 1
    site.run(application.commit("input", 4))
    restart(site)
    assert site.run(application.committed("input")) == 4


def test_offsets_are_lowered_if_the_coordinator_first_lacks_descriptors(monkeypatch):
    site, application = with_unsynced_tail()

    def lack_descriptors(*_, **__):
        raise OSError(errno.ENFILE, "Too many open files in system")

    site.cut_power("coordinators")
    with monkeypatch.context() as patch:
        patch.setattr(GroupCoordinator, "create", lack_descriptors)
        site.power_on()
        site.sleep(3)
    site.wait_until_ready()
    assert site.run(application.committed("input")) == 1


@pytest.mark.parametrize("commit", [False, True])
def test_the_offset_of_an_open_transaction_is_lowered_and_stays_pending(commit):
    site, application = with_unsynced_tail()
    site.run(application.commit("input", 0))
    producer = TransactionalProducer(site, 2)
    site.run(producer.initialize())
    site.run(producer.send_offset("input", 4))
    restart(site, "coordinators")
    restart(site)
    site.run(producer.end(commit=commit))
    assert site.run(application.committed("input")) == (1 if commit else 0)


@pytest.mark.parametrize("commit", [False, True])
def test_lowering_leaves_a_pending_rewind_to_its_transaction(commit):
    site, application = with_unsynced_tail()
    producer = TransactionalProducer(site, 2)
    site.run(producer.initialize())
    site.run(producer.send_offset("input", 0))
    restart(site, "coordinators")
    restart(site)
    site.run(producer.end(commit=commit))
    assert site.run(application.committed("input")) == (0 if commit else 1)


def test_a_kill_lowers_no_offset_even_after_an_earlier_power_loss():
    site, application = with_unsynced_tail()
    restart(site, "coordinators")
    site.run(application.commit("input", 100))
    restart(site)
    assert site.run(application.committed("input")) == 100


def show_store_on_first_disk(node, monkeypatch):
    """Let a start find ``metadata.db``, which the simulator keeps outside the disks."""
    node.fs.atomic_write("/data/metadata.db", b"")
    monkeypatch.setattr("kavka.broker.startup.store_directories", lambda _: ["/data"])


@pytest.mark.parametrize("disk", ["failed", "unmounted"])
def test_the_offset_of_a_log_on_a_missing_disk_stays(monkeypatch, disk):
    site, application = with_unsynced_tail(log_dirs="/data,/second,/third")
    node = site.nodes[1]
    show_store_on_first_disk(node, monkeypatch)
    assert node.log(TopicPartition("input", 0)).directory == "/third/input-0"
    site.cut_power("coordinators")
    if disk == "unmounted":
        node.fs.rename("/third", "/elsewhere")
    else:
        listdir = node.fs.listdir

        def failing(path):
            if path.startswith("/third"):
                raise OSError(errno.EIO, "Input/output error")
            return listdir(path)

        monkeypatch.setattr(node.fs, "listdir", failing)
    site.power_on()
    assert site.run(application.committed("input")) == 4


def test_an_accepted_new_disk_reports_the_records_that_it_lacks(monkeypatch):
    site, application = with_unsynced_tail(log_dirs="/data,/second,/third")
    node = site.nodes[1]
    show_store_on_first_disk(node, monkeypatch)
    site.run(application.configure(TOPIC_RESOURCE, "input", SYNCED))
    node.kill(power=False)
    node.fs.rename("/third", "/elsewhere")
    site.power_on()
    assert site.run(application.committed("input")) == 4
    node.fs.mkdir("/third")
    node.fs.atomic_write("/third/meta.properties", node.fs.read_bytes("/data/meta.properties"))
    restart(site)
    assert site.run(application.committed("input")) == 0
    assert "input-0 from offset 0" in dict(node.process.broker.problems)[Kind.RECORDS_LOST]


def test_an_interrupted_start_does_not_forget_that_a_disk_is_missing():
    site, application = with_unsynced_tail(log_dirs="/data,/second,/third")
    node = site.nodes[1]
    for directory in ("/data", "/second"):  # as 1.0.0 left them, so the disk passes for new
        node.fs.unlink(f"{directory}/{ROSTER}")
    site.run(application.configure(TOPIC_RESOURCE, "input", SYNCED))
    node.kill(power=False)
    node.fs.rename("/third", "/elsewhere")
    node.start()
    site.wait(lambda: node.fs.exists("/third/meta.properties"))
    assert not node.fs.exists("/third/.kavka_boot"), "the start has come too far"
    restart(site)
    assert site.run(application.committed("input")) == 4
    assert "input-0 from offset 0" in dict(node.process.broker.problems)[Kind.RECORDS_LOST]


def test_the_offset_of_a_log_that_a_restored_snapshot_lacks_is_lowered():
    site, application = with_unsynced_tail(log_dirs="/data,/second,/third")
    node = site.nodes[1]
    node.kill(power=False)
    node.fs.remove_tree("/third/input-0")
    node.fs.unlink("/third/.kavka_boot")  # as the manual asks after a restore
    site.power_on()
    assert site.run(application.committed("input")) == 0


def test_a_share_group_skips_nothing_if_the_truncation_of_its_state_is_interrupted(monkeypatch):
    site = Site(1, 0)
    jobs = prepared(Jobs(site, {}))
    site.run(jobs.work())
    restart(site, "coordinators")
    new = {b"new %d" % number for number in range(5)}
    for value in sorted(new):
        site.run(jobs.submit(value))
    truncating = []

    async def hang(*_):
        truncating.append(True)
        await site.nodes[1].process.loop.create_future()

    monkeypatch.setattr(site.nodes[1].process.broker.share_persister, "initialize", hang)
    starting = site.operator.start(jobs.start_worker("second"))
    site.wait(lambda: truncating)
    restart(site)
    site.wait(starting.done)
    assert jobs.accepted >= new
