"""Share groups in the group coordinator, on an in-memory log and a fake share coordinator."""

import asyncio
from functools import wraps
from random import Random
from types import SimpleNamespace

import pytest

from kavka.broker.groups import member_budget
from kavka.broker.groups.consumer.assignors import AssignableTopic
from kavka.broker.groups.consumer.member import TopicIdPartition
from kavka.broker.groups.consumer.messages import HeartbeatParams
from kavka.broker.groups.consumer.topics import NoTopics
from kavka.broker.groups.coordinator import GroupCoordinator
from kavka.broker.groups.model import LeavingMember
from kavka.broker.groups.share.group import ShareHeartbeat
from kavka.broker.groups.share.state import replay
from kavka.broker.groups.share_lag import ShareOffset
from kavka.broker.groups.share_manager import ShareServices
from kavka.broker.handlers.k16_list_groups import listing_filter
from kavka.broker.share.state.model import NOT_INITIALIZED, ShareState
from kavka.config import limits
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from tests.unit.broker.groups.harness import AT_ONCE, T0, Harness

T, U = b"t" * 16, b"u" * 16


def in_loop(test):
    @wraps(test)
    def run(*args, **kwargs):
        asyncio.run(test(*args, **kwargs))

    return run


async def settle():
    for _ in range(20):
        await asyncio.sleep(0)


class Topics(NoTopics):
    def __init__(self):
        self.version = 0
        self.topics = {"t": AssignableTopic(T, 2)}

    def set(self, name, topic):
        self.topics[name] = topic
        if topic is None:
            del self.topics[name]
        self.version += 1

    def find(self, names):
        return {name: self.topics[name] for name in names if name in self.topics}

    def name_of(self, topic_id):
        return next((n for n, topic in self.topics.items() if topic.topic_id == topic_id), None)


class FakePersister:
    def __init__(self):
        self.states = {}
        self.error = None
        self.open = asyncio.Event()
        self.open.set()
        self.version = 0
        self.missing = KafkaError(ErrorCode.INVALID_REQUEST)  # the summary if there is no state

    def coordinators_version(self):
        return self.version

    async def initialize(self, start_offsets, state_epoch):
        await self.open.wait()
        if self.error is None:
            for key, offset in start_offsets.items():
                self.states[key] = ShareState(state_epoch, 0, offset, 0, ())
        return dict.fromkeys(start_offsets, self.error)

    async def delete(self, keys):
        await self.open.wait()
        if self.error is None:
            for key in keys:
                self.states.pop(key, None)
        return dict.fromkeys(keys, self.error)

    async def read_summaries(self, keys):
        return {key: self.states.get(key, self.missing) for key in keys}


class Shares(Harness):
    def __init__(self, settings=AT_ONCE, max_size=200, assignment_interval_ms=0):
        super().__init__(settings)
        self.topics, self.persister, self.tasks = Topics(), FakePersister(), []
        self.epochs, self.assigned = {}, {}
        timeouts = SimpleNamespace(
            share_session_timeout_ms=45_000,
            share_heartbeat_interval_ms=5_000,
            share_assignment_interval_ms=assignment_interval_ms,
        )
        services = ShareServices(
            max_size=max_size,
            timeouts=lambda _: timeouts,
            persister=lambda: self.persister,
            end_offsets=self.end_offsets,
            spawn=lambda work: self.tasks.append(asyncio.create_task(work)),
        )
        self.groups = GroupCoordinator(
            settings,
            self.log,
            self.clock,
            self.timers.call_later,
            self.offload,
            lambda: 1,
            lambda: "id",
            self.topics,
            share_services=lambda: services,
        )
        self.groups.start()
        self.groups.on_elected(0, 0)
        self.partitions = self.groups.shares.partitions

    async def end_offsets(self, partitions):
        failure = KafkaError(ErrorCode.LEADER_NOT_AVAILABLE)
        return {each: failure if each.partition else 10 for each in partitions}

    def beat(self, member, epoch=None, topics=None, group="g"):
        """Send a heartbeat, by default with the member's last epoch; return its outcome."""
        epoch = self.epochs[member] if epoch is None else epoch
        if epoch == 0 and topics is None:
            topics = ["t"]
        outcomes = []
        beat = ShareHeartbeat(member, epoch, None if topics is None else frozenset(topics))
        self.groups.shares.heartbeat(group, beat, outcomes.append)
        if outcomes and (reply := outcomes[0].reply):
            self.epochs[member] = reply.epoch
            if reply.assigned is not None:
                self.assigned[member] = sorted(reply.assigned)
        return outcomes[0] if outcomes else None

    async def converge(self, *members):
        for _ in range(3):
            for member in members:
                assert self.beat(member, self.epochs.get(member, 0)).error is ErrorCode.NONE
            await settle()

    async def used_and_empty(self):
        await self.converge("a")
        self.beat("a", -1)

    async def delete(self, *groups):
        results = []
        self.groups.delete_groups(groups, results.append)
        await settle()
        (only,) = results
        return only

    def interval(self, member):
        return self.groups.shares.heartbeat_interval_ms("g", self.epochs[member])

    def listed(self, **filters):
        return [*filter(listing_filter(**filters), self.groups.list_groups()[1])]

    def start_offsets(self):
        return [state.start_offset for _, state in sorted(self.persister.states.items())]

    @property
    def data(self):
        return self.groups.registry.find_share("g").data


