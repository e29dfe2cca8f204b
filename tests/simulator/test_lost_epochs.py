"""A restarted producer gets a new epoch, even if a power loss has taken its predecessor's.

In transaction version 2, each transaction has its own epoch, which asynchronous topics do not sync.
"""

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC, TopicPartition
from kavka.replication.replicas.replica_manager import ReplicaManager
from tests.simulator.blackouts.client import SYNCED, TransactionalProducer
from tests.simulator.blackouts.site import Site, files_of

pytestmark = pytest.mark.simulator

BLOCK = 4


@pytest.fixture
def small_blocks(monkeypatch):
    monkeypatch.setattr("kavka.broker.transactions.model.EPOCHS_PER_BLOCK", BLOCK)


def started_producer(site, version=2):
    producer = TransactionalProducer(site, version)
    site.run(producer.initialize())
    return producer


def commit(producer, topic, value):
    producer.site.run(producer.send(topic, value))
    producer.site.run(producer.end(commit=True))


def after_transactions(brokers, count):
    """Return a site, and a producer whose transactions are on disk only if they were synced."""
    site = Site(brokers, 0)
    client = TransactionalProducer(site, 2)
    site.run(client.find_coordinators())
    for topic, configs in {"input": {}, "left": {}, "right": {}, "synced": SYNCED}.items():
        site.run(client.create(topic, configs))
    producer = started_producer(site)
    site.write_back()
    for _ in range(count):
        commit(producer, "left", b"old")
    return site, producer


def restart(site, *, power):
    """Restart all brokers. A power loss takes the unsynced records of the internal topics."""
    if power:
        site.cut_power("records")
    else:
        for node in site.nodes.values():
            node.kill(power=False)
    site.power_on()
    site.wait_until_ready()


def epoch_of(producer):
    return producer.identity["producer_epoch"]


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("count", [1, 2, 3])
def test_a_batch_is_no_duplicate_of_a_hanging_one(brokers, version, count):
    site, producer = after_transactions(brokers, count)
    site.run(producer.send("right", b"hangs"))
    restart(site, power=True)
    successor = started_producer(site, version)
    site.run(successor.send("left", b"new"))
    commit(successor, "right", b"new")
    assert site.run(successor.read("right")) == [b"hangs", b"new"]


@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("count", [1, 2])
def test_offsets_are_committed_although_earlier_ones_hang(brokers, count):
    site, producer = after_transactions(brokers, count)
    site.run(producer.produce("input", b"input"))
    site.run(producer.send_offset("input", 0))
    for node in site.nodes.values():
        for path, file in files_of(node.fs.root):
            if GROUP_METADATA_TOPIC in path:
                file.sync()
    restart(site, power=True)
    successor = started_producer(site)
    site.run(successor.send_offset("input", 1))
    commit(successor, "right", b"output")
    assert site.run(successor.committed("input")) == 1


@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("count", [1, 2])
def test_a_predecessor_that_still_runs_is_fenced(brokers, count):
    site, zombie = after_transactions(brokers, count)
    restart(site, power=True)
    successor = started_producer(site)

    async def refused():
        with pytest.raises(KafkaError) as error:
            await zombie.send("synced", b"zombie")
        return error.value.code

    assert site.run(refused()) is ErrorCode.INVALID_PRODUCER_EPOCH
    commit(successor, "synced", b"new")
    assert site.run(successor.read("synced")) == [b"new"]


@pytest.mark.parametrize("count", range(1, 2 * BLOCK + 2))
@pytest.mark.parametrize("restarts", [[True], [True, False], [True, True]], ids=str)
def test_the_epoch_is_new_wherever_the_block_ends(small_blocks, count, restarts):
    site, producer = after_transactions(1, count)
    for power in restarts:
        restart(site, power=power)
    assert epoch_of(started_producer(site)) > epoch_of(producer)


@pytest.mark.parametrize("brokers", [1, 3])
def test_a_block_is_reserved_although_a_kill_precedes_its_sync(small_blocks, monkeypatch, brokers):
    site, producer = after_transactions(brokers, BLOCK - 1)
    site.run(producer.send("left", b"old"))
    coordinator = site.leader(TRANSACTION_STATE_TOPIC)
    log = coordinator.log(TopicPartition(TRANSACTION_STATE_TOPIC, 0))
    before = log.log_end_offset
    with monkeypatch.context() as patch:
        patch.setattr(ReplicaManager, "_request_flush", lambda *_: None)
        ending = site.operator.start(producer.end(commit=True))
        site.wait(lambda: log.log_end_offset > before)
        assert log.unflushed
        coordinator.kill(power=False)
    site.power_on()
    site.wait(ending.done)
    site.wait_until_ready()
    commit(producer, "left", b"old")
    restart(site, power=True)
    assert epoch_of(started_producer(site)) > epoch_of(producer) > BLOCK


def test_a_block_costs_one_sync(small_blocks):
    site, producer = after_transactions(1, 0)
    syncs = []
    for _ in range(2 * BLOCK + 1):
        site.synced.clear()
        commit(producer, "left", b"value")
        site.sleep(0.1)
        syncs.append(sum(path.endswith(".log") for path in site.synced))
    assert syncs == [1, 0, 0, 1, 0, 0, 0, 1, 0]


@pytest.mark.parametrize(("version", "restarts"), [(1, False), (1, True), (2, False)])
def test_other_producers_skip_no_epochs(version, restarts):
    site, _ = after_transactions(1, 0)
    producer = started_producer(site, version)
    commit(producer, "left", b"value")
    if restarts:
        restart(site, power=False)
    assert epoch_of(started_producer(site, version)) == epoch_of(producer) + 1


def test_only_the_first_producer_after_a_restart_skips_epochs():
    site, running = after_transactions(1, 1)
    restart(site, power=False)
    commit(running, "left", b"value")
    assert epoch_of(running) == 2
    first = started_producer(site)
    assert epoch_of(first) == 256
    commit(first, "left", b"value")
    assert epoch_of(started_producer(site)) == 258
