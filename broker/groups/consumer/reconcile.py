"""The next step of one member towards its target (KIP-848, reconciliation). Pure.

A member first gives up what is not its any more; only then does it reach the epoch of the target
and get what is new, and of that only what nobody else holds.
"""

from collections.abc import Callable, Container

from kavka.broker.groups.consumer.member import NOTHING, ConsumerMember, MemberState, Slot, Slots


def reconcile(
    member: ConsumerMember,
    target: Slots,
    target_epoch: int,
    owned: Slots | None,
    is_free: Callable[[Slot], bool],
) -> ConsumerMember:
    """Return the member after its heartbeat; the same object when nothing changes.

    ``owned`` is what the member reports, None if it reports nothing. ``is_free`` returns whether
    no member holds a partition.
    """
    if member.state is MemberState.STABLE and member.epoch == target_epoch:
        return member
    if member.state is MemberState.UNREVOKED and _holds_on(member.revoking, owned):
        return member
    assigned = member.assigned & target
    revoking = member.assigned - assigned
    if revoking and _holds_on(revoking, owned):
        return _replaced(member, member.epoch, MemberState.UNREVOKED, assigned, revoking)
    pending = target - assigned
    free = frozenset(slot for slot in pending if is_free(slot) or slot in member.revoking)
    state = MemberState.STABLE if free == pending else MemberState.UNRELEASED
    return _replaced(member, target_epoch, state, assigned | free, NOTHING)


def revoke_unsubscribed(member: ConsumerMember, topic_ids: Container[bytes]) -> ConsumerMember:
    """Add the partitions of all other topics to those that the member is already revoking."""
    dropped = frozenset(slot for slot in member.assigned if slot.topic_id not in topic_ids)
    if not dropped:
        return member
    return member._replace(assigned=member.assigned - dropped, revoking=member.revoking | dropped)


def _holds_on(revoking: Slots, owned: Slots | None) -> bool:
    return owned is None or not revoking.isdisjoint(owned)


def _replaced(
    member: ConsumerMember, epoch: int, state: MemberState, assigned: Slots, revoking: Slots
) -> ConsumerMember:
    if (epoch, state, assigned, revoking) == (
        *(member.epoch, member.state, member.assigned, member.revoking),
    ):
        return member
    previous = member.epoch if epoch != member.epoch else member.previous_epoch
    kept = member.assigned
    return member._replace(
        epoch=epoch,
        previous_epoch=previous,
        state=state,
        assigned=assigned,
        revoking=revoking,
        assignment_epochs={
            slot: member.assignment_epochs[slot] if slot in kept else epoch
            for slot in assigned | revoking
        },
    )