@in_loop
async def test_partitions_are_assigned_as_soon_as_they_are_initialized():
    h = Shares()
    h.persister.open.clear()
    assert h.beat("a", 0).reply == ("a", 2, frozenset())
    await settle()
    assert h.beat("a").reply == ("a", 2, None)
    assert h.interval("a") == 50
    h.timers.advance(4)
    assert h.interval("a") == 2_000
    h.persister.open.set()
    await settle()
    assert h.interval("a") == 50
    assert h.beat("a").reply == ("a", 3, {(T, 0), (T, 1)})
    assert h.persister.states == {("g", T, i): (2, 0, -1, 0, ()) for i in (0, 1)}
    assert h.interval("a") == 5_000
    written = h.log.ends[0]
    assert h.beat("a").reply == ("a", 3, None)
    assert h.log.ends[0] == written


@in_loop
async def test_members_rebalance_and_are_fenced():
    h = Shares(max_size=2)
    assert h.beat("a", 1).error is ErrorCode.GROUP_ID_NOT_FOUND
    await h.converge("a")
    assert h.beat("b", 3).error is ErrorCode.UNKNOWN_MEMBER_ID
    await h.converge("b", "a")
    assert h.assigned == {"a": [(T, 0)], "b": [(T, 1)]}
    assert h.beat("a", 3).reply == ("a", 4, {(T, 0)})  # the previous response was lost
    assert {h.beat("a", epoch).error for epoch in (2, 5)} == {ErrorCode.FENCED_MEMBER_EPOCH}
    assert h.beat("c", 0).error is ErrorCode.GROUP_MAX_SIZE_REACHED
    assert h.beat("a", 0).reply == ("a", 4, {(T, 0)})
    assert h.beat("a", -1).reply == ("a", -1, None)
    assert h.beat("b").reply == ("b", 5, {(T, 0), (T, 1)})
    assert h.beat("b", topics=[]).reply == ("b", 6, frozenset())


@in_loop
async def test_sessions_expire_also_after_a_reload_or_a_failed_write():
    h = Shares()
    await h.converge("a", "b")
    h.reload()
    h.timers.advance(44)
    h.beat("a")
    h.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
    h.timers.advance(5)
    assert list(h.data.members) == ["a", "b"]
    h.log.append_error = None
    h.timers.advance(1)
    assert list(h.data.members) == ["a"]
    assert h.groups.rebalances("g")[1][-1].reason == "heartbeats stopped for 45000 ms"
    h.timers.advance(30 * 86_400)
    assert h.listed() == [("g", "share", "Empty", "share")]  # share groups never expire


@in_loop
async def test_a_response_waits_for_replication_and_a_failed_append_changes_nothing():
    h = Shares()
    h.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
    assert h.beat("a", 0).error is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert h.listed() == []
    h.log.append_error, h.log.replicates = None, False
    assert h.beat("a", 0) is None
    assert h.beat("a", 0) is None  # writes nothing, but depends on the first one's records
    h.log.replicate()
    await settle()
    assert h.persister.states == {}  # the intent is not replicated yet
    h.log.replicate()
    await settle()
    assert len(h.persister.states) == 2


