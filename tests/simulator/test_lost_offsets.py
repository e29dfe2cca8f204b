"""After a loss in a cluster, groups skip no new records. Nothing else moves a committed offset."""

import errno

import pytest

from kavka.broker.groups import offset_manager
from kavka.config import limits
from kavka.protocol.messages import k08_offset_commit as k08
from kavka.protocol.messages import k09_offset_fetch as k09
from kavka.protocol.messages import k20_delete_topics as k20
from kavka.protocol.messages import k43_elect_leaders as k43
from kavka.protocol.topics import GROUP_METADATA_TOPIC as OFFSETS
from kavka.protocol.topics import TRANSACTION_STATE_TOPIC, TopicPartition
from kavka.replication import losses, znodes
from kavka.replication.store.base import Create
from kavka.replication.znodes import TopicNode
from kavka.storage.directories.log_directory import LogDirectory
from tests.simulator.blackouts.client import Client, TransactionalProducer
from tests.simulator.blackouts.site import Site
from tests.support.scale import others_long

pytestmark = pytest.mark.simulator

TOPIC = "input"
HOUR_MS = 3_600_000
UNCLEAN = {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}


class Story(Client):
    """A cluster whose coordinators are on brokers 1 to 3, with a topic and a group."""

    def __init__(self, replicas, configs=None, seed=0):
        super().__init__(Site(max(3, *replicas), seed))
        self.nodes = self.site.nodes
        self.replicas = replicas
        self.place(OFFSETS, (1, 2, 3), {"cleanup.policy": "compact"})
        self.place(TRANSACTION_STATE_TOPIC, (1, 2, 3), {"cleanup.policy": "compact"})
        self.place(TOPIC, replicas, configs or {})

    def place(self, topic, replicas, configs):
        zookeeper = self.site.zookeeper
        node = TopicNode(self.site.world.random.randbytes(16), {0: list(replicas)})
        for path, data in (
            (znodes.config_path("topics", topic), znodes.encode_config(configs)),
            (znodes.topic_path(topic), znodes.encode_topic(node)),
        ):
            zookeeper.tree.create(Create(path, data), zookeeper.now_ms())
        zookeeper.fire_watches()
        self.site.sleep(1)

    def state(self, topic=TOPIC):
        return self.site.zookeeper.state(TopicPartition(topic, 0))

    def write(self, count):
        for _ in range(count):
            self.site.run(self.produce(TOPIC, b"record"))

    def move_to(self, offset, leader_epoch=-1):
        partition = k08.OffsetCommitRequestPartition(
            committed_offset=offset, committed_leader_epoch=leader_epoch
        )
        topics = [k08.OffsetCommitRequestTopic(name=TOPIC, partitions=[partition])]
        request = k08.OffsetCommitRequest(group_id=self.group, topics=topics)
        self.site.run(self.call(OFFSETS, request, k08.OffsetCommitResponse, 7))

    def offset(self):
        return self.site.run(self.committed(TOPIC))

    def read_unsynced(self, kept=2, unsynced=3):
        """Let the group read records that are on disk, and then some that are not."""
        self.write(kept)
        self.site.write_back()
        self.write(unsynced)
        self.move_to(self.site.leader(TOPIC).log(TopicPartition(TOPIC, 0)).log_end_offset)

    def black_out(self, *numbers):
        """Restart these brokers, or all, after a power loss that keeps only the commits."""
        for number in numbers or self.nodes:
            self.site.decide_fates(self.nodes[number], "coordinators")
            self.nodes[number].kill(power=True)
        self.site.power_on()
        self.settle()

    def settle(self):
        self.site.wait_until_ready()
        self.site.wait(lambda: len(self.state().isr) == len(self.replicas))
        self.site.wait(lambda: self.site.leader(TOPIC) and len(self.state(OFFSETS).isr) > 1)
        self.site.sleep(1)

    def kill(self, number):
        self.nodes[number].kill(power=False)
        self.site.sleep(4)

    def start(self, number):
        self.nodes[number].start()
        self.site.wait(lambda: self.nodes[number].is_ready)
        self.site.sleep(2)

    def restart_each(self):
        for number, node in self.nodes.items():
            node.process.loop.start(node.process.stop())
            self.site.wait(lambda node=node: not node.is_up)
            self.start(number)
            self.settle()

    def move_coordinator(self):
        number = self.state(OFFSETS).leader
        self.kill(number)
        self.start(number)
        assert self.state(OFFSETS).leader != number

    def leave_behind(self):
        """Leave the topic offline, with the group at 5 and two records on the second replica."""
        first, second = self.replicas
        self.write(2)
        self.kill(second)
        self.write(3)
        self.move_to(5)
        self.kill(first)

    def set_clock(self, number, ahead_ms):
        clock = self.nodes[number].clock
        clock.wall_ms = lambda: type(clock).wall_ms(clock) + ahead_ms

    def set_coordinators_clocks(self, ahead_ms):
        """Make the clocks of the brokers that may coordinate differ from the topic's brokers'."""
        for number in (1, 2, 3):
            self.set_clock(number, ahead_ms)


