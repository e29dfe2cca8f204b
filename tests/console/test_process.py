"""Lifecycle of the management process: it starts on demand and exits with its broker."""

import asyncio
import http.client
import os
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer

from kavka.broker.console_host import host as host_module
from kavka.broker.console_host.host import ManagementHost
from kavka.broker.server import Server
from kavka.client.admin.configs import Change, ConfigResource, Operation, alter_configs
from kavka.config.broker import BrokerConfig
from kavka.config.listeners import Endpoint
from tests.console.brokers import consoles
from tests.console.conftest import ANYWHERE
from tests.support.admin import run_admin
from tests.support.broker_process import BrokerProcess, free_port, running_broker, wait_for
from tests.support.browser import Browser


@pytest.fixture(scope="module", autouse=True)
def real_consoles() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BrokerProcess, "fork_console", False)
        yield


def test_the_process_starts_on_the_first_request(tmp_path: Path) -> None:
    with running_broker(tmp_path / "data", ANYWHERE) as broker:
        assert consoles(broker) == []
        response = Browser(broker.console).get("/")
        assert response.status == 200
        assert "<html" in response.text
        [process] = consoles(broker)
    assert not process.is_running()


def test_the_process_starts_with_a_broker_that_has_a_metric_history(tmp_path: Path) -> None:
    with running_broker(tmp_path / "data", ANYWHERE) as broker:
        assert Browser(broker.console).get("/api/v1/figures/current_topics").status == 200
    history = str(tmp_path / "data" / "figures.db")
    with running_broker(tmp_path / "data", ANYWHERE) as broker:
        [process] = wait_for("the process", lambda: consoles(broker))
        wait_for("the history", lambda: history in [each.path for each in process.open_files()])


def test_the_process_restarts_after_a_kill_without_affecting_clients(
    broker: BrokerProcess, browser: Browser
) -> None:
    failed: list[object] = []
    producer = Producer({"bootstrap.servers": broker.bootstrap, "error_cb": failed.append})

    def produce() -> None:
        for number in range(200):
            producer.produce(
                "bystander", str(number), on_delivery=lambda e, _: e and failed.append(e)
            )
        assert producer.flush(30) == 0

    produce()
    assert browser.get("/").status == 200
    [first] = consoles(broker)
    os.kill(first.pid, signal.SIGKILL)
    wait_for("the end of the process", lambda: not first.is_running())
    produce()
    assert browser.get("/").status == 200
    [second] = consoles(broker)
    assert second.pid != first.pid
    produce()
    assert failed == []


def test_the_process_exits_when_its_broker_is_killed(tmp_path: Path) -> None:
    port = free_port()
    broker = BrokerProcess(tmp_path / "data", {"management.listener": f"127.0.0.1:{port}"}).start()
    assert Browser(broker.console).get("/livez").status == 200
    [process] = consoles(broker)
    broker.kill()
    wait_for("the end of the process", lambda: not process.is_running())
    broker.start()  # succeeds only if the port was released
    assert broker.console.endswith(f":{port}")
    assert broker.stop() == 0


def test_startup_fails_if_the_configured_console_address_is_in_use(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        broker = BrokerProcess(tmp_path / "data", {"management.listener": address})
        broker.launch()
        assert broker.process is not None
        assert broker.process.wait(60) == 1
        assert f"The address {address} of the console is taken by another process" in broker.log()
        assert broker.process.stdout is not None
        broker.process.stdout.close()


def test_clients_get_503_if_the_process_cannot_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object) -> None:
        raise OSError("no such program")

    monkeypatch.setattr("kavka.broker.console_host.child.ManagementProcess.start", fail)
    settings = {"listeners": "PLAINTEXT://127.0.0.1:0", "management.listener": "127.0.0.1:0"}

    async def run() -> None:
        config = BrokerConfig({"log.dirs": str(tmp_path), **settings})
        server, host = Server(config), ManagementHost(config)
        await host.bind()
        await server.start()
        host.start(server.broker)
        assert host.url
        response = await asyncio.to_thread(Browser(host.url).get, "/")
        assert (response.status, "See the broker's log" in response.text) == (503, True)
        await host.stop()
        await server.stop()

    asyncio.run(run())


def test_the_default_port_is_bound_once_it_is_free(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The broker's own listeners, and other processes that hold the port, take precedence."""
    monkeypatch.setattr(host_module, "_TRY_AGAIN_SECONDS", 0.02)
    settings = BrokerConfig({"log.dirs": str(tmp_path), "listeners": "PLAINTEXT://127.0.0.1:0"})

    async def run() -> None:
        server = Server(settings)
        await server.start()
        with socket.create_server(("127.0.0.1", 0)) as other:
            hosts = []
            for port in (server.bound[0].port, other.getsockname()[1]):
                host = ManagementHost(settings)
                host._address = Endpoint("MANAGEMENT", "PLAINTEXT", "127.0.0.1", port)
                await host.bind()
                host.start(server.broker)
                assert host.url is None
                hosts.append(host)
        async with asyncio.timeout(30):
            while hosts[1].url is None:
                await asyncio.sleep(0.01)
        assert hosts[0].url is None
        for host in hosts:
            await host.stop()
        await server.stop()

    asyncio.run(run())


@pytest.mark.parametrize("path", ["/livez", "/readyz"])
def test_health_probes_succeed_on_a_healthy_broker(browser: Browser, path: str) -> None:
    response = browser.get(path)
    assert response.status == 200, response.text
    assert response.json["status"] == "ok"


def test_source_rule_changes_apply_to_the_running_console(tmp_path: Path) -> None:
    """Source rules are tested with the Kafka listeners; this covers a dynamic change."""
    with running_broker(tmp_path / "data", ANYWHERE) as broker:
        browser = Browser(broker.console)
        assert browser.get("/livez").status == 200

        def alter(change: Change) -> None:
            done = run_admin(
                broker,
                lambda cluster: alter_configs(cluster, ConfigResource.BROKER, {"1": [change]}),
            )
            assert done == {"1": None}

        name = "listener.name.management.source.deny"

        def served() -> bool:
            try:
                return browser.get("/livez").status == 200
            except ConnectionError, http.client.HTTPException:
                return False

        alter(Change(name, "127.0.0.0/8"))
        # Requests also fail while the process restarts, so only the log confirms the rule.
        wait_for("the rule", lambda: not served() and "Connect denied" in broker.log())
        alter(Change(name, operation=Operation.DELETE))
        wait_for("the rule's removal", served)
