"""One broker for the share fetch tests, with a clock that they can advance."""

import pytest

from kavka.broker.controlled_time import ControlledClock
from kavka.broker.embed import EmbeddedBroker
from kavka.broker.world import World
from tests import encryption
from tests.support import secured
from tests.support.wire_share_consumer import Queue, port_of


@pytest.fixture(scope="module")
def clock():
    return ControlledClock()


@pytest.fixture(scope="module")
def broker(clock):
    settings = {
        "authorizer.class.name": secured.AUTHORIZER,
        "allow.everyone.if.no.acl.found": "true",
        "log.encryption.key.location": encryption.ONE,
        "log.encryption.enable": "false",
        "share.coordinator.state.topic.num.partitions": "1",
    }
    with EmbeddedBroker(settings, world=World(clock, new_event_loop=clock.new_event_loop)) as each:
        yield each


@pytest.fixture
def new_queue(broker):
    queues = []

    def create(**options):
        queues.append(Queue(port_of(broker.bootstrap), **options))
        return queues[-1]

    yield create
    for each in queues:
        each.close()


@pytest.fixture
def queue(new_queue):
    return new_queue()