# -- losses -------------------------------------------------------------------------------------


@pytest.mark.parametrize("replicas", [(1, 2, 3), (3,)])
@pytest.mark.parametrize("seed", others_long(0, *range(1, 12)))
def test_the_first_answer_after_a_blackout_is_lowered(seed, replicas):
    story = Story(replicas, seed=seed)
    story.pause = 0.001
    story.read_unsynced()
    story.site.cut_power("coordinators")
    story.site.power_on()
    assert story.offset() == 2


def test_a_lowered_offset_has_no_leader_epoch():
    story = Story((1, 2, 3))
    story.read_unsynced()
    story.move_to(5, leader_epoch=story.state().leader_epoch)
    story.black_out()
    request = k09.OffsetFetchRequest(group_id=story.group, topics=None)
    response = story.site.run(story.call(OFFSETS, request, k09.OffsetFetchResponse, 7))
    [found] = response.topics[0].partitions
    assert (found.committed_offset, found.committed_leader_epoch) == (2, -1)


def test_an_offset_stays_lowered_through_new_records_and_restarts():
    story = Story((1, 2, 3))
    story.read_unsynced()
    story.black_out()
    story.write(10)
    story.move_coordinator()
    assert story.offset() == 2
    story.restart_each()
    assert story.offset() == 2


def test_the_longest_log_decides():
    story = Story((1, 2, 3))
    story.read_unsynced()
    story.nodes[2].fs.sync_volume("/")
    story.write(2)
    story.move_to(7)
    story.black_out()
    assert story.offset() == 5


@pytest.mark.parametrize("by_hand", [False, True])
def test_an_unclean_election_lowers_to_the_start_of_its_epoch(by_hand):
    story = Story((4, 5), {"min.insync.replicas": "1"} if by_hand else UNCLEAN)
    story.leave_behind()
    assert story.offset() == 5
    story.start(5)
    if by_hand:
        wanted = [k43.TopicPartitions(topic=TOPIC, partitions=[0])]
        request = k43.ElectLeadersRequest(election_type=1, topic_partitions=wanted, timeout_ms=2000)
        story.site.run(story.call(None, request, k43.ElectLeadersResponse, 2))
    story.write(10)
    assert story.offset() == 2


def test_a_commit_while_the_partition_is_offline_is_lowered():
    story = Story((4, 5), UNCLEAN)
    story.leave_behind()
    story.move_to(5)
    story.start(5)
    assert story.offset() == 2


def test_coordinators_that_were_down_at_the_loss_lower_later():
    story = Story((4, 5), UNCLEAN)
    story.leave_behind()
    for number in (1, 2, 3):
        story.kill(number)
    story.start(5)
    story.write(10)
    story.site.power_on()
    assert story.offset() == 2


def test_a_coordinator_that_returns_first_from_a_blackout_waits_for_the_partition():
    story = Story((4,))
    story.read_unsynced()
    story.site.cut_power("coordinators")
    story.site.power_on(but=story.nodes[4])
    asking = story.site.operator.start(story.committed(TOPIC))
    story.site.sleep(10)
    story.start(4)
    assert asking.result() == 2


def test_a_coordinator_does_not_wait_for_good():
    story = Story((4,))
    story.read_unsynced()
    story.site.cut_power("coordinators")
    story.site.power_on(but=story.nodes[4])
    assert story.offset() == 5


@pytest.mark.parametrize("commit", [False, True])
def test_the_offset_of_an_open_transaction_is_lowered(commit):
    story = Story((4,))
    story.read_unsynced()
    story.move_to(1)
    producer = TransactionalProducer(story.site, 2)
    story.site.run(producer.initialize())
    story.site.run(producer.send_offset(TOPIC, 5))
    story.black_out(4)
    story.write(10)
    story.site.run(producer.end(commit=commit))
    assert story.offset() == (2 if commit else 1)


