"""Startup and shutdown of a whole broker, embedded and as a separate process."""

import asyncio
import errno
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.requests.apis import offered_versions
from kavka.broker.server import Server, StartupError
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.protocol import codec, headers
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from tests.unit.broker.raw_client import TIMEOUT_SECONDS, Client

CLEAN_MARK = ".kafka_cleanshutdown"


# -- embedded ----------------------------------------------------------------------------


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker() as running:
        yield running


@pytest.fixture
def client(broker: EmbeddedBroker) -> Iterator[Client]:
    connection = Client(broker.bootstrap)
    yield connection
    connection.close()


def test_produced_records_are_fetched(client: Client) -> None:
    client.create_topic("orders")
    assert [client.produce("orders", b"%d" % i) for i in range(5)] == [0, 1, 2, 3, 4]
    assert client.fetch("orders", 2) == [b"2", b"3", b"4"]


def test_the_bound_port_is_advertised(broker: EmbeddedBroker, client: Client) -> None:
    response = client.call(1, MetadataRequest(topics=[]), MetadataResponse)
    advertised = [f"{node.host}:{node.port}" for node in response.brokers]
    assert advertised == [broker.bootstrap] == list(broker.addresses.values())
    assert not broker.bootstrap.endswith(":0")


def test_api_versions_lists_every_handled_api(client: Client) -> None:
    response = client.call(0, ApiVersionsRequest(), ApiVersionsResponse)
    offered = {k.api_key: (k.min_version, k.max_version) for k in response.api_keys}
    assert offered == offered_versions("latest")


def test_data_outlives_an_embedded_broker(tmp_path: Path) -> None:
    for value in (b"first", b"second"):
        with EmbeddedBroker(data_dir=str(tmp_path)) as broker:
            assert not (tmp_path / CLEAN_MARK).exists()
            client = Client(broker.bootstrap)
            if value == b"first":
                client.create_topic("kept")
            client.produce("kept", value)
            client.close()
        assert (tmp_path / CLEAN_MARK).exists()
    with EmbeddedBroker(data_dir=str(tmp_path)) as broker:
        client = Client(broker.bootstrap)
        assert client.fetch("kept", 0) == [b"first", b"second"]
        client.close()


def test_a_temporary_directory_is_removed() -> None:
    broker = EmbeddedBroker().start()
    assert broker._temporary is not None
    directory = Path(broker._temporary)
    assert directory.is_dir()
    broker.stop()
    assert not directory.exists()
    broker.stop()  # stopping twice is harmless


def test_a_broker_can_be_started_again() -> None:
    broker = EmbeddedBroker()
    for _ in range(2):
        with broker:
            Client(broker.bootstrap).close()


def test_compatibility_caps_the_api_versions() -> None:
    with EmbeddedBroker({"compatibility": "1.1.0"}) as broker:
        client = Client(broker.bootstrap)
        response = client.call(0, ApiVersionsRequest(), ApiVersionsResponse)
        offered = {k.api_key: (k.min_version, k.max_version) for k in response.api_keys}
        assert offered == offered_versions("1.1.0")
        client.close()


def test_shutdown_completes_delayed_requests() -> None:
    broker = EmbeddedBroker().start()
    client = Client(broker.bootstrap)
    client.create_topic("quiet")
    partition = FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1 << 20)
    request = FetchRequest(
        max_wait_ms=600_000,
        min_bytes=1,
        max_bytes=1 << 20,
        topics=[FetchTopic(topic="quiet", partitions=[partition])],
    )
    client.socket.sendall(headers.encode_request(1, 4, 7, "tester", request))
    other = Client(broker.bootstrap)
    other.fetch("quiet", 0)  # once this later fetch returns, the first one is delayed
    stopping = threading.Thread(target=broker.stop)
    stopping.start()
    size = int.from_bytes(client.file.read(4), "big")
    response = codec.decode(FetchResponse, client.file.read(size), 4, 4)
    assert response.responses[0].partitions[0].error_code == 0
    assert client.file.read(1) == b""  # and then the connection is closed
    stopping.join()
    client.close()
    other.close()


