"""The comparison of every running broker with the metadata store.

Each function yields a sentence for each difference. None of them changes the cluster.
"""

from collections import Counter
from typing import NamedTuple

from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.metadata import is_same_topic
from kavka.replication.znodes import StateNode


class Stored(NamedTuple):
    """A partition as the metadata store has it."""

    topic_id: bytes
    replicas: tuple[int, ...]
    adding: tuple[int, ...]
    removing: tuple[int, ...]
    state: StateNode | None


def stored_partitions(zookeeper):
    """Return all partitions of the metadata store."""
    partitions = {}
    for name in zookeeper.tree.children(znodes.TOPICS):
        path = znodes.topic_path(name)
        topic = znodes.decode_topic(path, zookeeper.tree.get(path)[0])
        for index, replicas in topic.partitions.items():
            tp = TopicPartition(name, index)
            adding, removing = topic.adding.get(index, ()), topic.removing.get(index, ())
            partitions[tp] = Stored(topic.topic_id, replicas, adding, removing, zookeeper.state(tp))
    return partitions


def stored_config(zookeeper, kind, name):
    path = znodes.config_path(kind, name)
    if zookeeper.tree.exists(path) is None:
        return {}
    return znodes.decode_config(path, zookeeper.tree.get(path)[0])


def removed_replicas(zookeeper, nodes, tps):
    """Find the brokers that still have a role or a log in a partition that has left them."""
    for tp in tps:
        for number in nodes.keys() - zookeeper.replicas(tp):
            if not nodes[number].is_ready:
                yield f"broker {number} is not ready"
            elif nodes[number].log(tp) is not None:
                yield f"broker {number} still has {tp}"


def differences(cluster):
    """Find all unfinished work, and whatever a running broker has that the store has not."""
    running = {number for number, node in cluster.nodes.items() if node.is_up}
    if not all(cluster.nodes[each].is_ready for each in running) or not cluster.controller():
        yield "a broker or the controller is not ready"
        return
    stored = stored_partitions(cluster.zookeeper)
    deleting = cluster.zookeeper.tree.children(znodes.DELETE_TOPICS)
    config = cluster.nodes[cluster.controller()].process.broker.config
    waits_for_a_broker = config.has_fixed_protocol and running != cluster.nodes.keys()
    if deleting and not waits_for_a_broker:
        yield f"the deletion of {deleting} is stuck"
    yield from _leftover_znodes(cluster.zookeeper.tree, running)
    stored = {tp: each for tp, each in stored.items() if tp.topic not in deleting}
    for tp, each in stored.items():
        yield from (f"{tp} {text}: {each}" for text in _unfinished(each, running))
    if any(each.state is None for each in stored.values()):
        return
    for number in sorted(running):
        node = cluster.nodes[number]
        own = {tp: each for tp, each in stored.items() if number in each.replicas}
        for found in (
            _cache(node.process.broker.metadata, stored, running, cluster.controller()),
            _roles(node, own),
            _disks(node, own),
        ):
            yield from (f"broker {number} {text}" for text in found)


def _leftover_znodes(tree, running):
    for name in tree.children(znodes.STALE_REPLICAS):
        if int(name.partition("-")[0]) in running:
            yield f"the order to delete {name} is stuck"
    if set(tree.children("/config/topics")) != set(tree.children(znodes.TOPICS)):
        yield "topics and their config znodes differ"


def _unfinished(stored, running):
    state = stored.state
    available = running.intersection(stored.replicas)
    target = set(stored.replicas) - set(stored.removing)
    if state is None:
        yield "has no state"
    elif state.leader not in available:
        if available == set(stored.replicas) or available.intersection(state.complete):
            yield "has no leader"
    elif set(state.isr) != available:
        yield "has the wrong ISR"
    elif not set(state.eligible) <= set(stored.replicas):
        yield "has a removed replica in its ELR"
    elif (stored.adding or stored.removing) and target <= running:
        yield "is stuck in a move"


def _cache(cache, stored, running, controller):
    if (cache.brokers.keys(), cache.controller_id) != (running, controller):
        yield f"lists the brokers {[*cache.brokers]} and the controller {cache.controller_id}"
    for name, topic in cache.topics.items():
        if any((name, index) not in stored for index in topic.partitions):
            yield f"lists deleted partitions of {name}"
    for tp, each in stored.items():
        cached, state = cache.partition(*tp), each.state
        if cached is None or not is_same_topic(cache.topic_id(tp.topic), each.topic_id):
            yield f"does not list {tp}"
        elif (cached.leader, cached.leader_epoch) != (state.leader, state.leader_epoch):
            yield f"lists another leader of {tp}: {cached}, {each}"
        elif cached.replicas != each.replicas or running.intersection(cached.offline_replicas):
            yield f"lists other replicas of {tp}: {cached}, {each}"
        elif state.leader in running and set(cached.isr) != set(state.isr):
            yield f"lists another ISR of {tp}: {cached}, {each}"


def _roles(node, own):
    for local in node.process.broker.replicas:
        if local.topic_partition not in own and local.leader_id >= 0:
            role = "leads" if local.is_leader else "follows"
            yield f"{role} {local.topic_partition}, which is not assigned to it"
    for tp, each in own.items():
        local, state = node.partition(tp), each.state
        if state.leader < 0:
            continue
        if local is None or not is_same_topic(local.topic_id, each.topic_id):
            yield f"lacks its replica of {tp}"
            continue
        if (local.leader_id, local.leader_epoch) != (state.leader, state.leader_epoch):
            yield f"has the leader {local.leader_id} of epoch {local.leader_epoch} in {tp}: {each}"
        elif local.is_leader and set(local.isr.members) != set(state.isr):
            yield f"leads {tp} with the ISR {local.isr.members}: {each}"
        elif set(local.replicas) != set(each.replicas) or local.adding > len(each.adding):
            yield f"has the replicas {local.replicas} in {tp}, of which {local.adding} new: {each}"
        retention = stored_config(node.zookeeper, "topics", tp.topic).get("retention.ms")
        if retention not in (None, str(local.log.config.retention_ms)):
            yield f"has retention.ms={local.log.config.retention_ms} in {tp}"


def _disks(node, own):
    found = Counter(
        name
        for disk in node.settings["log.dirs"].split(",")
        for name in node.fs.listdir(disk)
        if name[-1].isdecimal() or name.endswith(("-stray", "-future"))
    )
    may_keep_removed_logs = node.process.broker.config.has_fixed_protocol  # as on Kafka 2.3
    for name in found - Counter(map(str, own)):
        is_removed_log = found[name] == 1 and not name.endswith("-future")
        if not (is_removed_log and may_keep_removed_logs):
            yield f"has the leftover directory {name}"
