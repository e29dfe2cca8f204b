"""Reassignment progress while the brokers' metadata is still propagating."""

import asyncio

from kavka.client.admin import reassignment
from kavka.client.admin.topics import Partition, Topic
from kavka.protocol.topics import TopicPartition


def test_a_finished_reassignment_is_complete_despite_stale_metadata(monkeypatch) -> None:
    assignments = [[1, 3, 2], [1, 3]]

    async def none(cluster):
        return []

    async def described(cluster, names, from_controller):
        replicas = assignments.pop(0)
        return {"t": Topic("t", None, False, [Partition(0, 1, replicas, replicas, [], 0)])}

    monkeypatch.setattr(reassignment, "list_reassignments", none)
    monkeypatch.setattr(reassignment, "describe_topics", described)
    (found,) = asyncio.run(reassignment.progress(None, {TopicPartition("t", 0): [1, 3]}))
    assert found.completed
