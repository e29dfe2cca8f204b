"""Clients of four libraries stay open through the manual's procedures, and through losses."""

import re
import threading
from contextlib import ExitStack, closing
from pathlib import Path

import kafka
import pytest
from kafka.errors import KafkaError, UnknownBrokerIdError

from tests.cluster.metadata import read_metadata
from tests.rehearsal.open_clients import losses
from tests.rehearsal.open_clients.driver import AIOKAFKA_SESSION_ENV, DROPPED_REQUEST
from tests.rehearsal.rehearsal import Plan, rehearse
from tests.rehearsal.steps import STEPS
from tests.support import cli
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.kafka_node import KafkaNode
from tests.support.stale_commit import commit_after_recreation
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


def plan(features: str, steps: str) -> Plan:
    return Plan(1, ["only", "open-clients", *features.split()], steps.split())


PLANS = {
    "standalone": plan(
        "standalone encryption",
        "restart restart! crash recover-lost-metadata restore-files add-disk retire-disk "
        "rotate-key retire-key restore-topics restore-cluster expand",
    ),
    "maintenance": plan(
        "",
        "restart reassign-and-replicate add-machine retire-machine replace-machine add-disk "
        "retire-disk more-brokers fewer-brokers",
    ),
    "recovery": plan(
        "",
        "crash replace-disk restore-snapshot repair-damage recover-lost-zookeeper "
        "recover-outdated-zookeeper rejoin restore-files restore-topics restore-cluster",
    ),
    "upgrade": plan("previous-release", "upgrade"),
    "upgrade-standalone": plan("previous-release standalone encryption", "upgrade"),
    "credentials": plan("security", "rotate-broker-password rotate-ca rotate-user-password"),
    "instance": plan("instance standalone", "expand-instance extend-instance restart-instance"),
}
MIGRATIONS = {name for name, each in STEPS.items() if each.manual.startswith("migration.md")}


def test_the_plans_cover_every_procedure() -> None:
    planned = {name for each in PLANS.values() for name in each.steps}
    assert planned >= STEPS.keys() - MIGRATIONS


@pytest.mark.long
@pytest.mark.java
@pytest.mark.parametrize("site", PLANS)
def test_open_clients_go_on_after_every_procedure(site: str, tmp_path: Path) -> None:
    assert not rehearse(PLANS[site], tmp_path).violations


# What docs/reference/operations.md#running-clients says may happen, as patterns of findings.
_SEQUENCE_GAP = (
    r"((librdkafka|aiokafka)-(idempotent|transactional)|kafka-python-transactional) fails"
)
_NO_EPOCHS = "aiokafka-classic skips"
_ANY_PRODUCER = r".*-(idempotent|transactional) fails"
_ANY_CONSUMER = r".*-(classic|consumer|share) (skips|hangs|fails)"
UNPREVENTABLE = {
    losses.power_loss: [_SEQUENCE_GAP, _NO_EPOCHS],
    losses.unclean_election: [_SEQUENCE_GAP, _NO_EPOCHS],
    losses.recreation: [_NO_EPOCHS],
    losses.full_disk: [r"(aiokafka-idempotent|kafka-python-.*|librdkafka-transactional) fails"],
    losses.file_restore: [_ANY_PRODUCER, _ANY_CONSUMER],
    losses.copy_restore: [_ANY_PRODUCER, _ANY_CONSUMER],
    losses.salvage: [],
    losses.long_outage: ["(librdkafka|kafka-python|aiokafka)-transactional fails"],
    losses.wrong_zookeeper: [_ANY_PRODUCER, _ANY_CONSUMER],
}
NOT_ON_KAFKA = (losses.copy_restore, losses.salvage, losses.wrong_zookeeper)


def matching(pattern: str, findings: set[str]) -> set[str]:
    return {each for each in findings if re.fullmatch(pattern, each)}


