"""Admin requests to a simulated cluster."""

from kavka.client.connection import ClusterClient
from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.messages import k20_delete_topics as k20
from kavka.protocol.messages import k37_create_partitions as k37
from kavka.protocol.messages import k45_alter_partition_reassignments as k45
from kavka.wire_client import BrokerClient
from tests.simulator.network import PORT, host_of


def create(cluster, name, *assignment, factor=-1):
    topic = k19.CreatableTopic(
        name=name,
        num_partitions=-1 if assignment else 4,
        replication_factor=factor,
        assignments=[
            k19.CreatableReplicaAssignment(partition_index=index, broker_ids=brokers)
            for index, brokers in enumerate(assignment)
        ],
    )
    request = k19.CreateTopicsRequest(topics=[topic], timeout_ms=5000)
    response = cluster.call(cluster.controller(), request, k19.CreateTopicsResponse, 5)
    return response.topics[0].error_code


def extend(cluster, name, count, *assignment):
    assignments = [k37.CreatePartitionsAssignment(broker_ids=each) for each in assignment]
    topic = k37.CreatePartitionsTopic(name=name, count=count, assignments=assignments or None)
    request = k37.CreatePartitionsRequest(topics=[topic], timeout_ms=5000)
    response = cluster.call(cluster.controller(), request, k37.CreatePartitionsResponse, 2)
    return response.results[0].error_code


def delete(cluster, name):
    request = k20.DeleteTopicsRequest(topic_names=[name], timeout_ms=5000)
    response = cluster.call(cluster.controller(), request, k20.DeleteTopicsResponse, 4)
    return response.responses[0].error_code


def reassignment(replicas, **options):
    topic = k45.ReassignableTopic(
        name="t", partitions=[k45.ReassignablePartition(replicas=replicas)]
    )
    return k45.AlterPartitionReassignmentsRequest(topics=[topic], **options)


def reassign(cluster, replicas, version=0, **options):
    request = reassignment(replicas, **options)
    response_class = k45.AlterPartitionReassignmentsResponse
    response = cluster.call(cluster.controller(), request, response_class, version)
    return response.responses[0].partitions[0].error_code


def client_of(number):
    def connect(address):
        return BrokerClient.connect(address, "admin", request_timeout=30, connect_timeout=5)

    return ClusterClient([(host_of(number), PORT)], connect)
