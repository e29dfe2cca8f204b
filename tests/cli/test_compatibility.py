"""The commands recognize a Kavka broker that imitates an old Kafka release."""

from pathlib import Path

import pytest

from tests.support.broker_process import free_port, running_broker
from tests.support.cli import kavka, run
from tests.support.registry_client import RegistryClient, avro

KEYS = Path(__file__).parents[1] / "encryption" / "one.keys"


@pytest.fixture(scope="module", params=["1.1.0", pytest.param("2.3.0", marks=pytest.mark.long)])
def broker(request, tmp_path_factory):
    registry = f"127.0.0.1:{free_port()}"
    settings = {"compatibility": request.param, "schema.registry.listener": registry}
    settings |= {"log.encryption.enable": "true", "log.encryption.key.location": str(KEYS)}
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


def test_an_encrypted_topic_is_not_backed_up_as_plaintext(broker, tmp_path):
    kavka(broker, "topics --create --topic secret").check_returncode()
    done = run("copy", "--from", broker.bootstrap, "--to", str(tmp_path), "--topic", "secret")
    assert done.returncode == 1 and "--allow-unencrypted" in done.stdout + done.stderr


@pytest.mark.parametrize(("entity", "prefix"), [("--topic tuned", ""), ("--broker 1", "log.")])
def test_a_change_keeps_overrides_that_the_old_release_lacks(broker, entity, prefix):
    kavka(broker, "topics --create --if-not-exists --topic tuned").check_returncode()
    for setting in ("compression.gzip.level=3", f"{prefix}retention.ms=86400000"):
        kavka(broker, f"configs --alter {entity} --add-config {setting}").check_returncode()
    assert "compression.gzip.level=3" in kavka(broker, f"configs --describe {entity}").stdout