@pytest.mark.parametrize("replicas", [(1, 2, 3), (3,)])
@pytest.mark.parametrize(("commits_between", "expected"), [(False, 2), (True, 8)])
def test_a_second_loss(replicas, commits_between, expected):
    story = Story(replicas)
    story.read_unsynced()
    story.black_out()
    story.write(6)
    story.site.write_back()
    story.write(3)
    if commits_between:
        story.move_to(11)
    story.black_out()
    assert story.offset() == expected


def test_a_partition_remembers_only_its_latest_losses(monkeypatch):
    monkeypatch.setattr(limits, "LOSSES_KEPT", 2)
    story = Story((4,))
    for _ in range(3):
        story.read_unsynced()
        story.black_out(4)
    assert [each.offset for each in story.state().losses] == [4, 6]


def test_records_that_return_with_a_longer_log_are_not_repeated():
    story = Story((4, 5), UNCLEAN)
    story.leave_behind()
    story.start(5)
    story.kill(5)
    story.start(4)
    assert story.offset() == 5


# -- commits that follow a loss -----------------------------------------------------------------


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_later_commit_without_an_epoch_stays_whatever_the_clocks_say(in_transaction):
    story = Story((4,))
    story.set_coordinators_clocks(-HOUR_MS)
    story.read_unsynced()
    story.black_out(4)
    story.write(10)
    if in_transaction:
        producer = TransactionalProducer(story.site, 2)
        story.site.run(producer.initialize())
        story.site.run(producer.send_offset(TOPIC, 5))
        story.site.run(producer.end(commit=True))
    else:
        story.move_to(5)  # the same number, but now a position among the new records
    assert story.offset() == 5
    story.move_coordinator()
    assert story.offset() == 5


@pytest.mark.parametrize("sign", ["time", "epoch"])
def test_a_later_commit_stays_if_its_coordinator_has_not_heard_of_the_loss(sign):
    story = Story((4,))
    if sign == "epoch":
        story.set_coordinators_clocks(-HOUR_MS)
    story.read_unsynced()
    metadata = story.site.leader(OFFSETS).process.broker.metadata
    delayed = []
    metadata.update = delayed.append
    story.black_out(4)
    story.write(10)
    assert not metadata.partition(TOPIC, 0).losses
    story.move_to(12, story.state().leader_epoch if sign == "epoch" else -1)
    del metadata.update
    for request in delayed:
        metadata.update(request)
    assert metadata.partition(TOPIC, 0).losses
    assert story.offset() == 12


def test_a_later_commit_through_a_coordinator_of_an_older_release_stays(monkeypatch):
    story = Story((1, 2, 3))
    story.read_unsynced()
    story.black_out()
    story.write(10)
    with monkeypatch.context() as old:
        old.setattr(offset_manager, "after_losses", lambda value, _: value)
        story.move_to(12)
    story.move_coordinator()
    assert story.offset() == 12


def test_a_leader_of_an_older_release_only_ends_the_protection(monkeypatch):
    story = Story((4, 5), UNCLEAN)
    story.leave_behind()
    monkeypatch.setattr(losses, "from_request", lambda _: ())
    story.start(5)
    story.start(4)
    monkeypatch.undo()
    story.restart_each()
    assert story.state().losses == ()
    assert story.offset() == 5


def test_a_recreated_topic_has_no_losses():
    story = Story((1, 2, 3))
    story.read_unsynced()
    story.black_out()
    request = k20.DeleteTopicsRequest(topic_names=[TOPIC], timeout_ms=2000)
    story.site.run(story.call(None, request, k20.DeleteTopicsResponse, 3))
    story.site.sleep(1)
    story.place(TOPIC, (1, 2, 3), {})
    assert story.offset() == -1
    for node in story.nodes.values():
        assert node.process.broker.metadata.partition(TOPIC, 0).losses == ()


# -- harmless events ----------------------------------------------------------------------------


def kill_all(story):
    for node in story.nodes.values():
        node.kill(power=False)
    story.site.power_on()
    story.settle()


def fail_over(story):
    leader = story.state().leader
    story.kill(leader)
    story.start(leader)


@pytest.mark.parametrize("replicas", [(1, 2, 3), (3,)])
@pytest.mark.parametrize("event", [Story.restart_each, kill_all, fail_over])
def test_without_a_loss_even_an_offset_beyond_the_end_stays(event, replicas):
    story = Story(replicas, {"unclean.leader.election.enable": "true"})
    story.write(2)
    story.move_to(100)
    event(story)
    assert story.offset() == 100
    assert story.state().losses == ()


