"""DescribeMachine (private API): the CPU, memory and disk metrics of this broker's host."""

from typing import TYPE_CHECKING

from kavka.broker.requests.deferred import respond_in_task
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30005_describe_machine import (
    DescribeMachineRequest,
    DescribeMachineResponse,
)
from kavka.runtime import platform

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Pending, Request


def handle(broker: "Broker", request: "Request", body: DescribeMachineRequest) -> "Pending":
    require_cluster(broker, request, Operation.CLUSTER_ACTION)
    return respond_in_task(broker, _describe(broker))


def error_response(code: ErrorCode, body: DescribeMachineRequest) -> DescribeMachineResponse:
    return DescribeMachineResponse(error_code=code)


async def _describe(broker: "Broker") -> DescribeMachineResponse:
    from kavka.broker.statistics.machine import describe_machine

    directories = broker.logs.directories
    # On a stalled disk, each request could block one more of the threads that all work shares.
    paths = [
        each.path for each in directories.online() if not directories.disk_of(each.path).is_stalled
    ]
    response = await broker.loop.run_in_executor(None, describe_machine, broker.disk, paths)
    if response.loop_us < 0:  # without /proc, only the event loop's own thread can read this
        response.loop_us = platform.own_thread_cpu_us()
    response.budget = broker.config.get_int("capacity.budget.bytes") or -1
    return response
