"""Which brokers take part in the trim of a full volume."""

import asyncio
import sys
from types import SimpleNamespace

import pytest

from kavka.broker.cluster.inter_broker_client import InterBrokerClient
from kavka.broker.cluster.neighbours import HostNeighbours, context_switches
from kavka.config.broker import BrokerConfig
from kavka.protocol.messages.k30017_trim_volume import TrimVolumeRequest, TrimVolumeResponse
from kavka.replication.metadata import MetadataCache

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc/stat")

OWN, OLD_SIBLING, CONTAINER, IDLE_CLONE, BUSY_CLONE, OLD_CLONE = BROKERS = range(6)


class Peers:
    def address(self, metadata, node):
        return SimpleNamespace(host="here" if node in (OWN, OLD_SIBLING) else f"host{node}")


async def respond(client, node, *_):
    count = await context_switches()
    counts = {CONTAINER: count, IDLE_CLONE: count // 2, BUSY_CLONE: count * 2}
    return TrimVolumeResponse(context_switches=counts.get(node, 0))


@pytest.fixture
def metadata():
    cache = MetadataCache("cluster")
    cache.brokers = dict.fromkeys(BROKERS)
    return cache


@pytest.fixture
def neighbours(metadata, monkeypatch):
    monkeypatch.setattr(InterBrokerClient, "send", respond)
    return HostNeighbours(BrokerConfig({}), OWN, Peers(), metadata)


def participants(neighbours):
    return set(asyncio.run(neighbours.send(dict.fromkeys(neighbours.ids(), TrimVolumeRequest()))))


def test_containers_take_part_and_clones_do_not(neighbours):
    assert participants(neighbours) == {OLD_SIBLING, CONTAINER}


def test_a_broker_on_another_machine_is_not_asked_again_until_it_restarts(neighbours, metadata):
    participants(neighbours)
    assert neighbours.ids() == [OLD_SIBLING, CONTAINER, OLD_CLONE]
    metadata._set_brokers(dict.fromkeys(set(BROKERS) - {IDLE_CLONE}), OWN)
    metadata._set_brokers(dict.fromkeys(BROKERS), OWN)
    assert neighbours.ids() == [OLD_SIBLING, CONTAINER, IDLE_CLONE, OLD_CLONE]


def test_a_silent_broker_is_asked_again_at_once_only_if_it_shares_the_machine(
    neighbours, monkeypatch
):
    participants(neighbours)
    monkeypatch.setattr("kavka.broker.cluster.neighbours._TIMEOUT_SECONDS", 0)
    monkeypatch.setattr(InterBrokerClient, "send", lambda *_: asyncio.Event().wait())
    assert participants(neighbours) == set()
    assert neighbours.ids() == [OLD_SIBLING, CONTAINER]
