"""DescribeListeners (private API): this broker's listeners and their IP allow/deny rules."""

from typing import TYPE_CHECKING

from kavka.broker.security.authorization import Operation, require_cluster
from kavka.config.listeners import MANAGEMENT, Endpoint
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30008_describe_listeners import (
    DescribeListenersRequest,
    DescribeListenersResponse,
    ListenerDescription,
)
from kavka.runtime.addresses import split_address

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


def handle(
    broker: "Broker", request: "Request", body: DescribeListenersRequest
) -> DescribeListenersResponse:
    require_cluster(broker, request, Operation.CLUSTER_ACTION)
    from ipaddress import ip_address

    try:
        source = str(ip_address(body.source)) if body.source else ""
    except ValueError:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"{body.source!r} is not an IP address"
        ) from None
    listeners = [_describe(broker, each, source) for each in broker.network.bound()]
    console = broker.config.get_str("management.listener")
    if console:
        host, port = split_address(console)
        endpoint = Endpoint(MANAGEMENT, "", host, int(port))
        listeners.append(_describe(broker, endpoint, source))
    return DescribeListenersResponse(listeners=listeners)


def error_response(code: ErrorCode, body: DescribeListenersRequest) -> DescribeListenersResponse:
    return DescribeListenersResponse(error_code=code)


def _describe(broker: "Broker", endpoint: Endpoint, source: str) -> ListenerDescription:
    from kavka.config import source_rules  # imported lazily: few brokers have source rules

    config, name = broker.config, endpoint.name
    of_brokers = not config.embedded and name == config.inter_broker_listener
    advertised = broker.advertised_endpoints.get(name, ("", 0))
    description = ListenerDescription(
        name=name,
        protocol=endpoint.protocol,
        host=endpoint.host,
        port=endpoint.port,
        advertised_host=advertised[0],
        advertised_port=advertised[1],
        of_brokers=of_brokers,
        allow=list(source_rules.entries_of(config, name, source_rules.ALLOW, of_brokers)),
        deny=list(source_rules.entries_of(config, name, source_rules.DENY, of_brokers)),
    )
    if source:
        description.allowed, description.rule = source_rules.evaluate(
            config, name, source, of_brokers=of_brokers
        )
        if not description.allowed and of_brokers and broker.network.admission.is_broker(source):
            description.allowed, description.rule = True, "a broker of the cluster has this address"
    return description
