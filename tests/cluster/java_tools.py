"""Helpers that run Kafka's old and new tools against a cluster."""

from tests.cluster.kafka_cluster import Cluster
from tests.support.kafka_process import zookeeper_tool
from tests.support.kafka_tools import TOOLS

OLD = "2.3"
REASSIGN = f"{TOOLS}.reassign.ReassignPartitionsCommand"
OLD_CONFIGS = "kafka.admin.ConfigCommand"


def server(cluster: Cluster) -> tuple[str, str]:
    return "--bootstrap-server", ",".join(member.bootstrap for member in cluster.running)


def replicas(cluster: Cluster, topic: str) -> dict[int, list[int]]:
    partitions = cluster.metadata().topics[topic].partitions
    return {index: list(partition.replicas) for index, partition in partitions.items()}


def old_tool(main_class: str, *arguments: str) -> str:
    return zookeeper_tool(OLD, main_class, *arguments)
