"""The image applies each security setting that is mounted into it, or stops and names it."""

import pytest

from tests.containers import clients
from tests.containers.podman import IMAGE, podman, run, start

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("engine")]

CLIENT = {"bootstrap.servers": "localhost:9092"}
BASE_FILE = "/opt/kafka/config/server.properties"
KRAFT_FILE = "/opt/kafka/config/kraft/server.properties"


@pytest.fixture
def file(tmp_path):
    tmp_path.chmod(0o755)
    return tmp_path / "server.properties"


def refusal(*options):
    done = run("podman", "run", "--rm", *options, IMAGE, check=False, timeout=120)
    assert done.returncode == 1, done.stdout
    return done.stdout


def test_a_mistyped_key_store_stops_a_container_with_data_and_keeps_its_records(file):
    data = "--volume=data:/var/lib/kavka"
    start(data)
    clients.produce(CLIENT, b"first")
    podman("stop", "kavka")
    file.write_text("listeners=SASL_SSL://:9092\nssl.keystore.location=/mistyped.jks")
    assert "/mistyped.jks does not exist" in refusal(data, f"--volume={file}:{BASE_FILE}:ro")
    podman("rm", "kavka")
    start(data)
    assert clients.consume_one(CLIENT) == b"first"


def test_a_file_that_is_not_read_stops_the_start_only_for_a_protection(file):
    mount = f"--volume={file}:{KRAFT_FILE}:ro"
    file.write_text("listeners=SASL_PLAINTEXT://:9092,CONTROLLER://:9093")
    assert f"listeners ({KRAFT_FILE}, line 1)" in refusal(mount)
    file.write_text("listeners=PLAINTEXT://:9092,CONTROLLER://:9093")
    start(mount)
    assert f"{KRAFT_FILE} is NOT read" in podman("logs", "kavka")


def test_a_directory_that_may_hide_a_file_stops_the_start(file):
    file.parent.chmod(0o700)
    output = refusal(f"--volume={file.parent}:/opt/kafka/config")
    assert "/opt/kafka/config may hide a settings file. It belongs to user 0" in output
