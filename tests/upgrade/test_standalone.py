"""The data directories of released standalone brokers open whole and accept new writes."""

import shutil

import pytest

from tests.support.broker_process import free_port, running_broker
from tests.upgrade import archives, checks, sample, standalone


@pytest.mark.parametrize("number", archives.all_versions("format"))
def test_a_data_directory_opens_whole(number, tmp_path):
    storage_format = float(number)
    settings = standalone.unpack(storage_format, tmp_path)
    sasl = f"127.0.0.1:{free_port()}"
    settings["listeners"] = f"PLAINTEXT://127.0.0.1:{free_port()},SASL_PLAINTEXT://{sasl}"
    with running_broker(tmp_path / "data", settings) as broker:
        checks.require_whole({"bootstrap.servers": broker.bootstrap}, storage_format)
        checks.require_user({"bootstrap.servers": sasl, "security.protocol": "SASL_PLAINTEXT"})
        if storage_format >= 3:
            checks.continue_schemas(sample.registry(settings))


def test_a_stored_list_of_directories_reveals_a_missing_disk(tmp_path):
    settings = standalone.unpack(14, tmp_path)
    shutil.rmtree(tmp_path / "second")
    (tmp_path / "second").mkdir()
    with running_broker(tmp_path / "data", settings) as broker:
        assert "it was in use, but is empty now" in broker.log()
    assert not any((tmp_path / "second").iterdir())
