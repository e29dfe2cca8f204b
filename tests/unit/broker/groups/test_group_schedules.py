"""Random schedules for classic groups: client churn, a slow or failing log, and failovers.

In every schedule, the group keeps its invariants, each request eventually gets exactly one
response, and the log matches the coordinator's in-memory state.
"""

import math

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from kavka.broker.groups.classic.group import ClassicGroup
from kavka.broker.groups.model import (
    GroupState,
    JoinParams,
    JoinResult,
    LeavingMember,
    SyncParams,
    SyncResult,
)
from kavka.broker.groups.offset_manager import CommitParams, PartitionErrors
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.broker.groups.settings import GroupSettings
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from tests.support.scale import scaled
from tests.unit.broker.groups.harness import Harness

GROUP = "g"
PROTOCOLS = [("range", "rr"), ("rr", "range"), ("range",), ("rr", "sticky", "range")]
FAILURES = [ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.REQUEST_TIMED_OUT]

clients = st.integers(0, 4)
partitions = st.builds(TopicPartition, st.sampled_from(["t", "u"]), st.integers(0, 1))


class Client:
    """A dynamic or static consumer that tracks its last response and its next request."""

    def __init__(self, number: int) -> None:
        self.name = f"c{number}"
        self.instance_id = f"i{number}" if number % 2 else None
        self.member_id = ""
        self.ids = {""}  # all member ids it has had; a static member gets a new one on rejoining
        self.generation = -1
        self.next_step = "join"
        self.waits = 0
        self.life = 0  # restart count; responses from before a restart are ignored

    def forget(self) -> None:
        self.life += 1
        self.member_id = ""
        self.generation = -1
        self.next_step = "join"

    def joined(self, result: JoinResult) -> None:
        if result.error in (ErrorCode.NONE, ErrorCode.MEMBER_ID_REQUIRED):
            self.member_id = result.member_id
            self.generation = result.generation
        self.handle_error(result.error, "sync")

    def handle_error(self, error: ErrorCode, next_step: str) -> None:
        if error is ErrorCode.NONE:
            self.next_step = next_step
        elif error in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_INSTANCE_ID):
            self.forget()
        else:
            self.next_step = "join"


class Waiting:
    """A request that is waiting in the coordinator."""

    def __init__(self, machine: "Schedules", client: Client) -> None:
        self.machine = machine
        self.client = client
        self.responded = False
        self.life = client.life
        self.generation = client.generation
        client.waits += 1
        machine.waiting.add(self)

    def __call__(self, result: JoinResult | SyncResult) -> None:
        assert not self.responded, "a request gets only one response"
        self.responded = True
        self.client.waits -= 1
        self.machine.waiting.discard(self)
        if isinstance(result, JoinResult):
            self.machine.check_join(result)
            self.client.ids.add(result.member_id)
            if self.life == self.client.life:
                self.client.joined(result)
        else:
            self.machine.check_sync(self.client, self.generation, result)
            if self.life == self.client.life:
                self.client.handle_error(result.error, "work")