@pytest.mark.long
@pytest.mark.java
@pytest.mark.parametrize("case", UNPREVENTABLE)
def test_a_loss_harms_open_clients_only_as_on_kafka(case, tmp_path: Path, monkeypatch) -> None:
    if case is losses.recreation:
        # After an expired session, a race decides whether aiokafka keeps its position.
        monkeypatch.setenv(AIOKAFKA_SESSION_ENV, "300000")
    patterns = UNPREVENTABLE[case]
    on_kavka = losses.findings_of(case, tmp_path / "kavka", is_kafka=False)
    assert on_kavka == matching("|".join(patterns), on_kavka)
    if case not in NOT_ON_KAFKA:
        on_kafka = losses.findings_of(case, tmp_path / "kafka", is_kafka=True)
        # Not client by client: a consumer whose session expires goes back to its committed offset.
        assert all(matching(each, on_kafka) for each in patterns)


@pytest.fixture(params=["kavka", "kafka"])
def broker(request, tmp_path: Path):
    settings = {**losses.SETTINGS, "auto.create.topics.enable": "true"}
    is_kafka = request.param == "kafka"
    broker = KafkaNode(tmp_path, settings, "4.4") if is_kafka else BrokerProcess(tmp_path, settings)
    yield broker.start()
    broker.kill()


@pytest.mark.long
@pytest.mark.java
def test_a_classic_member_commits_into_a_recreated_topic(broker) -> None:
    assert "recreated" in commit_after_recreation(broker, "classic")


@pytest.mark.long
@pytest.mark.java
def test_kafka_python_never_repeats_a_commit_after_an_outage(broker, caplog) -> None:
    keywords = {"bootstrap_servers": broker.bootstrap, "transactional_id": "open"}
    producer = kafka.KafkaProducer(**keywords)
    producer.init_transactions()
    producer.begin_transaction()
    producer.send("events", b"uncommitted").get()
    broker.stop()
    commit = threading.Thread(target=producer.commit_transaction, daemon=True)
    commit.start()
    wait_for("the dropped request", lambda: DROPPED_REQUEST in caplog.text)
    broker.start()
    line = "transactions describe open"
    wait_for("the timeout", lambda: "CompleteAbort" in cli.kavka(broker, line).stdout)
    assert commit.is_alive()
    producer.close(timeout=0)


def creation_error(admin: kafka.KafkaAdminClient) -> type[KafkaError] | None:
    topic = {"events": {"num_partitions": 1, "replication_factor": 1}}
    try:
        admin.create_topics(topic, validate_only=True)
    except KafkaError as error:
        return type(error)
    return None


@pytest.mark.long
@pytest.mark.java
@pytest.mark.parametrize("is_kafka", [False, True], ids=["kavka", "kafka"])
def test_kafka_pythons_admin_misses_the_return_of_its_controller(is_kafka, tmp_path: Path) -> None:
    def admin_of_the_second() -> kafka.KafkaAdminClient | None:
        admin = kafka.KafkaAdminClient(bootstrap_servers=first.bootstrap)
        if creation_error(admin) is None and admin._controller_id == 2:
            return cleanup.enter_context(closing(admin))
        admin.close()  # Kafka names a random broker as the controller
        return None

    def error_after_refresh() -> type[KafkaError] | None:
        refresh = admin._manager.cluster.request_update()
        wait_for("a refresh", lambda: refresh.is_done)
        return creation_error(admin)

    with ExitStack() as cleanup:
        brokers = losses.Brokers(tmp_path, cleanup, is_kafka=is_kafka, is_cluster=True)
        first, second = brokers.broker, brokers.add_broker(2)
        if not is_kafka:
            first.stop()
            first.start()
        admin = wait_for("the second broker as the controller", admin_of_the_second)
        second.stop()
        wait_for("metadata without it", lambda: creation_error(admin) is UnknownBrokerIdError)
        assert error_after_refresh() is UnknownBrokerIdError
        second.start()
        wait_for("its return", lambda: len(read_metadata(first.port).brokers) == 2)
        assert creation_error(admin) is UnknownBrokerIdError
        wait_for("success after a refresh", lambda: error_after_refresh() is None)
