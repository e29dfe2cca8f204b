"""The commands recognize a Kavka broker that imitates an old Kafka release."""

import pytest

from tests.support.broker_process import free_port, running_broker
from tests.support.cli import kavka
from tests.support.registry_client import RegistryClient, avro


@pytest.fixture(scope="module", params=["1.1.0", pytest.param("2.3.0", marks=pytest.mark.long)])
def broker(request, tmp_path_factory):
    registry = f"127.0.0.1:{free_port()}"
    settings = {"compatibility": request.param, "schema.registry.listener": registry}
    with running_broker(tmp_path_factory.mktemp("old") / "data", settings) as running:
        RegistryClient(f"http://{registry}").register("orders-value", avro("a"))
        yield running


def test_the_registry_is_found(broker):
    assert "orders-value" in kavka(broker, "schemas list").stdout


def test_doctor_reads_the_health_report(broker):
    done = kavka(broker, "doctor")
    assert done.returncode == 0 and "checks passed" in done.stdout, done.stdout


def test_the_schemas_are_not_deleted(broker):
    done = kavka(broker, "topics --delete --topic _schemas")
    assert done.returncode == 1 and "_schemas is an internal topic" in done.stderr


def test_the_list_of_all_settings_still_omits_kavkas_own(broker):
    listed = kavka(broker, "configs --describe --broker 1 --all").stdout
    assert "log.dirs" in listed and "capacity.policy" not in listed
