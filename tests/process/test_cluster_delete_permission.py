"""Delete on the cluster resource covers every topic, as in Kafka 4."""

from kavka.broker.security.authorization import CLUSTER_NAME, Operation, Resource
from kavka.protocol.messages.k20_delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from tests.process.acl_fixtures import broker, users
from tests.support.acl_requests import create_topics, grant

__all__ = ["broker", "users"]


def test_delete_on_the_cluster_allows_deleting_any_topic(users):
    create_topics(users["admin"], "t-any")
    deletion = DeleteTopicsRequest(topic_names=["t-any"], timeout_ms=5000)

    def code():
        return users["worker"].call(deletion, DeleteTopicsResponse, 5).responses[0].error_code

    assert code() == 29
    grant(users["admin"], "worker", [(Resource.CLUSTER, CLUSTER_NAME, Operation.DELETE)])
    assert code() == 0