@pytest.mark.parametrize(
    ("replicas", "configs", "without_power"),
    [
        ((1, 2, 3), {}, (1, 2)),
        ((1, 2, 3), {"flush.messages": "1"}, (1, 2, 3)),
        ((3,), {"flush.messages": "1"}, (1, 2, 3)),
    ],
)
def test_a_power_loss_that_takes_no_record_moves_nothing(replicas, configs, without_power):
    story = Story(replicas, configs)
    story.write(2)
    story.move_to(100)
    story.black_out(*without_power)
    assert story.offset() == 100


def test_a_group_that_lags_behind_the_loss_stays():
    story = Story((1, 2, 3))
    story.read_unsynced()
    story.move_to(1)
    story.black_out()
    assert story.offset() == 1


def test_an_offline_partition_holds_back_no_offset_without_a_power_loss():
    story = Story((4,))
    story.read_unsynced()
    for node in story.nodes.values():
        node.kill(power=False)
    story.site.power_on(but=story.nodes[4])
    asking = story.site.operator.start(story.committed(TOPIC))
    story.site.wait(asking.done, limits.LOSSES_EXPECTED_SECONDS / 2)
    assert asking.result() == 5


# -- empty disks --------------------------------------------------------------------------------


def stopped_with_disks(replicas, log_dirs="/data"):
    """Return a story whose group is at 5, and whose broker 4 is down, with its log in ``/data``."""
    story = Story(replicas)
    story.read_unsynced()
    story.kill(4)
    story.nodes[4].settings["log.dirs"] = log_dirs
    story.start(4)
    story.kill(4)
    return story


def unmount(fs):
    fs.rename("/data", "/elsewhere")


def mount(fs):
    fs.remove_tree("/data")
    if fs.exists(f"/second/{TOPIC}-0"):  # the broker does not start with two logs
        fs.remove_tree(f"/second/{TOPIC}-0")
    fs.rename("/elsewhere", "/data")


def test_a_sole_replica_with_a_new_disk_lowers_to_zero():
    story = stopped_with_disks((4,))
    story.nodes[4].replace_disk()
    story.start(4)
    story.write(10)
    story.restart_each()
    assert story.offset() == 0
    story.move_to(5)  # the same number, but now among the new records
    assert story.offset() == 5


@pytest.mark.parametrize("log_dirs", ["/data", "/data,/second"])
@pytest.mark.parametrize(("commit", "expected"), [(None, 5), (3, 3), (10, 5)])
def test_the_return_of_a_sole_replicas_disk_undoes_its_loss(log_dirs, commit, expected):
    story = stopped_with_disks((4,), log_dirs)
    unmount(story.nodes[4].fs)
    story.start(4)
    story.write(10)
    assert story.offset() == 0
    if commit is not None:
        story.move_to(commit)
    story.kill(4)
    mount(story.nodes[4].fs)
    story.start(4)
    assert story.offset() == expected


@pytest.mark.parametrize("others_are_down", [False, True])
def test_an_empty_disk_lowers_nothing_if_the_partition_has_other_replicas(others_are_down):
    story = stopped_with_disks((4, 5, 6))
    if others_are_down:
        story.kill(5)
        story.kill(6)
    story.nodes[4].replace_disk()
    story.start(4)
    assert story.offset() == 5
    story.site.power_on()
    story.settle()
    assert (story.offset(), story.state().losses) == (5, ())


def test_an_added_disk_lowers_nothing():
    story = stopped_with_disks((4,), "/data,/second")
    story.start(4)
    assert (story.offset(), story.state().losses) == (5, ())


def test_an_empty_disk_lowers_nothing_while_the_logs_directory_is_offline(monkeypatch):
    def open_all_but_data(directory, fs, path, *rest):
        if path == "/data":
            raise OSError(errno.EIO, "the disk has failed")
        open_directory(directory, fs, path, *rest)

    story = stopped_with_disks((4,), "/data,/second")
    story.nodes[4].fs.remove_tree("/second")
    open_directory = LogDirectory.__init__
    with monkeypatch.context() as failing:
        failing.setattr(LogDirectory, "__init__", open_all_but_data)
        story.start(4)
    assert story.nodes[4].process.broker.logs.directories.offline_reasons()
    assert (story.offset(), story.state().losses) == (5, ())
    story.kill(4)
    story.start(4)
    assert story.offset() == 5