def test_an_interrupted_start_leaves_nothing_behind(tmp_path: Path) -> None:
    settings = {"log.dirs": str(tmp_path), "listeners": "PLAINTEXT://127.0.0.1:0"}

    async def interrupt(turns: int) -> bool:
        server = Server(BrokerConfig(settings))
        starting = asyncio.get_running_loop().create_task(server.start())
        for _ in range(turns):
            await asyncio.sleep(0)
        if starting.done():
            await server.stop()
            return False
        starting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await starting
        return True

    assert asyncio.run(interrupt(1))
    assert asyncio.run(interrupt(2))
    with EmbeddedBroker(data_dir=str(tmp_path)) as broker:
        Client(broker.bootstrap).close()


def test_the_broker_fails_when_its_last_log_directory_does() -> None:
    async def lose_the_disk() -> bool:
        with tempfile.TemporaryDirectory() as directory:
            settings = {"log.dirs": directory, "listeners": "PLAINTEXT://127.0.0.1:0"}
            server = Server(BrokerConfig(settings))
            await server.start()
            [log_dir] = server.broker.logs.directories
            server.broker.logs.directories.failed(log_dir, OSError(errno.EIO, "I/O error"))
            await server.stop()
            return server.failed.is_set()

    assert asyncio.run(lose_the_disk())


# -- startup errors ----------------------------------------------------------------------


def test_a_broker_whose_only_directory_fails_while_loading_does_not_start(tmp_path: Path) -> None:
    with EmbeddedBroker(data_dir=str(tmp_path)) as broker:
        client = Client(broker.bootstrap)
        client.create_topic("orders")
        client.close()
    (tmp_path / "orders-0" / "partition.metadata").unlink(missing_ok=True)
    (tmp_path / "orders-0" / "partition.metadata").mkdir()  # reading it fails
    with pytest.raises(StartupError, match="is offline"):
        EmbeddedBroker(data_dir=str(tmp_path)).start()
    assert (tmp_path / ".kavka_boot").read_bytes() == b"\0"


def test_two_brokers_never_share_a_directory(tmp_path: Path) -> None:
    with (
        EmbeddedBroker(data_dir=str(tmp_path)),
        pytest.raises(StartupError, match=re.escape(str(tmp_path))),
    ):
        EmbeddedBroker(data_dir=str(tmp_path)).start()


def test_a_port_in_use_is_reported(broker: EmbeddedBroker) -> None:
    with pytest.raises(StartupError, match=r"Port \d+ of .* is taken by another process"):
        EmbeddedBroker({"listeners": f"PLAINTEXT://{broker.bootstrap}"}).start()


def test_a_directory_of_another_broker_is_rejected(tmp_path: Path) -> None:
    EmbeddedBroker(data_dir=str(tmp_path)).start().stop()
    with pytest.raises(StartupError, match=r"broker\.id=7 does not match broker\.id=1"):
        EmbeddedBroker({"broker.id": "7"}, data_dir=str(tmp_path)).start()


def test_an_invalid_setting_is_reported() -> None:
    with pytest.raises(ConfigError, match=r"num\.partitions"):
        EmbeddedBroker({"num.partitions": "none"}).start()


def test_an_unresponsive_zookeeper_is_reported(tmp_path: Path) -> None:
    with socket.socket() as silent:  # accepts connections but never responds
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        settings = {
            "zookeeper.connect": f"127.0.0.1:{silent.getsockname()[1]}/kafka",
            "zookeeper.connection.timeout.ms": "200",
            "zookeeper.session.timeout.ms": "1000",  # the client's thread waits this long
        }
        with pytest.raises(StartupError, match=r"check zookeeper\.connect"):
            EmbeddedBroker(settings, data_dir=str(tmp_path)).start()


