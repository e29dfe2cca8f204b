"""Responses that list more state than one time slice can encode."""

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.handlers import k61_describe_producers
from kavka.protocol.messages.k61_describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    TopicRequest,
)
from kavka.storage.producers.entry import ProducerEntry
from tests.support.wire import WireClient

MANY = 30_000  # more than one part of a response holds


def test_producers_are_described_in_slices_as_they_were_at_the_start(monkeypatch):
    described = []
    at_first_pause = []
    describe = k61_describe_producers._producer

    def expire_all():
        at_first_pause.append(len(described))
        producers.remove_expired(2**60)

    def counting(row):
        if not described:
            broker.parts.loop.call_soon(expire_all)
        described.append(row.producer_id)
        return describe(row)

    monkeypatch.setattr(k61_describe_producers, "_producer", counting)
    with EmbeddedBroker() as broker, WireClient(int(broker.bootstrap.split(":")[1])) as client:
        client.create_topics("t")
        producers = broker.parts.replicas.partition("t", 0).log.producers
        now_ms = broker.parts.clock.wall_ms()
        producers.restore((ProducerEntry(n, 0, last_timestamp=now_ms) for n in range(MANY)), 0)
        request = DescribeProducersRequest(topics=[TopicRequest(name="t", partition_indexes=[0])])
        response = client.call(request, DescribeProducersResponse, 0)
    listed = response.topics[0].partitions[0].active_producers
    assert [each.producer_id for each in listed] == [*range(MANY)]
    assert at_first_pause[0] < MANY
    assert not producers
