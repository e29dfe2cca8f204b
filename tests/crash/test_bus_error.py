"""A death by SIGBUS is an I/O error of a mapped append, and not a harmless kill."""

import signal

import pytest

from kavka.config.broker import BrokerConfig
from tests.support.broker_process import BrokerProcess
from tests.support.logs import new_manager


@pytest.mark.crash
@pytest.mark.parametrize("how", [signal.SIGBUS, signal.SIGKILL])
def test_only_a_bus_error_counts_as_lost_writes(tmp_path, how):
    BrokerProcess(tmp_path / "data").start()._end(how)
    directories = new_manager(BrokerConfig({"log.dirs": str(tmp_path / "data")})).directories
    directories.open()
    directories.unlock()
    assert directories.lost_unsynced_writes is (how is signal.SIGBUS)
