"""Kavka responds to seeded request sequences as Apache Kafka does."""

import pytest

from tests.differential import brokers, dead_letters, logs, runner
from tests.support.broker_process import running_broker
from tests.support.scale import scaled

pytestmark = pytest.mark.java


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    with brokers.running_brokers(tmp_path_factory.mktemp("differential")) as ports:
        runner.prepare(ports)
        yield ports


def assert_no_findings(ports, seeds):
    outcome = runner.run(ports, seeds)
    assert not outcome.findings, runner.summary(outcome.findings)
    # About 18 % end at an accepted difference, half of them at the restart of a static member.
    assert outcome.completed > 0.7 * len(seeds), "accepted differences end too many sequences"


def test_short_run_has_no_findings(ports):
    assert_no_findings(ports, range(scaled(70, default=20)))


def test_broker_with_another_limit_is_reported(ports, tmp_path):
    settings = brokers.SHARED_SETTINGS | brokers.KAVKA_SETTINGS | {"message.max.bytes": "100"}
    with running_broker(tmp_path / "data", settings) as other:
        pair = runner.run_sequence((ports[0], other.port), 0, logs.reading, prefix="other")
    report = runner.summary(pair.findings)
    assert "seed 0, step " in report
    assert "error_code: Kafka NONE, Kavka MESSAGE_TOO_LARGE" in report


@pytest.mark.parametrize(
    ("worker", "copy"),
    [
        ("confluent", True),
        pytest.param("confluent", False, marks=pytest.mark.long),
        pytest.param("java", True, marks=pytest.mark.long),
        ("java", False),
    ],
)
@pytest.mark.long
def test_dead_letters_are_the_same(ports, worker, copy):
    of_kafka, of_kavka = (dead_letters.run(port, worker, copy) for port in ports)
    assert len(of_kafka) == dead_letters.FAILING
    assert of_kavka == of_kafka


@pytest.mark.long
def test_long_run_has_no_findings(ports):
    assert_no_findings(ports, range(100, 2100))
