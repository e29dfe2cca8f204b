"""Requests with boundary values get a specific error code."""

from collections.abc import Iterator

import pytest

from kavka.protocol import keys
from kavka.protocol.errors import ErrorCode
from tests.process.edge_cases import each_edge
from tests.support.acl_cases import CASES, TOPIC, Case
from tests.support.acl_requests import IDS, build, codes, topic_id, versions
from tests.support.broker_process import BrokerProcess, running_broker
from tests.support.wire import WireClient

SETTINGS = {"delegation.token.master.key": "secret", "group.min.session.timeout.ms": "1"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    with running_broker(tmp_path_factory.mktemp("edges") / "data", SETTINGS) as process:
        with WireClient(process.port) as client:
            client.create_topics(TOPIC)
        yield process


@pytest.mark.parametrize("case", CASES, ids=IDS)
def test_no_boundary_value_causes_unknown_server_error(case: Case, broker: BrokerProcess) -> None:
    request_class, response_class = keys.message_classes(case.key)
    with WireClient(broker.port) as client:
        request = build(request_class, case.fields(TOPIC, topic_id(client, TOPIC)))
        offered = versions(case)
        for version in {offered[0], offered[-1]}:
            for edge in each_edge(request, version):
                if getattr(request, "acks", None) == 0:
                    continue  # has no response
                response = client.call(request, response_class, version)
                assert ErrorCode.UNKNOWN_SERVER_ERROR not in codes(response), (
                    version,
                    edge,
                    response,
                )
