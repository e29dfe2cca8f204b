"""A transaction coordinator that has not learned of its successor acknowledges no request."""

import pytest

from kavka.protocol.errors import ErrorCode
from tests.simulator.coordinator_client import Coordinators

pytestmark = pytest.mark.simulator

NONE = ErrorCode.NONE


def after_a_transaction(committed):
    client = Coordinators({})
    assert not client.init_producer()
    assert client.producer.add("t") == [NONE]
    assert client.producer.end(committed) == NONE
    client.catch_up()
    return client


def replace_coordinator(client):
    """Cut broker 1 off from all but its clients, and turn to its successor."""
    client.cluster.zookeeper.cut.add(1)
    for other in (2, 3):
        client.cluster.network.cut(1, other)
    client.turn_to(2)


@pytest.mark.parametrize("committed", [True, False], ids=["commit", "abort"])
def test_the_end_of_a_later_transaction_does_not_pass_for_a_retry(committed):
    client = after_a_transaction(committed)
    replace_coordinator(client)
    client.cluster.wait(lambda: client.producer.add("t") == [NONE])

    client.turn_to(1)
    assert client.producer.end(committed) == ErrorCode.COORDINATOR_NOT_AVAILABLE
    client.turn_to(2)
    assert client.transaction().transaction_state == "Ongoing"
    assert client.producer.end(committed) == NONE


@pytest.mark.parametrize("committed", [True, False], ids=["commit", "abort"])
def test_a_real_retry_succeeds_before_and_after_a_failover(committed):
    client = after_a_transaction(committed)
    before = client.transaction()
    assert client.producer.end(committed) == NONE
    client.fail_over()
    assert client.producer.end(committed) == NONE
    assert client.transaction() == before


def test_the_partition_of_a_later_transaction_does_not_pass_for_a_retry():
    client = after_a_transaction(committed=True)
    assert client.producer.add("t") == [NONE]
    assert client.producer.add("t") == [NONE]
    replace_coordinator(client)
    client.cluster.wait(lambda: client.producer.end(committed=True) == NONE)

    client.turn_to(1)
    assert client.producer.add("t") == [ErrorCode.COORDINATOR_NOT_AVAILABLE]
