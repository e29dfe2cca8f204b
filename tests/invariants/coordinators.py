"""The invariants of the group, transaction and share coordinators, for each of their partitions."""

from collections import Counter
from collections.abc import Iterable
from functools import singledispatch

from kavka.broker.coordination.ownership import OwnedPartition
from kavka.broker.groups.classic.group import ClassicGroup
from kavka.broker.groups.classic.membership import ClassicMember
from kavka.broker.groups.consumer.member import ConsumerMember
from kavka.broker.groups.consumer.state import ConsumerGroupData
from kavka.broker.groups.loading import GroupPartition
from kavka.broker.groups.model import GroupState
from kavka.broker.groups.share.state import ShareGroupData
from kavka.broker.share.state.model import ACKNOWLEDGED, ARCHIVED, ARCHIVING, AVAILABLE
from kavka.broker.share.state.stored import StatePartition
from kavka.broker.transactions.loading import TransactionPartition
from kavka.broker.transactions.model import TransactionState
from kavka.protocol.records.share_state import encode_key_fields


@singledispatch
def check_coordinator(owned: OwnedPartition) -> None:
    """Check the state that a coordinator holds for one partition of its topic."""


# -- groups -----------------------------------------------------------------------------------


@check_coordinator.register
def _check_groups(owned: GroupPartition) -> None:
    for name, group in owned.groups.items():
        for producer_id in group.offsets.open_producers:
            assert name in owned._in_transactions.get(producer_id, ()), (
                f"the marker of producer {producer_id} would miss the offsets of {name}"
            )
        if isinstance(group, ClassicGroup):
            _check_classic_group(name, group)
        else:
            _check_consumer_group(name, group.data)
    for name, shared in owned.share_groups.items():
        _check_epochs(name, shared.data)
    total = sum(each.data.partitions.size for each in owned.share_groups.values())
    assert owned.share_partitions == total, (
        f"it counts {owned.share_partitions} share partitions, but has {total}"
    )


def _check_classic_group(name: str, group: ClassicGroup) -> None:
    members = group.members
    if members:
        assert members.leader_id in members, f"the leader of {name} is not a member"
        assert group.state is not GroupState.EMPTY, f"{name} is Empty, but has members"
    else:
        assert group.state is not GroupState.STABLE, f"{name} is Stable without members"
    _check_instances(name, members, members._static_ids)
    support = Counter(protocol for each in members for protocol in each.protocol_names())
    assert Counter(members._support) == support, f"{name} miscounts its members' protocols"


def _check_consumer_group(name: str, data: ConsumerGroupData) -> None:
    _check_epochs(name, data)
    _check_instances(name, data.members.values(), data.instances)
    holders = {}
    for member in data.members.values():
        for partition in member.assigned | member.revoking:
            assert partition not in holders, f"two members of {name} hold {partition}"
            holders[partition] = member.member_id
    assert data.holders == holders, f"{name} lists the holders {data.holders}, not {holders}"


def _check_epochs(name: str, data: ConsumerGroupData | ShareGroupData) -> None:
    assert data.target_epoch <= data.epoch, f"the assignment of {name} is ahead of the group"
    for member in data.members.values():
        assert member.epoch <= data.target_epoch, f"a member of {name} is ahead of the assignment"


def _check_instances(
    name: str, members: Iterable[ClassicMember | ConsumerMember], listed: dict[str, str]
) -> None:
    static = {(m.instance_id, m.member_id) for m in members if m.instance_id is not None}
    assert listed.items() == static, f"{name} lists the static members {listed}, not {static}"


# -- transactions -----------------------------------------------------------------------------


@check_coordinator.register
def _check_transactions(owned: TransactionPartition) -> None:
    table = owned.transactions
    assert owned.is_replicated or not table.by_id, "it serves a state that is not replicated"
    unfinished = {}
    names: dict[int, str] = {}
    for name, transaction in table.by_id.items():
        image = transaction.current
        other = names.setdefault(image.producer_id, name)
        assert other == name, f"{other} and {name} share the producer id {image.producer_id}"
        if image.state is TransactionState.ONGOING or image.state.is_prepared:
            unfinished[name] = transaction
        else:
            assert not image.partitions, f"{name} is {image.state.label}, but has partitions"
    assert table.unfinished == unfinished, (
        f"the unfinished transactions are {[*table.unfinished]}, not {[*unfinished]}"
    )


# -- share partitions -------------------------------------------------------------------------


@check_coordinator.register
def _check_share_states(owned: StatePartition) -> None:
    for key, stored in owned.states.items():
        assert stored.key_fields == encode_key_fields(*key), f"{key} is stored under another key"
        next_offset = stored.start_offset
        for batch in stored.batches:
            assert next_offset <= batch.first_offset <= batch.last_offset, (
                f"{batch} of {key} overlaps the offsets below {next_offset}"
            )
            assert batch.state in (AVAILABLE, ACKNOWLEDGED, ARCHIVING, ARCHIVED), (
                f"{batch} of {key} has a state that is never stored"
            )
            next_offset = batch.last_offset + 1