class Schedules(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.waiting: set[Waiting] = set()
        self.clients = [Client(number) for number in range(5)]
        # The chosen protocol and the leader's assignments, by generation.
        self.protocol_of: dict[int, str | None] = {}
        self.assigned: dict[int, list[dict[str, bytes]]] = {}
        self.highest_generation = 0
        self.life_of_group: ClassicGroup | None = None
        # Set if a record was appended but its replication failed. A reload still applies it.
        self.log_knows_more = False

    @initialize(delay=st.sampled_from([0, 3_000]), max_size=st.sampled_from([3, 100]))
    def start(self, delay: int, max_size: int) -> None:
        self.harness = Harness(GroupSettings(initial_rebalance_delay_ms=delay, max_size=max_size))

    @property
    def group(self) -> ClassicGroup | None:
        return self.harness.groups.registry.find(GROUP)

    def look_at_group(self) -> ClassicGroup | None:
        """Return the group. A recreated or reloaded group restarts the generation checks."""
        group = self.group
        if group is not self.life_of_group:
            self.life_of_group = group
            self.protocol_of.clear()
            self.highest_generation = 0
        return group

    # -- response checks --------------------------------------------------------------------

    def check_join(self, result: JoinResult) -> None:
        self.look_at_group()
        if result.error is ErrorCode.NONE:
            known = self.protocol_of.setdefault(result.generation, result.protocol)
            assert known == result.protocol, "one protocol per generation"
            if result.members:
                assert result.leader == result.member_id
                assert result.member_id in {m.member_id for m in result.members}
        elif result.error is ErrorCode.MEMBER_ID_REQUIRED:
            assert result.member_id

    def check_sync(self, client: Client, generation: int, result: SyncResult) -> None:
        if result.error is ErrorCode.NONE:
            said = {
                given.get(member_id, b"")
                for given in self.assigned[generation]
                for member_id in client.ids
            }
            assert result.assignment in said, "assignments come from the leader"

    # -- client actions ---------------------------------------------------------------------

    @rule(
        number=clients,
        protocols=st.sampled_from(PROTOCOLS),
        version=st.sampled_from([3, 4, 9]),
        forgets=st.booleans(),
        metadata=st.sampled_from([b"", b"x"]),
        session=st.sampled_from([6_000, 30_000]),
    )
    def join(
        self,
        number: int,
        protocols: tuple[str, ...],
        version: int,
        forgets: bool,
        metadata: bytes,
        session: int,
    ) -> None:
        client = self.clients[number]
        if forgets:
            client.forget()  # the client was restarted
        self.send_join(client, protocols, version, metadata, session)

    def send_join(
        self,
        client: Client,
        protocols: tuple[str, ...] = ("range", "rr"),
        version: int = 9,
        metadata: bytes = b"",
        session: int = 30_000,
    ) -> None:
        join = JoinParams(
            client.member_id,
            client.instance_id,
            client.name,
            "/127.0.0.1",
            session,
            8_000,
            "consumer",
            tuple((name, metadata) for name in protocols),
            needs_known_id=version >= 4,
            can_skip_assignment=version >= 9,
        )
        self.harness.groups.join(GROUP, join, Waiting(self, client))

    @rule(number=clients)
    def sync(self, number: int) -> None:
        self.send_sync(self.clients[number])

    def send_sync(self, client: Client) -> None:
        group = self.group
        assignments: dict[str, bytes] = {}
        if group is not None and group.members.leader_id == client.member_id:
            assignments = {
                m.member_id: f"{m.member_id}@{client.generation}".encode() for m in group.members
            }
            self.assigned.setdefault(client.generation, []).append(assignments)
        sync = SyncParams(
            client.member_id,
            client.instance_id,
            client.generation,
            None,
            None,
            tuple(assignments.items()),
        )
        self.harness.groups.sync(GROUP, sync, Waiting(self, client))

    @rule(number=clients)
    def heartbeat(self, number: int) -> None:
        self.send_heartbeat(self.clients[number])

    def send_heartbeat(self, client: Client) -> None:
        code = self.harness.groups.heartbeat(
            GROUP, client.member_id, client.instance_id, client.generation
        )
        client.handle_error(code, client.next_step)
        group = self.group
        if code in (ErrorCode.NONE, ErrorCode.REBALANCE_IN_PROGRESS):
            assert group is not None
            assert client.member_id in group.members
            assert client.generation == group.generation

    def proceed(self, client: Client) -> None:
        """Send the request that a well-behaved consumer would send next."""
        if client.waits:
            return
        if client.next_step == "join":
            self.send_join(client)
        elif client.next_step == "sync":
            self.send_sync(client)
        else:
            self.send_heartbeat(client)

    @rule(number=clients)
    def one_client_proceeds(self, number: int) -> None:
        self.proceed(self.clients[number])

    @rule(few=st.integers(1, 5), turns=st.integers(1, 6), seconds=st.sampled_from([0.0, 1.0]))
    def some_clients_proceed(self, few: int, turns: int, seconds: float) -> None:
        for _ in range(turns):
            for client in self.clients[:few]:
                self.proceed(client)
            self.harness.timers.advance(seconds)

    @rule(turns=st.integers(4, 8))
    def all_clients_proceed(self, turns: int) -> None:
        self.some_clients_proceed(5, turns, 1.0)

    @rule(number=clients, by_instance=st.booleans())
    def leave(self, number: int, by_instance: bool) -> None:
        client = self.clients[number]
        leave = LeavingMember("" if by_instance else client.member_id, client.instance_id)
        errors: list[ErrorCode] = []  # stays empty while the response waits for replication
        self.harness.groups.leave(GROUP, [leave], lambda _, codes: errors.extend(codes))
        if errors == [ErrorCode.NONE]:
            group = self.group
            assert group is not None
            assert group.members.static_id(client.instance_id) is None
            assert by_instance or client.member_id not in group.members

    @rule(
        number=clients,
        partition=partitions,
        offset=st.integers(0, 100),
        simple=st.booleans(),
        group_id=st.sampled_from([GROUP, "simple"]),
    )
    def commit(
        self, number: int, partition: TopicPartition, offset: int, simple: bool, group_id: str
    ) -> None:
        client = self.clients[number]
        member_id = "" if simple else client.member_id
        generation = -1 if simple else client.generation
        before = self.harness.groups.registry.find(group_id)
        state = None if before is None else before.state
        known = before is not None and member_id in before.members
        current = None if before is None else before.generation
        value = CommittedOffset(offset, commit_timestamp=self.harness.clock.wall_ms())
        appended = self.harness.log.ends.get(0, 0)

        def done(results: PartitionErrors) -> None:
            if results[partition] is ErrorCode.NONE:
                assert (generation < 0 and state in (None, GroupState.EMPTY)) or (
                    known and generation == current
                ), "commits are fenced"

        self.harness.groups.offsets.commit(
            CommitParams(group_id, member_id, None, generation, [(partition, value)]), done
        )
        if state is GroupState.COMPLETING:
            assert self.harness.log.ends.get(0, 0) == appended, (
                "no commits during CompletingRebalance"
            )

    # -- time, failures and deletion --------------------------------------------------------

    @rule(seconds=st.sampled_from([0.5, 3.0, 7.0, 31.0]))
    def time_passes(self, seconds: float) -> None:
        self.harness.timers.advance(seconds)

    @rule(slow=st.booleans())
    def log_slows_down_or_catches_up(self, slow: bool) -> None:
        self.harness.log.replicates = not slow
        if not slow:
            self.harness.log.replicate()

    @precondition(lambda self: self.harness.log.waiting)
    @rule(code=st.sampled_from([ErrorCode.NONE, *FAILURES]))
    def one_replication_completes(self, code: ErrorCode) -> None:
        if code is not ErrorCode.NONE:
            self.log_knows_more = True
        self.harness.log.replicate(code, 1)

    @rule(code=st.sampled_from([None, None, None, *FAILURES]))
    def log_fails_or_recovers(self, code: ErrorCode | None) -> None:
        if code is not None:
            self.log_knows_more = True  # the group can also become Empty without a record
        self.harness.log.append_error = code

    @rule(days=st.sampled_from([0, 0, 0, 8]))
    def offsets_expire(self, days: int) -> None:
        self.harness.clock.advance(days * 86_400)
        self.harness.groups.cleanup.expire()

    @rule()
    def group_is_deleted(self) -> None:
        self.harness.groups.cleanup.delete_groups([GROUP, "simple"], lambda results: None)

    @rule()
    def leadership_moves_and_returns(self) -> None:
        self.harness.groups.on_resigned(0)
        assert not self.waiting, "waiting requests get a response"
        self.harness.log.fail_partition(0, ErrorCode.NOT_LEADER_OR_FOLLOWER)
        self.harness.groups.on_elected(0, 1)
        self.log_knows_more = self.harness.log.append_error is not None
        # A reload may go back to an earlier generation, the last one that was stored.
        group = self.look_at_group()
        if group is not None and group.members:
            self.assigned.setdefault(group.generation, []).append(
                {m.member_id: m.assignment for m in group.members}
            )

    # -- invariants -------------------------------------------------------------------------

    @invariant()
    def groups_are_consistent(self) -> None:
        if not hasattr(self, "harness"):
            return
        for group in self.harness.groups.registry:
            check_group(group)
        group = self.look_at_group()
        if group is not None:
            assert group.generation >= self.highest_generation, "generations only grow"
            self.highest_generation = group.generation

    @invariant()
    def log_matches_memory(self) -> None:
        if not hasattr(self, "harness") or self.harness.log.waiting or self.log_knows_more:
            return
        live = self.harness.groups.registry
        loaded = Harness(self.harness.settings, log=self.harness.log).groups.registry
        for name in (GROUP, "simple"):
            original, replayed = live.find(name), loaded.find(name)
            offsets = {} if original is None else dict(original.offsets)
            assert offsets == ({} if replayed is None else dict(replayed.offsets))
            if original is None or original.generation == 0:
                assert replayed is None or replayed.generation == 0
            elif original.state in (GroupState.STABLE, GroupState.EMPTY):
                assert replayed is not None
                assert replayed.image()._replace(state_timestamp_ms=0) == (
                    original.image()._replace(state_timestamp_ms=0)
                )

    def teardown(self) -> None:
        if not hasattr(self, "harness"):
            return
        # With silent clients and a working log, all requests complete and all members expire.
        self.harness.log.append_error = None
        self.harness.log.replicates = True
        self.harness.log.replicate()
        self.harness.timers.advance(400)
        assert not self.waiting, "every request eventually gets a response"
        group = self.group
        if group is not None:
            assert group.state is GroupState.EMPTY
            assert not group.members.pending


def check_group(group: ClassicGroup) -> None:
    members = list(group.members)
    ids = [member.member_id for member in members]
    leader = group.members.leader_id
    assert (leader in ids) if members else leader is None
    assert len(set(ids)) == len(ids)
    assert not set(ids) & set(group.members.pending)
    assert group._effects.waiting_joins == sum(m.join_callback is not None for m in members)
    for member in members:
        if member.instance_id is not None:
            assert group.members.static_id(member.instance_id) == member.member_id
        assert member.sync_callback is None or group.state is GroupState.COMPLETING
        assert not (member.join_callback is not None and member.sync_callback is not None)
        if member.join_callback is not None and group.state is not GroupState.PREPARING:
            # Only a rejoining static member waits, until its new id is stored.
            assert group.state is GroupState.STABLE
            assert member.is_static
        assert not member.is_new or member.join_callback is not None
    if members:
        group.members.choose_protocol()  # raises unless all members share a protocol
    protocol = group._rebalancer.protocol
    match group.state:
        case GroupState.EMPTY | GroupState.DEAD:
            assert not members
            assert protocol is None
        case GroupState.COMPLETING | GroupState.STABLE:
            assert members
            assert protocol is not None
            assert all(protocol in member.protocol_names() for member in members)
        case GroupState.PREPARING:
            # The initial delay may still be running after the last member has left.
            assert members or group.next_deadline() < math.inf


TestSchedules = Schedules.TestCase
TestSchedules.settings = settings(max_examples=scaled(120), stateful_step_count=40, deadline=None)
