"""Generated API requests, valid and invalid, cause no server errors and match the OpenAPI schema.

KAVKA_API_EXAMPLES sets the number of requests per operation.
"""

import os

import schemathesis
from hypothesis import HealthCheck, Phase, given, settings
from schemathesis.checks import load_all_checks
from schemathesis.specs.openapi.checks import (
    response_schema_conformance,
    status_code_conformance,
)

from tests.support.broker_process import BrokerProcess
from tests.support.scale import scaled

EXAMPLES = int(os.environ.get("KAVKA_API_EXAMPLES", scaled(5, default=1)))
EXCLUDED = ("records:follow", "/channels", "/heartbeat", "console:restart")
"""The live tail never ends, and channels and the heartbeat would call generated addresses."""


def test_every_response_matches_the_schema(broker: BrokerProcess) -> None:
    load_all_checks()
    schema = schemathesis.openapi.from_url(f"{broker.console}/openapi.json")
    checked = 0
    for found in schema.get_all_operations():
        operation = found.ok()
        if not any(part in operation.path for part in EXCLUDED):
            check(operation)
            checked += 1
    assert checked > 40


def check(operation) -> None:
    @settings(
        max_examples=EXAMPLES,
        deadline=None,
        derandomize=True,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(case=operation.as_strategy())
    def send(case) -> None:
        response = case.call(timeout=60)
        assert response.status_code < 500 or response.status_code == 503, response.text
        case.validate_response(
            response, checks=(status_code_conformance, response_schema_conformance)
        )

    send()
