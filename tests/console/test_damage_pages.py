"""Damaged records in the console, its API and ``kavka doctor``."""

import json

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.damage import flip_batches

OFFSETS = {"stuck": (0, 1), "past": (0, 2), "elsewhere": (1, 0)}  # partition and offset by group


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    """A broker whose only damage is at offset 1 of ledger-0."""
    settings = {"offsets.topic.num.partitions": "1", "num.partitions": "2"}
    with running_broker(tmp_path_factory.mktemp("data"), settings) as broker:
        client = {"bootstrap.servers": broker.bootstrap}
        producer = Producer(client)
        producer.list_topics("intact", 30)
        producer.list_topics("ledger", 30)
        for partition in (0, 0, 0, 1):
            producer.produce("ledger", "value", partition=partition)
            assert producer.flush(30) == 0
        for group, place in OFFSETS.items():
            consumer = Consumer({**client, "group.id": group})
            consumer.commit(offsets=[TopicPartition("ledger", *place)], asynchronous=False)
            consumer.close()
        broker.stop()
        flip_batches(next(broker.data_dir.glob("ledger-0/*.log")), 1)
        broker.settings["management.listener"] = f"127.0.0.1:{free_port()}"
        broker.start()
        assert kavka(broker, "scrub --start --wait").returncode == 1
        yield broker


@pytest.fixture
def browser(broker):
    return Browser(broker.console)


@pytest.fixture
def node(browser):
    return browser.get("/api/v1/health").json["checks"]["log_directories"]["brokers"][0]


def test_damage_has_its_own_check(browser):
    health = browser.get("/api/v1/health").json
    check = health["checks"]["damaged_records"]
    assert (check["state"], check["count"], check["partial"]) == ("critical", 1, False)
    assert check["partitions"] == ["ledger-0"]
    topics = browser.get("/api/v1/topics").json["items"]
    assert {each["name"]: each["damaged"] for each in topics} == {"intact": 0, "ledger": 1}


def test_scripts_find_damage_where_they_did(broker, browser):
    health = browser.get("/api/v1/health").json
    check = health["checks"]["log_directories"]
    assert (health["state"], check["state"], check["count"]) == ("critical", "critical", 0)
    assert "ledger-0 offsets 1 to 1" in check["details"][0]
    metrics = browser.get("/metrics").text
    assert 'kavka_health_condition{condition="damaged_records"} 1' in metrics
    assert 'kavka_health_condition{condition="failed_disk"} 0' in metrics
    findings = json.loads(kavka(broker, "doctor --json").stdout)
    assert "Failed log directories" in [each["subject"] for each in findings if not each["good"]]


@pytest.mark.parametrize(
    ("path", "words"),
    [
        ("/", "Records are damaged on broker"),
        ("/health", '<a href="/topics/ledger">ledger-0</a>'),
        ("/topics", "1 damaged"),
        ("/topics/ledger", "damaged on broker"),
        ("/brokers", "1 damaged"),
        ("/brokers/{id}", "Replicas with damaged records: 1"),
        ("/consumers/stuck", "ledger-0 (offsets 1 to 1)"),
        ("/consumers/stuck/diagnosis", "ledger-0 (offsets 1 to 1)"),
    ],
)
def test_pages_name_the_damage(browser, node, path, words):
    page = browser.get(path.format(id=node)).text
    assert words in page
    assert "Outage" not in page and "None has failed" not in page


def test_the_alarm_page_names_the_partition(browser):
    rule = {"name": "Now", "figure": "damaged_records", "comparison": ">", "threshold": 0}
    browser.send("PUT", "/api/v1/alarm-rules/now", rule | {"periods": 1})

    def is_named():
        browser.request("POST", "/api/v1/alarms:evaluate")
        return "ledger-0 offsets 1 to 1" in browser.get("/alarms").text

    wait_for("the alarm", is_named)


@pytest.mark.parametrize("path", ["/topics/intact", "/consumers/past", "/consumers/elsewhere"])
def test_other_pages_do_not(browser, path):
    response = browser.get(path)
    assert response.status == 200 and "damaged" not in response.text


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ("", "FAIL health Damaged records: Records are damaged on broker"),
        pytest.param("--broker {id}", "FAIL Are records damaged? ", marks=pytest.mark.long),
        ("--group stuck", "FAIL Are records damaged? The group cannot read past"),
    ],
)
def test_doctor_names_the_damage(broker, node, options, words):
    done = kavka(broker, f"doctor {options.format(id=node)}")
    assert done.returncode == 1 and words in done.stdout and "offsets 1 to 1" in done.stdout
