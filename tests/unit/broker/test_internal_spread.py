"""The choice of the brokers to which a machine passes replicas of internal topics."""

import pytest

from kavka.broker.cluster.internal_spread import first_wave
from kavka.protocol.messages.k30007_describe_health import (
    CapacityReport,
    DirectoryCapacity,
    DiskUsage,
    ReplicaSize,
)
from kavka.protocol.topics import TopicPartition
from kavka.replication.assignment import CandidateBroker

GB = 10**9
OWN = [1, 101, 201]
TP = TopicPartition("_schemas", 0)
BROKERS = {n: CandidateBroker(n, machine=str(n % 100)) for n in [*OWN, 2, 102, 3]}


def report(node, percent):
    usage = DiskUsage(used=percent * GB, total=100 * GB, limit=95 * GB, lives_at_threshold=True)
    held = [ReplicaSize(topic=TP.topic, size=10 * GB)] if node in OWN else []
    directory = DirectoryCapacity(volume=BROKERS[node].machine, usage=usage, replicas=held)
    return CapacityReport(directories=[directory])


@pytest.mark.parametrize(
    ("usage", "expected"),
    [
        ({2: 0, 102: 0, 3: 0}, [1, 3, 2]),
        ({2: 0, 102: 0}, [1, 101, 2]),
        ({2: 90, 102: 90, 3: 0}, [1, 101, 3]),
        ({2: 90}, None),
    ],
)
def test_replicas_go_only_where_there_is_known_to_be_room(usage, expected):
    reports = {node: report(node, percent) for node, percent in {1: 99, **usage}.items()}
    assert first_wave({TP: OWN}, OWN, BROKERS, [2, 102, 3], reports).get(TP) == expected


def test_a_replica_must_fit_in_whichever_directory_the_broker_chooses():
    reports = {1: report(1, 50), 2: report(2, 0)}
    (full,) = report(3, 90).directories
    full.path = "/full"
    reports[2].directories.append(full)
    assert not first_wave({TP: OWN}, OWN, BROKERS, [2], reports)
