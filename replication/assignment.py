"""Replica assignment for new partitions, using Kafka's algorithm.

Preferred leaders are assigned round-robin from a starting broker. Kafka picks that broker at
random; Kavka picks the one with the fewest replicas, so that a newly added broker gets new topics
first. Followers are placed at a shift that grows with every round, which spreads the followers of
one broker's partitions over all other brokers.

With racks, the brokers are first ordered so that racks alternate, and each replica of a partition
goes to an unused rack for as long as there is one. Brokers without a rack count as one rack.

If brokers share machines, those alternate too, and among equally used racks a replica goes to the
least used machine. Kafka has no such rule.

As in Kafka 4, a broker that is down gets a replica if there are too few live brokers, or its rack
or machine has none. It never becomes the preferred leader.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from kavka.config.limits import PARTITIONS_PER_TOPIC_MAX
from kavka.placement.machines import Units, are_shared, failure_units
from kavka.protocol.errors import ErrorCode, KafkaError


class CandidateBroker(NamedTuple):
    """A broker that may get replicas."""

    broker_id: int
    rack: str | None = None
    alive: bool = True
    machine: str | None = None


def assign_replicas(
    brokers: Sequence[CandidateBroker],
    partitions: int,
    replication_factor: int,
    *,
    start_index: int,
    shift: int,
    start_partition: int = 0,
    loads: Mapping[int, int] | None = None,
) -> dict[int, list[int]]:
    """Assign replicas to ``partitions`` new partitions, numbered from ``start_partition``.

    Return the broker ids for each partition index, preferred leader first. Leaders are taken
    round-robin from the brokers, beginning at position ``start_index``, and ``shift`` sets the
    distance from a leader to its followers. The caller picks both numbers at random from [0, number
    of brokers), or uses ``extension_start`` when adding partitions to a topic.

    Without racks and shared machines, ``brokers`` are used in the given order. ``loads`` maps each
    broker to its current number of replicas. If it is given, the round-robin begins at the first
    least-loaded broker at or after ``start_index``.

    Raises KafkaError: INVALID_PARTITIONS, INVALID_REPLICATION_FACTOR.
    """
    _require_assignable(brokers, partitions, replication_factor)
    down = [broker.broker_id for broker in brokers if not broker.alive]
    racks = {broker.broker_id: broker.rack or "" for broker in brokers}
    rack_aware = any(racks.values())
    units = _units(brokers)
    shared = are_shared(units)
    ordered = _leader_order(brokers)
    followed: Counter[int] = Counter()  # partitions that each broker follows
    seconds: Counter[tuple[int, str | int]] = Counter()  # second replicas, by leader and machine
    start_index %= len(ordered)
    if loads is not None:
        after = ordered[start_index:] + ordered[:start_index]
        start_index = ordered.index(min(after, key=lambda broker: loads.get(broker, 0)))
    assignment: dict[int, list[int]] = {}
    for partition in range(start_partition, start_partition + partitions):
        if partition > 0 and partition % len(ordered) == 0:
            shift += 1
        first = (partition + start_index) % len(ordered)
        followers = replication_factor - 1
        if down or shared:
            others = [
                ordered[_follower_index(first, shift, j, len(ordered))]
                for j in range(len(ordered) - 1)
            ]
            if shared:  # the shift alone is uneven if machines differ in size
                others.sort(key=followed.__getitem__)
            turn = (partition + start_index) % (len(down) or 1)
            others += down[turn:] + down[:turn]
            replicas = _by_least_used(ordered[first], others, racks, units, followers)
            if shared:  # so that all other machines take over from one that fails
                followed.update(replicas[1:])
                replicas[1:] = sorted(replicas[1:], key=lambda each: seconds[first, units[each]])
                seconds.update((first, units[each]) for each in replicas[1:2])
        elif rack_aware:
            replicas = _over_racks(ordered, racks, first, shift, followers)
        else:
            replicas = [ordered[first]] + [
                ordered[_follower_index(first, shift, j, len(ordered))] for j in range(followers)
            ]
        assignment[partition] = replicas
    return assignment


def _require_assignable(
    brokers: Sequence[CandidateBroker], partitions: int, replication_factor: int
) -> None:
    if replication_factor <= 0:
        raise KafkaError(
            ErrorCode.INVALID_REPLICATION_FACTOR, "Replication factor must be larger than 0."
        )
    if partitions <= 0:
        raise KafkaError(
            ErrorCode.INVALID_PARTITIONS, "Number of partitions must be larger than 0."
        )
    if partitions > PARTITIONS_PER_TOPIC_MAX:
        raise KafkaError(
            ErrorCode.INVALID_PARTITIONS,
            f"Number of partitions: {partitions} larger than {PARTITIONS_PER_TOPIC_MAX}, the "
            "maximum for one request.",
        )
    if replication_factor > len(brokers):
        raise KafkaError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            f"Replication factor: {replication_factor} larger than available brokers: "
            f"{len(brokers)}.",
        )
    if not any(broker.alive for broker in brokers):
        raise KafkaError(
            ErrorCode.INVALID_REPLICATION_FACTOR, "All brokers are down or shutting down."
        )


def _units(brokers: Sequence[CandidateBroker]) -> Units:
    return failure_units({broker.broker_id: broker.machine for broker in brokers})


def _leader_order(brokers: Sequence[CandidateBroker]) -> list[int]:
    """Return the live brokers in the order in which they become preferred leaders."""
    racks = {broker.broker_id: broker.rack or "" for broker in brokers}
    ordered = [broker.broker_id for broker in brokers if broker.alive]
    if are_shared(units := _units(brokers)):
        ordered = rack_alternated({broker: str(units[broker]) for broker in ordered})
    elif any(racks.values()):
        ordered.sort()
    return rack_alternated({broker: racks[broker] for broker in ordered})


def rack_alternated(racks: Mapping[int, str]) -> list[int]:
    """Return the broker ids, ordered by taking one broker from each rack in turn.

    ``racks`` maps each broker id to its rack. Racks take turns in name order, and the brokers of a
    rack are taken in the given order.
    """
    by_rack: dict[str, list[int]] = {}
    for broker_id in racks:
        by_rack.setdefault(racks[broker_id], []).append(broker_id)
    queues = [by_rack[rack] for rack in sorted(by_rack)]
    longest = max(map(len, queues), default=0)
    return [queue[turn] for turn in range(longest) for queue in queues if turn < len(queue)]


def _follower_index(first: int, shift: int, number: int, brokers: int) -> int:
    return (first + 1 + (shift + number) % (brokers - 1)) % brokers


def _over_racks(
    ordered: Sequence[int], racks: Mapping[int, str], first: int, shift: int, followers: int
) -> list[int]:
    rack_count = len(set(racks.values()))
    replicas = [ordered[first]]
    used_racks = {racks[ordered[first]]}
    attempt = 0
    while len(replicas) <= followers:
        broker = ordered[_follower_index(first, shift * rack_count, attempt, len(ordered))]
        attempt += 1
        rack = racks[broker]
        # A rack is reused only after every rack has been used. A broker is never reused, because
        # there are at least as many brokers as replicas.
        if broker not in replicas and (rack not in used_racks or len(used_racks) == rack_count):
            replicas.append(broker)
            used_racks.add(rack)
    return replicas


def _by_least_used(
    leader: int, others: Sequence[int], racks: Mapping[int, str], units: Units, followers: int
) -> list[int]:
    """Return a replica list: the broker ``leader``, and then its followers.

    ``followers`` is the number of brokers to pick from ``others``. Each follower is picked from the
    rack that has the fewest replicas in the list so far, and then from the machine with the fewest.
    """
    replicas, left = [leader], list(others)
    in_rack, in_unit = dict.fromkeys(racks.values(), 0), dict.fromkeys(units.values(), 0)
    for _ in range(followers):
        in_rack[racks[replicas[-1]]] += 1
        in_unit[units[replicas[-1]]] += 1
        broker = min(left, key=lambda each: (in_rack[racks[each]], in_unit[units[each]]))
        left.remove(broker)
        replicas.append(broker)
    return replicas


def check_replicas(replicas: Sequence[int], known: Collection[int]) -> None:
    """Raise INVALID_REPLICA_ASSIGNMENT unless the replicas are distinct, known brokers."""
    if not replicas:
        problem = "is empty"
    elif unknown := sorted(set(replicas).difference(known)):
        problem = f"includes broker {unknown[0]}, but no such broker is registered"
    elif len(set(replicas)) < len(replicas):
        problem = "includes a broker more than once"
    else:
        return
    raise KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"The replica assignment {problem}.")


def check_assignment(
    assignment: Mapping[int, Sequence[int]], brokers: Sequence[CandidateBroker], factor: int
) -> None:
    """Raise INVALID_REPLICA_ASSIGNMENT unless a manual assignment is valid.

    Each new partition needs ``factor`` valid replicas, at least one of them on a live broker.
    """
    known = {broker.broker_id for broker in brokers}
    live = {broker.broker_id for broker in brokers if broker.alive}
    for index, replicas in assignment.items():
        check_replicas(replicas, known)
        if len(replicas) != factor:
            problem = f"Partition {index} has {len(replicas)} replicas, the others have {factor}."
        elif live.isdisjoint(replicas):
            problem = f"All brokers assigned to partition {index} are down or shutting down."
        else:
            continue
        raise KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, problem)


def extension_start(brokers: Sequence[CandidateBroker], first_replicas: Sequence[int]) -> int:
    """Return the ``start_index`` and ``shift`` (one number) for adding partitions to a topic.

    ``first_replicas`` are the replicas of the topic's partition 0. The result is the position of
    that partition's preferred leader among the live ``brokers``, which must be sorted by id. If the
    preferred leader is not among them, it is the position of the broker with the next higher id.
    """
    first = first_replicas[0] if first_replicas else 0
    if are_shared(_units(brokers)) and first in (ordered := _leader_order(brokers)):
        return ordered.index(first)
    for index, broker in enumerate(each for each in brokers if each.alive):
        if broker.broker_id >= first:
            return index
    return 0