@in_loop
async def test_topic_creation_growth_and_deletion():
    h = Shares()
    h.beat("a", 0, ["u"])
    h.topics.set("u", AssignableTopic(U, 1))
    await h.converge("a")
    assert h.assigned["a"] == [(U, 0)]
    first = h.persister.states["g", U, 0]
    h.topics.set("u", AssignableTopic(U, 2))
    await h.converge("a")
    assert h.assigned["a"] == [(U, 0), (U, 1)]
    assert h.persister.states["g", U, 0] is first
    h.topics.set("u", None)  # without a deletion event, as when metadata is not loaded yet
    await h.converge("a")
    assert (h.assigned["a"], h.data.partitions.size) == ([], 2)
    h.groups.on_partitions_deleted([TopicPartition("u", 0)])
    assert h.data.partitions.size == 0
    h.topics.set("u", AssignableTopic(b"v" * 16, 1))
    await h.converge("a")
    assert h.assigned["a"] == [(b"v" * 16, 0)]


@in_loop
async def test_a_failed_initialization_is_retried_with_a_higher_state_epoch():
    h = Shares()
    h.persister.error = KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    await h.converge("a")
    assert (h.assigned["a"], len(h.tasks), h.interval("a")) == ([], 1, 5_000)
    h.persister.error = None
    h.timers.advance(5)
    await h.converge("a")
    assert len(h.assigned["a"]) == 2
    assert h.persister.states["g", T, 0].state_epoch == 3


@pytest.mark.parametrize("obstacle", [None, "error", "coordinator change", "empty group"])
@in_loop
async def test_added_partitions_start_at_their_first_record(obstacle):
    h = Shares()
    await h.converge("a")
    if obstacle == "empty group":
        h.beat("a", -1)
        del h.epochs["a"]
    h.topics.set("t", AssignableTopic(T, 4))
    if obstacle == "error":
        h.persister.error = KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        await h.converge("a")
        h.persister.error = None
        h.timers.advance(5)
    elif obstacle == "coordinator change":
        h.persister.open.clear()
        await h.converge("a")
        h.reload()
        h.persister.open.set()
        await settle()
    interrupted = h.persister.states.get(("g", T, 3), NOT_INITIALIZED)
    await h.converge("a")
    assert (h.start_offsets(), len(h.assigned["a"])) == ([-1, -1, 0, 0], 4)
    assert h.persister.states["g", T, 3].state_epoch > interrupted.state_epoch


@in_loop
async def test_a_retry_does_not_mistake_the_first_partitions_for_added_ones():
    h = Shares()
    h.persister.error = KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    await h.converge("a")
    h.topics.set("t", AssignableTopic(T, 3))
    h.persister.error = None
    h.reload()
    await h.converge("a")
    assert h.start_offsets() == [-1, -1, 0]


@in_loop
async def test_a_reset_of_one_partition_leaves_the_others_to_the_reset_policy():
    h = Shares()
    await h.partitions.alter_offsets("g", {TopicIdPartition(T, 0): 4})
    await h.converge("a")
    assert h.start_offsets() == [4, -1]


@in_loop
async def test_hidden_share_group_does_not_count_towards_the_partition_limit(monkeypatch):
    h = Shares()
    h.beat("m", 0, group="hidden")
    await settle()
    registry = h.groups.registry
    size = registry.find_share("hidden").data.partitions.size
    monkeypatch.setattr(limits, "SHARE_GROUP_PARTITIONS_MAX", size)
    registry.put(registry.new("hidden"))
    h.beat("m", 0)
    await settle()
    assert registry.find_share("g").data.partitions.size == size > 0


@in_loop
async def test_running_total_of_share_partitions_matches_the_groups():
    rng = Random(1)
    h = Shares()
    for number in range(100):
        group = rng.choice("abc")
        match rng.choice(["join", "join", "delete", "recreate", "reload"]):
            case "join":
                h.beat("m", 0, group=group)
            case "delete":
                h.beat("m", -1, group=group)
                await h.delete(group)
            case "recreate":
                h.topics.set("t", AssignableTopic(b"%16d" % number, rng.randint(1, 4)))
                h.groups.on_partitions_deleted([TopicPartition("t", 0)])
            case "reload":
                h.reload()
        await settle()
        total = sum(each.data.partitions.size for each in h.groups.registry.share_groups())
        assert h.groups.registry.partition(0).share_partitions == total


@in_loop
async def test_added_partitions_are_counted_and_deleted_before_they_are_listed(monkeypatch):
    monkeypatch.setattr(limits, "SHARE_GROUP_PARTITIONS_MAX", 5)
    h = Shares()
    await h.converge("a")
    h.beat("b", 0, group="second")
    await settle()
    h.topics.set("t", AssignableTopic(T, 3))
    h.persister.open.clear()
    h.beat("a")
    h.beat("b", group="second")
    await settle()
    h.reload()
    h.persister.open.set()
    await settle()
    assert len(h.persister.states) == 5
    h.beat("a", -1)
    await h.delete("g")
    assert {key.group_id for key in h.persister.states} == {"second"}


