"""Scaling an instance respects its records, and a flavour and a budget that the user has set."""

import pytest
from confluent_kafka import Producer

from kavka.management.instances.limits import highest
from tests.instances.conftest import free_ports
from tests.support import cli
from tests.support.browser import Browser

FLAVOUR, BUDGET = "instance.flavour", "capacity.budget.bytes"


def command(home, line):
    return cli.run("instance", *line.split(), "--home", str(home.path))


def create(home, options):
    done = command(home, f"create shop --brokers 1 --unit MB --port {free_ports()} {options}")
    assert done.returncode == 0, done.stderr
    return home.folder("shop")


def limits_after(home, options):
    done = command(home, f"extend shop {options}")
    assert done.returncode == 0, done.stderr
    browser = Browser(home.folder("shop").read().consoles[0])
    settings = browser.get("/api/v1/brokers/1/configs").json["settings"]
    values = {each["name"]: each["value"] for each in settings}
    return values[FLAVOUR], values[BUDGET]


def test_scaling_keeps_higher_limits(home):
    folder = create(home, f"--set {BUDGET}=900000000")
    with (folder.path / "broker-1.properties").open("a") as file:  # without a restart
        file.write(f"{FLAVOUR}=600\n{BUDGET}=5\n")
    assert limits_after(home, "--storage 700") == ("100", "900000000")
    assert limits_after(home, "--flavour 300") == ("600", "900000000")
    assert limits_after(home, "--storage 800") == ("600", "900000000")
    assert limits_after(home, "--storage 2000") == ("600", "1867000000")


@pytest.mark.parametrize("has_own_budget", [False, True])
def test_a_first_budget_must_hold_the_records(home, has_own_budget):
    folder = create(home, "--flavour none --set auto.create.topics.enable=true")
    producer = Producer({"bootstrap.servers": folder.read().addresses})
    for _ in range(20):
        producer.produce("orders", bytes(500_000))
    assert producer.flush(60) == 0
    refused = command(home, "extend shop --storage 45")
    assert refused.returncode and "choose a larger size" in refused.stderr
    assert limits_after(home, "--undo") == ("none", "0")
    if has_own_budget:
        line = f"configs alter --broker 1 --add-config {BUDGET}=90000000"
        assert cli.run(*line.split(), "--bootstrap-server", folder.read().addresses).returncode == 0
        assert limits_after(home, "--storage 45") == ("none", "90000000")
    else:
        assert limits_after(home, "--storage 50") == ("none", "14500000")


@pytest.mark.parametrize(
    ("name", "values"),
    [
        (BUDGET, ["9", "9GB", "${file:/a:b}", "10"]),
        (BUDGET, ["9", "0"]),
        (FLAVOUR, ["300", "9000", "1200"]),
        (FLAVOUR, ["1200", "none"]),
    ],
)
def test_the_highest_valid_value_wins(name, values):
    assert highest(name, values) == values[-1]
