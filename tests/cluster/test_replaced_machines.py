"""A hanging broker resumes after another process has started with its id."""

import threading
from contextlib import ExitStack, closing

import pytest

from kavka.replication import znodes
from tests.cluster.kafka_cluster import Cluster, Member
from tests.cluster.proxy import Proxies
from tests.cluster.verifiable_writer import log_bytes
from tests.support.admin import produce_numbers
from tests.support.broker_process import free_port, wait_for
from tests.support.cli import kavka, run
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]

ZOOKEEPER = 0  # its key among the proxies
REPLACED = "Another process has started with broker.id=2"


class Site(Cluster):
    """Three brokers, and a spare machine for broker 2. Broker 3 is the controller.

    Both processes of broker 2 reach ZooKeeper through proxies of their own.
    """

    def __init__(self, directory, stack):
        zookeeper = stack.enter_context(running_zookeeper(directory / "zookeeper"))
        super().__init__(zookeeper, directory, settings={"min.insync.replicas": "2"})
        self.old = self[2]
        listeners = f"PLAINTEXT://127.0.0.1:{free_port()}"
        self.new = Member(2, directory / "spare", {**self.settings, "listeners": listeners})
        self.links = {}
        for member in (self.old, self.new):
            link = stack.enter_context(closing(Proxies({ZOOKEEPER: zookeeper.port})))
            address = f"127.0.0.1:{link.ports[ZOOKEEPER]}"
            member.settings["zookeeper.connect"] = self.connect.replace(zookeeper.address, address)
            self.links[member] = link
        stack.callback(self._kill_all)

    def _kill_all(self):
        for member in (self[1], self[3], self.old, self.new):
            if member.running:
                member.kill()

    def holder(self):
        """Return the process that is registered as broker 2, or None."""
        address = self.metadata(self[3]).brokers.get(2)
        return next((each for each in (self.old, self.new) if each.bootstrap == address), None)

    def hang(self):
        self.old.pause()
        wait_for("the eviction", lambda: self.holder() is None, 60)

    def write(self, count):
        produce_numbers(self[1], "t", count)

    def throttle_broker_2(self):
        topic = "--topic t --add-config follower.replication.throttled.replicas=0:2"
        broker = "--broker 2 --add-config follower.replication.throttled.rate=1"
        for change in (topic, broker):
            assert kavka(self[3], f"configs alter {change}").returncode == 0


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        for number in (3, 1, 2):
            site[number].start()
        site.wait_for_brokers({1, 2, 3})
        site.create("t", replica_assignment=[[1, 2, 3]])
        yield site


def copy_of(member):
    return log_bytes(member.data_dir / "t-0")


@pytest.mark.parametrize("reaches_zookeeper", [True, False])
def test_the_old_process_does_not_put_its_replacement_into_the_isr(site, reaches_zookeeper):
    for _ in range(20):
        site.write(1)
    site.throttle_broker_2()
    for member in (site.old, site.new):  # one batch per fetch, and then the throttle's pause
        member.settings["replica.fetch.max.bytes"] = "1"
    site.old.stop()
    behind = copy_of(site.old)
    site.write(1)
    site.write(1)
    site.old.start()
    wait_for("the old process to follow", lambda: copy_of(site.old) != behind)
    site.hang()  # outside the ISR, so that the leader epoch stays the same
    assert copy_of(site.old) != copy_of(site[1])
    site.new.start()
    wait_for("the replacement to follow", lambda: copy_of(site.new))

    if not reaches_zookeeper:
        site.links[site.old].block(ZOOKEEPER)
    site.old.resume()
    outcome = REPLACED if reaches_zookeeper else "error=STALE_BROKER_EPOCH"

    def has_joined():
        return "from=[1, 3] to=[1, 2, 3]" in site[1].log()

    wait_for("the old process to fail", lambda: outcome in site.old.log() or has_joined(), 90)
    assert not has_joined()
    site.wait_for_isr("t", 2)
    assert copy_of(site.new) != copy_of(site[1])


def test_the_old_process_exits_and_its_replacement_keeps_the_id(site):
    site.hang()
    site.old.resume()
    wait_for("a broker that was not replaced", lambda: site.holder() is site.old)
    site.wait_for_isr("t", 3)

    site.hang()
    site.new.start()
    site.wait_for_isr("t", 3)
    assert site.new.stop() == 0
    site.old.resume()
    wait_for("an outcome", lambda: site.old.process.poll() is not None or site.holder())
    assert site.old.process.poll() == 1
    assert REPLACED in site.old.log() and "Controlled shutdown" not in site.old.log()
    site.new.start()
    wait_for("the replacement", lambda: site.holder() is site.new)
    site.wait_for_isr("t", 3)


def test_a_process_from_a_lost_zookeeper_does_not_lock_its_replacement_out(site):
    site.old.stop()
    site.old.start()  # its number is now above its replacement's
    site.write(1)
    wait_for("the old process to follow", lambda: copy_of(site.old))
    site.old.pause()
    survivors = site[3], site[1]
    for member in survivors:
        member.kill()
    site.zookeeper.restart_with(None)
    for member in survivors:
        settings = [f"--set={name}={value}" for name, value in member.settings.items()]
        assert run("cluster", "recover", "--brokers", "1,3", *settings).returncode == 0
    site.members[2] = site.new
    for member in (*survivors, site.new):
        member.start()
    site.wait_for_brokers({1, 2, 3})
    site.create("later", replica_assignment=[[1, 2, 3]])

    site.old.resume()
    wait_for("the old process to notice", lambda: "kavka cluster recover" in site.old.log())
    site.old.kill()
    produce_numbers(site[1], "later", 1)
    assert log_bytes(site.new.data_dir / "later-0")
    assert "Leader rejected a replica fetch" not in site.new.log()


def test_a_second_process_does_not_keep_a_live_broker_out_of_the_isr(site):
    is_held, is_released = threading.Event(), threading.Event()

    def hold_start_number(data):
        if znodes.start_path(2).encode() in data:
            is_held.set()
            is_released.wait(60)

    site.links[site.new].on_data = hold_start_number
    site.hang()
    site.new.launch()
    assert is_held.wait(60)
    site.old.resume()
    wait_for("the live broker", lambda: site.holder() is site.old)
    is_released.set()
    assert site.new.process.wait(60) == 1
    assert "broker.id=2 is in use" in site.new.log()

    site.write(1)
    site.wait_for_isr("t", 3)
    assert copy_of(site.old) == copy_of(site[1])
    assert "Leader rejected a replica fetch" not in site.old.log()