@in_loop
async def test_every_reset_has_a_new_state_epoch():
    h, epochs = Shares(), set()
    for offset in range(3):
        await h.partitions.alter_offsets("g", {TopicIdPartition(T, 0): offset})
        epochs.add(h.persister.states["g", T, 0].state_epoch)
    assert len(epochs) == 3


@in_loop
async def test_an_empty_group_has_no_assignment_pending():
    h = Shares()
    await h.used_and_empty()
    assert h.data.target_epoch == h.data.epoch


@in_loop
async def test_an_unloaded_group_writes_nothing_more():
    h = Shares()
    h.persister.open.clear()
    h.beat("a", 0)
    await settle()
    h.reload()
    h.persister.open.set()
    await settle()
    assert not h.data.partitions.initialized
    await h.converge("a")
    assert len(h.assigned["a"]) == 2


@in_loop
async def test_replay_restores_the_state_with_any_compacted_prefix():
    h, rng = Shares(), Random(2)
    h.topics.set("u", AssignableTopic(U, 3))
    for step in range(150):
        member = rng.choice("abcd")
        h.beat(
            member,
            rng.choice([0, -1, None]) if member in h.epochs else 0,
            rng.choice(["t", "u", "tu"]),
        )
        await settle()
        if step == 100:
            h.timers.advance(50)
            assert await h.delete("g") == {"g": ErrorCode.NONE}
    records = [(bytes(r.key), r.value and bytes(r.value)) for r in h.log.records(0)]
    for clean in range(0, len(records) + 1, 7):
        last = {key: index for index, (key, _) in enumerate(records[:clean])}
        for keeps_tombstones in (True, False):
            groups = {}
            for index, (key, value) in enumerate(records):
                if index >= clean or (last[key] == index and (keeps_tombstones or value)):
                    assert replay(groups, key, value)
            for field in h.data.__slots__:
                assert getattr(groups["g"], field) == getattr(h.data, field), (clean, field)


@in_loop
async def test_group_types_do_not_mix():
    h = Shares()
    await h.used_and_empty()
    assert h.join().joined.error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    assert h.sync("a", 1).synced.error is ErrorCode.UNKNOWN_MEMBER_ID
    assert h.leave("g", [LeavingMember("a")])[1] == [ErrorCode.UNKNOWN_MEMBER_ID]
    assert h.commit(1) is h.commit(1, generation=1, version=7) is ErrorCode.GROUP_ID_NOT_FOUND
    assert h.delete_offsets("g", T0)[0] is ErrorCode.GROUP_ID_NOT_FOUND
    assert h.fetch() == -1
    outcomes = []
    h.groups.consumers.heartbeat(
        "g", HeartbeatParams("m", 0, topics=frozenset("t")), outcomes.append
    )
    assert outcomes[0].message == "Group g is not a consumer group."
    h.commit(1, group="classic")
    assert h.beat("a", 0, group="classic").message == "Group classic is not a share group."
    assert h.listed(types=["Share"]) == [("g", "share", "Empty", "share")]
    assert await h.delete("g", "classic", "none") == {
        "g": ErrorCode.NONE,
        "classic": ErrorCode.NONE,
        "none": ErrorCode.GROUP_ID_NOT_FOUND,
    }


@in_loop
async def test_a_group_that_an_older_release_created_hides_the_share_group():
    older, h = Harness(), Shares()
    older.commit(7)
    await h.used_and_empty()
    h.log.append_records(0, [(r.key, r.value) for r in older.log.records(0)])
    h.reload()
    assert (h.fetch(), [each[3] for each in h.listed()]) == (7, ["classic"])
    await h.delete("g")
    assert h.data.partitions.size == 2


@in_loop
async def test_deleting_a_group_deletes_its_state_first():
    h = Shares()
    await h.converge("a")
    assert await h.delete("g") == {"g": ErrorCode.NON_EMPTY_GROUP}
    h.beat("a", -1)
    h.persister.error = KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    assert await h.delete("g") == {"g": ErrorCode.COORDINATOR_NOT_AVAILABLE}
    h.reload()
    h.persister.error = None
    assert await h.delete("g") == {"g": ErrorCode.NONE}
    assert h.persister.states == {}
    assert set({bytes(r.key): r.value for r in h.log.records(0)}.values()) == {None}
    h.reload()
    assert h.listed() == []


