"""A broker takes over the coordinators while it cannot read their logs for lack of descriptors."""

import errno
import os
from unittest import mock

import pytest

from kavka.broker.groups.coordinator import GroupCoordinator
from kavka.broker.groups.share_manager import ShareGroupManager
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from kavka.runtime.standing_problems import Kind
from tests.simulator.coordinator_client import INTERNAL, Coordinators
from tests.simulator.steps import pass_time

pytestmark = pytest.mark.simulator

LOADING = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
SHORTAGE = OSError(errno.EMFILE, os.strerror(errno.EMFILE))


def unavailable(client):
    """Return what the leader's health says about its coordinators."""
    health = client.call(DescribeHealthRequest(skip_disks=True), DescribeHealthResponse, 0)
    found = {each.kind: each.details for each in health.problems}
    return sorted(found.get(Kind.COORDINATOR_FAILED, ()))


def test_all_coordinators_load_once_the_shortage_is_over():
    client = Coordinators({})
    assert not client.commit(60)
    assert not client.init_producer()
    assert not client.initialize_state(5)
    with mock.patch.object(client.cluster.nodes[2].fs, "pread", side_effect=SHORTAGE):
        client.cluster.nodes[3].kill(power=False)  # or it would need to read from broker 2
        client.cluster.nodes[1].kill(power=False)
        client.cluster.wait(lambda: client.cluster.leads(2))
        client.turn_to(2)
        pass_time(client.cluster, 20)
        assert client.commit(61) == LOADING
        assert client.transaction().error_code == LOADING
        assert client.read_state(0) == LOADING
        assert unavailable(client) == sorted(f"{each} could not be loaded" for each in INTERNAL)
    client.cluster.nodes[3].start()
    pass_time(client.cluster, 10)
    assert client.offset() == 60
    assert client.transaction().producer_id == client.producer.producer_id
    assert client.state().start_offset == 5
    assert not unavailable(client)


def test_a_coordinator_that_cannot_be_imported_is_reported_until_it_can():
    client = Coordinators({})
    assert not client.commit(60)
    with mock.patch.object(GroupCoordinator, "create", side_effect=SHORTAGE):
        client.fail_over()
        assert "__consumer_offsets-0 could not be loaded" in unavailable(client)
    pass_time(client.cluster, 5)
    assert not unavailable(client)
    assert client.offset() == 60


def test_share_groups_load_once_their_modules_can_be_imported():
    client = Coordinators({})
    assert not client.share_heartbeat(topics=["t"])
    with mock.patch.object(ShareGroupManager, "__init__", side_effect=SHORTAGE):
        client.fail_over()
        assert client.delete_group() == LOADING
    pass_time(client.cluster, 5)
    assert list(client.share_members()) == ["a"]
