"""The share state persister in a simulated cluster: remote coordinators and their failover."""

import pytest

from kavka.broker.share.state.model import ACKNOWLEDGED, ShareState
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k49_alter_client_quotas as k49
from tests.simulator.share_state_caller import KEYS, Caller

pytestmark = pytest.mark.simulator


def test_queued_writes_are_combined_and_share_requests():
    caller = Caller()
    caller.acknowledge(range(50), KEYS)
    caller.wait_for_results(150)
    assert not any(code for _, code in caller.results)
    assert caller.coordinator.process.broker.apis[85].count <= 4
    for key in KEYS:
        state = caller.run(caller.broker.share_persister.read(key, 0))
        assert state == ShareState(1, 0, 0, 50, ((0, 49, ACKNOWLEDGED, 1),))


def test_writes_complete_in_order_across_the_death_of_the_coordinator():
    caller = Caller()
    caller.acknowledge(range(5))
    caller.wait_for_results(5)
    caller.acknowledge(range(5, 10))
    caller.coordinator.kill(power=True)
    caller.acknowledge(range(10, 15))
    caller.wait_for_results(15)
    assert caller.results == [(offset, None) for offset in range(15)]
    state = caller.run(caller.broker.share_persister.read(KEYS[0], 0))
    assert state.batches == ((0, 14, ACKNOWLEDGED, 1),)


def test_a_write_fails_if_it_cannot_be_replicated():
    caller = Caller()
    caller.coordinator.kill(power=False)
    caller.third.kill(power=False)
    caller.acknowledge([0])
    caller.wait_for_results(1)
    assert caller.results == [(0, ErrorCode.COORDINATOR_NOT_AVAILABLE)]


def test_a_default_request_quota_does_not_meter_share_state_requests(monkeypatch):
    caller = Caller()
    entry = k49.EntryData(
        entity=[k49.EntityData(entity_type="client-id", entity_name=None)],
        ops=[k49.OpData(key="request_percentage", value=1.0)],
    )
    request = k49.AlterClientQuotasRequest(entries=[entry])
    caller.cluster.call(caller.cluster.controller(), request, k49.AlterClientQuotasResponse, 1)
    coordinator = caller.coordinator.process.broker
    caller.cluster.wait(lambda: coordinator.quotas is not None)
    metered = []
    throttle = type(coordinator.quotas)._count_time
    monkeypatch.setattr(
        type(coordinator.quotas),
        "_count_time",
        lambda self, request, now: metered.append(request.key) or throttle(self, request, now),
    )
    caller.acknowledge([0])
    caller.wait_for_results(1)
    assert 85 not in metered
