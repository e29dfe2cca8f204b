"""DescribeRebalances (private API): a group's recent rebalances and the members it waits for."""

from typing import TYPE_CHECKING

from kavka.broker.security.authorization import Operation, require_cluster
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30004_describe_rebalances import (
    AwaitedMember,
    CommitTime,
    DescribeRebalancesRequest,
    DescribeRebalancesResponse,
    RebalanceDescription,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


def handle(
    broker: "Broker", request: "Request", body: DescribeRebalancesRequest
) -> DescribeRebalancesResponse:
    require_cluster(broker, request, Operation.CLUSTER_ACTION)
    code, rebalances = broker.groups.rebalances(body.group_id)
    described = [
        RebalanceDescription(
            time_ms=each.wall_ms,
            generation=each.generation,
            reason=each.reason,
            member_id=each.member_id,
            client_id=each.client_id,
            client_host=each.client_host,
        )
        for each in rebalances
    ]
    awaited = [
        AwaitedMember(
            member_id=each.member_id, client_id=each.client_id, client_host=each.client_host
        )
        for each in broker.groups.awaited(body.group_id)
    ]
    response = DescribeRebalancesResponse(
        error_code=code, rebalances=described, awaited=awaited, now_ms=broker.clock.wall_ms()
    )
    if (group := broker.groups.registry.find(body.group_id)) is not None:
        response.commits = [
            CommitTime(topic=tp.topic, partition=tp.partition, time_ms=each.commit_timestamp)
            for tp, each in group.offsets
        ]
    return response


def error_response(code: ErrorCode, body: DescribeRebalancesRequest) -> DescribeRebalancesResponse:
    return DescribeRebalancesResponse(error_code=code)
