"""A broker takes over the coordinators while it cannot read their logs for lack of descriptors."""

import errno
import os
from unittest import mock

import pytest

from kavka.broker.groups.share_manager import ShareGroupManager
from kavka.protocol.errors import ErrorCode
from tests.simulator.coordinator_client import Coordinators
from tests.simulator.steps import pass_time

pytestmark = pytest.mark.simulator

LOADING = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
SHORTAGE = OSError(errno.EMFILE, os.strerror(errno.EMFILE))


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
    client.cluster.nodes[3].start()
    pass_time(client.cluster, 10)
    assert client.offset() == 60
    assert client.transaction().producer_id == client.producer.producer_id
    assert client.state().start_offset == 5


def test_share_groups_load_once_their_modules_can_be_imported():
    client = Coordinators({})
    assert not client.share_heartbeat(topics=["t"])
    with mock.patch.object(ShareGroupManager, "__init__", side_effect=SHORTAGE):
        client.fail_over()
        assert client.delete_group() == LOADING
    pass_time(client.cluster, 5)
    assert list(client.share_members()) == ["a"]
