"""The console's port while the broker is still starting."""

import http.client
import ssl
from contextlib import ExitStack, closing

import psutil
import pytest
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

from kavka.config.limits import CONSOLE_CONNECTIONS_MAX
from tests.process.lifecycle import IN_RECOVERY, launched, serve_command
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.tls_broker import generate, values

SLOW = f"""{IN_RECOVERY}
from kavka.broker.console_host import host
host._SLOW_START_SECONDS = 0
"""


def send_request(address, path):
    connection = http.client.HTTPConnection(address, timeout=60)
    connection.request("GET", path)
    return closing(connection)


def test_probes_respond_during_recovery_and_other_requests_wait(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    browser = Browser(f"http://{address}")
    settings = {"management.listener": address, "management.path.prefix": "/kafka"}
    with launched(tmp_path, serve_command(settings, SLOW)) as broker, ExitStack() as stack:
        broker.await_output("held")
        early = stack.enter_context(send_request(address, "/api/v1/topics"))
        assert browser.get("/livez").json == browser.get("/kafka/livez").json == {"status": "ok"}
        assert browser.get("/livez", host="other.example").status == 421
        assert browser.get("/readyz").json["error"]["code"] == "NOT_READY"
        assert browser.get("/readyz/in-sync").status == 503
        for _ in range(CONSOLE_CONNECTIONS_MAX):
            last = stack.enter_context(send_request(address, "/api/v1/me"))
        assert last.getresponse().status == 503
        assert browser.get("/livez").status == 200
        broker.release()
        broker.await_output("is ready")
        assert early.getresponse().status == 200
        assert browser.get("/readyz").status == browser.get("/readyz/in-sync").status == 200
        broker.process.terminate()
        assert broker.process.wait(60) == 0
        assert "Traceback" not in broker.output()


@pytest.mark.long
def test_the_default_address_serves_https_while_zookeeper_is_down(tmp_path, monkeypatch):
    address = f"127.0.0.1:{free_port()}"
    monkeypatch.setenv("KAVKA_DEFAULT_MANAGEMENT_LISTENER", address)  # as in the image
    generate(tmp_path / "certs")
    settings = {
        **values(tmp_path / "certs/server.tls.properties"),
        "listeners": "PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0",
        "zookeeper.connect": f"127.0.0.1:{free_port()}",
        "zookeeper.connection.timeout.ms": "600000",
    }
    command = serve_command(settings)
    command.remove("--set=management.listener=")
    context = ssl.create_default_context(cafile=tmp_path / "certs/ca.crt")
    browser = Browser(f"https://{address}", context)

    def is_alive():
        try:
            return browser.get("/livez").status == 200
        except ConnectionError:
            return False

    with launched(tmp_path, command) as broker:
        wait_for("liveness", is_alive)
        [console] = psutil.Process(broker.process.pid).children()
        console.kill()
        wait_for("another management process", is_alive)
        assert browser.get("/readyz").status == 503
        broker.process.terminate()
        assert broker.process.wait(60) == 0
        assert not is_alive()


@pytest.mark.long
def test_dynamic_ip_rules_apply_to_requests_that_waited(tmp_path):
    with running_broker(tmp_path / "data") as first:
        admin = AdminClient({"bootstrap.servers": first.bootstrap})
        name, operation = "listener.name.management.source.deny", AlterConfigOpType.SET
        rule = ConfigEntry(name, "127.0.0.0/8", incremental_operation=operation)
        resource = ConfigResource("broker", "1", incremental_configs=[rule])
        admin.incremental_alter_configs([resource])[resource].result(60)
    patch = f"""{SLOW}
import asyncio
from kavka.replication.store.local import LocalStore
async def open_late(*args, open=LocalStore.open):
    return await (await asyncio.to_thread(held(open), *args))
LocalStore.open = open_late
"""
    address = f"127.0.0.1:{free_port()}"
    with launched(tmp_path, serve_command({"management.listener": address}, patch)) as broker:
        broker.await_output("held")
        with send_request(address, "/api/v1/topics") as early:
            assert Browser(f"http://{address}").get("/livez").status == 200
            broker.release()
            assert early.getresponse().status == 403


@pytest.mark.long
def test_probes_that_need_a_login_wait_for_the_broker(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    settings = {
        "management.listener": address,
        "management.probes.open": "false",
        "management.local.access": "none",
    }
    with launched(tmp_path, serve_command(settings, SLOW)) as broker, ExitStack() as stack:
        broker.await_output("held")
        probes = [
            stack.enter_context(send_request(address, "/livez"))
            for _ in range(CONSOLE_CONNECTIONS_MAX)
        ]
        assert probes[-1].getresponse().status == 503
        broker.release()
        assert probes[0].getresponse().status == 401