@in_loop
async def test_a_reset_follows_a_running_initialization_and_keeps_members_out():
    h = Shares()
    h.persister.open.clear()
    h.beat("a", 0)
    await settle()
    h.beat("a", -1)
    reset = asyncio.create_task(h.partitions.alter_offsets("g", {TopicIdPartition(T, 0): 4}))
    await settle()
    h.persister.open.set()
    h.persister.open.clear()  # lets only the initialization pass
    await settle()
    assert h.beat("b", 0).error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    h.persister.open.set()
    assert await reset == {}
    await h.converge("b")
    assert h.start_offsets() == [4, -1]
    with pytest.raises(KafkaError, match="not empty"):
        await h.partitions.alter_offsets("g", {TopicIdPartition(T, 0): 0})


@in_loop
async def test_offsets_are_created_described_and_deleted():
    h = Shares()
    await h.partitions.alter_offsets("g", {TopicIdPartition(T, i): 4 for i in (0, 1)})
    h.reload()
    h.persister.states["g", T, 0] = ShareState(1, 7, 4, 2, ())
    reader = h.groups.shares.offsets
    assert reader.initialized("g") == {"t": [0, 1]}
    found = await reader.read("g", {"t": [0, 1, 2], "missing": [0]})
    assert found.pop(("t", 1)).error.code is ErrorCode.LEADER_NOT_AVAILABLE
    assert found == {T0: ShareOffset(4, 7, 4)}
    assert await h.partitions.delete_offsets("g", {T, U}) == {T: None}
    assert (h.persister.states, reader.initialized("g")) == ({}, {})


@in_loop
async def test_joining_initialized_partitions_takes_one_epoch():
    h = Shares()
    await h.partitions.alter_offsets("g", {TopicIdPartition(T, i): 0 for i in (0, 1)})
    assert h.beat("a", 0).reply == ("a", 2, {(T, 0), (T, 1)})
    assert h.beat("a").reply == ("a", 2, None)


@in_loop
async def test_the_assignment_interval_delays_a_rebalance_but_not_new_partitions():
    h = Shares(assignment_interval_ms=1_000)
    await h.converge("a")
    await h.converge("b")
    assert (len(h.assigned["a"]), h.assigned["b"], h.interval("b")) == (2, [], 1_000)
    h.timers.advance(1)
    await h.converge("b")
    assert len(h.assigned["b"]) == 1


@in_loop
async def test_a_large_group_is_assigned_once_per_interval():
    h = Shares(assignment_interval_ms=1_000)
    h.topics.set("t", AssignableTopic(T, 1_000))
    await h.converge("a")
    assert (h.assigned["a"], h.interval("a")) == ([], 1_000)
    h.timers.advance(1)
    await h.converge("a")
    assert len(h.assigned["a"]) == 1_000


@in_loop
async def test_groups_members_and_partitions_are_bounded(monkeypatch):
    monkeypatch.setattr(limits, "SHARE_GROUP_PARTITIONS_MAX", 3)
    monkeypatch.setattr(limits, "GROUP_MEMBERS_BYTES_MAX", 3 * member_budget._BYTES_PER_MEMBER)
    h = Shares(AT_ONCE._replace(max_count=2))
    await h.converge("a")
    h.beat("b", 0, group="second")
    await settle()
    assert len(h.persister.states) == 2
    assert h.beat("c", 0, group="third").error is ErrorCode.POLICY_VIOLATION
    assert h.commit(1, group="third") is ErrorCode.POLICY_VIOLATION
    assert h.beat("c", 0).error is ErrorCode.COORDINATOR_NOT_AVAILABLE


@in_loop
async def test_state_that_a_new_share_coordinator_lacks_is_initialized_again(caplog):
    shares = Shares()
    await shares.converge("a")
    states = shares.persister.states
    lost, kept = sorted(states)
    before = states.pop(lost)
    states[kept] = progress = states[kept]._replace(start_offset=7)
    shares.persister.version += 1
    await shares.converge("a")
    assert lost not in states, "an error does not show that the state is lost"
    shares.persister.missing = NOT_INITIALIZED
    await shares.converge("a")
    assert states[lost].state_epoch > before.state_epoch, "fences a leader that has the old state"
    assert states[kept] == progress
    assert shares.assigned["a"] == [(T, 0), (T, 1)]
    assert caplog.text.count("Share state was lost") == 1
