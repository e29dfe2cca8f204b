"""A leader whose log moves to another directory."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k23_offset_for_leader_epoch as k23
from kavka.protocol.messages import k34_alter_replica_log_dirs as k34
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import kill, produce, state

pytestmark = pytest.mark.simulator


def test_a_leader_epoch_without_records_survives_the_move():
    cluster = Cluster(log_dirs="/a,/b")
    produce(cluster, 3)
    kill(cluster, 1)
    cluster.wait(lambda: cluster.leads(2))
    epoch = state(cluster).leader_epoch

    path = "/a" if cluster.log(2).directory.startswith("/b") else "/b"
    moved = [k34.AlterReplicaLogDirTopic(name=TP.topic, partitions=[0])]
    move = k34.AlterReplicaLogDirsRequest(dirs=[k34.AlterReplicaLogDir(path=path, topics=moved)])
    cluster.call(2, move, k34.AlterReplicaLogDirsResponse, 1)
    cluster.wait(lambda: cluster.log(2).directory.startswith(path))

    partitions = [k23.OffsetForLeaderPartition(partition=0, leader_epoch=epoch)]
    topics = [k23.OffsetForLeaderTopic(topic=TP.topic, partitions=partitions)]
    request = k23.OffsetForLeaderEpochRequest(topics=topics)
    found = cluster.call(2, request, k23.OffsetForLeaderEpochResponse, 3).topics[0].partitions[0]
    assert (found.error_code, found.leader_epoch, found.end_offset) == (ErrorCode.NONE, epoch, 3)
