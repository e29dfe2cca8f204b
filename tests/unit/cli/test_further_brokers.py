"""The commands for a stopped broker's files, on a machine with ``brokers.per.machine``."""

import socket

import pytest

from kavka.cli.main import execute
from tests.unit.storage.inspect_support import write_directory


@pytest.fixture
def data(tmp_path):
    """Return the log directory of broker 1. Broker 101 has a log too, and broker 201 has none."""
    directory = tmp_path / "data"
    write_directory(str(directory))
    (directory / ".brokers/201").mkdir(parents=True)
    write_directory(str(directory / ".brokers/101"))
    return directory


@pytest.fixture
def no_zookeeper():
    """Return an address that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def test_recover_refuses_to_leave_out_a_broker_with_logs(data, no_zookeeper, capsys):
    settings = ["--set", f"log.dirs={data}", "--set", f"zookeeper.connect={no_zookeeper}"]
    settings += ["--set", "zookeeper.connection.timeout.ms=100"]
    assert execute(["cluster", "recover", "--brokers", "1,2,3", *settings]) == 1
    assert f"--set broker.id=101 --set log.dirs={data}/.brokers/101" in capsys.readouterr().err
    execute(["cluster", "recover", "--brokers", "1,101", *settings])
    assert no_zookeeper in capsys.readouterr().err


def test_encrypt_covers_every_broker(data, tmp_path, capsys):
    keys = tmp_path / "keys"
    keys.write_text("A" * 43 + "=\n")
    keys.chmod(0o600)

    def status(directory):
        capsys.readouterr()
        assert execute(["encrypt", "--status", str(directory)]) == 0
        return capsys.readouterr().out

    assert status(data) == "not encrypted: 4 segments\n"
    assert execute(["encrypt", "--encryption-keys", str(keys), str(data)]) == 0
    assert "Rewrote 4 segments" in capsys.readouterr().out
    assert "not encrypted" not in status(data / ".brokers/101")


def test_check_covers_every_broker(data, capsys):
    assert execute(["check", str(data)]) == 0
    assert capsys.readouterr().err.count("no problem") == 2
    index = f".brokers/101/orders-0/{0:020}.index"
    (data / index).unlink()
    assert execute(["check", str(data)]) == 1
    assert capsys.readouterr().out == f"{index}: the index is missing\n"


def test_salvage_names_the_brokers_that_it_leaves_out(data, capsys):
    assert execute(["salvage", str(data)]) == 0
    assert capsys.readouterr().err == (
        f"note: broker 101 is not included; run: kavka salvage {data}/.brokers/101\n"
    )


def test_advice_quotes_the_directory(data, no_zookeeper, capsys):
    data = data.rename(data.with_name("my data"))
    execute(["salvage", str(data)])
    assert f"kavka salvage '{data}/.brokers/101'" in capsys.readouterr().err
    settings = ["--set", f"log.dirs={data}", "--set", f"zookeeper.connect={no_zookeeper}"]
    execute(["cluster", "recover", "--brokers", "1", *settings])
    assert f"--set 'log.dirs={data}/.brokers/101'" in capsys.readouterr().err