def test_an_unreachable_zookeeper_is_reported(tmp_path: Path) -> None:
    settings = {"zookeeper.connect": "127.0.0.1:1", "zookeeper.connection.timeout.ms": "200"}
    with pytest.raises(StartupError, match=r"check zookeeper\.connect"):
        EmbeddedBroker(settings, data_dir=str(tmp_path)).start()


def test_a_log_directory_that_is_a_file_is_reported(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("")
    with pytest.raises(StartupError, match=re.escape(str(file))):
        EmbeddedBroker(data_dir=str(file)).start()


def test_a_failed_start_leaves_nothing_behind(tmp_path: Path, broker: EmbeddedBroker) -> None:
    taken = f"PLAINTEXT://{broker.bootstrap}"
    with pytest.raises(StartupError):
        EmbeddedBroker({"listeners": taken}, data_dir=str(tmp_path)).start()
    EmbeddedBroker(data_dir=str(tmp_path)).start().stop()


# -- a process ---------------------------------------------------------------------------


def serve(data_dir: Path, *settings: str) -> "subprocess.Popen[str]":
    command = [sys.executable, "-m", "kavka", "serve"]
    for setting in (f"log.dirs={data_dir}", "management.listener=", *settings):
        command += ["--set", setting]
    return subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=data_dir.parent
    )


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_process_prints_the_ready_line_and_stops_cleanly(tmp_path: Path, number: int) -> None:
    data = tmp_path / "data"
    setting = "advertised.listeners=PLAINTEXT://localhost:0"
    process = serve(data, "listeners=PLAINTEXT://127.0.0.1:0", setting)
    assert process.stdout is not None
    ready = process.stdout.readline()
    address = re.search(r"ready at PLAINTEXT://(127\.0\.0\.1:[1-9]\d*) ", ready)
    assert address, ready
    assert f"advertised=PLAINTEXT://localhost:{address[1].rpartition(':')[2]}\n" in ready
    client = Client(address[1])
    client.create_topic("t")
    client.produce("t", b"v")
    client.close()
    process.send_signal(number)
    rest, errors = process.communicate(timeout=TIMEOUT_SECONDS)
    assert process.returncode == 0, errors
    assert rest == ""  # exactly one line
    assert (data / CLEAN_MARK).exists()
    assert "Traceback" not in errors


def test_a_process_reports_a_startup_error_in_one_line(
    tmp_path: Path, broker: EmbeddedBroker
) -> None:
    process = serve(tmp_path / "data", f"listeners=PLAINTEXT://{broker.bootstrap}")
    out, errors = process.communicate(timeout=TIMEOUT_SECONDS)
    assert process.returncode == 1
    assert out == ""
    [line] = errors.splitlines()
    assert line.startswith("kavka: Port ")


# -- the pytest fixture ------------------------------------------------------------------


def test_a_standalone_broker_clears_the_data_loss_marker_at_startup(tmp_path: Path) -> None:
    with EmbeddedBroker(data_dir=str(tmp_path)):
        pass
    (tmp_path / CLEAN_MARK).unlink()
    with EmbeddedBroker(data_dir=str(tmp_path)):
        pass
    assert (tmp_path / ".kavka_boot").read_bytes() != b"lost"


def test_a_start_that_times_out_before_the_thread_has_a_loop_ends(monkeypatch) -> None:
    is_stopping = threading.Event()
    run, join = EmbeddedBroker._run, threading.Thread.join

    def run_late(broker, config):
        is_stopping.wait()
        run(broker, config)

    def join_or_fail(thread, timeout=30):
        is_stopping.set()
        join(thread, timeout)
        assert not thread.is_alive()

    monkeypatch.setattr("kavka.broker.embed.START_SECONDS", 0)
    monkeypatch.setattr(EmbeddedBroker, "_run", run_late)
    monkeypatch.setattr(threading.Thread, "join", join_or_fail)
    with pytest.raises(TimeoutError):
        EmbeddedBroker().start()
