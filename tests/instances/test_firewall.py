"""An instance grows on a server whose firewall admits only the ports that Kavka has named."""

import json
import re
import ssl
import subprocess
import sys
from pathlib import Path

import pytest

from tests.drills import network
from tests.drills.network import Host
from tests.instances.samples import PASSWORD
from tests.support.browser import Browser
from tests.support.console_pages import submit
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]


def kavka(host: Host, line: str) -> subprocess.CompletedProcess[str]:
    command = host.command(sys.executable, "-m", "kavka", *line.split())
    return subprocess.run(command, input=PASSWORD, capture_output=True, text=True, timeout=600)


def ports_in(text: str, server: Host) -> list[str]:
    return re.findall(rf"{server.address}:(\d+)", text)


def admit(server: Host, ports: list[str], others: str = "drop") -> None:
    server.firewall(f"""
        flush table ip drill
        add rule ip drill input iifname eth0 tcp dport {{ {", ".join(ports)} }} accept
        add rule ip drill input iifname eth0 ip protocol tcp {others}
    """)


def addresses_in_console(server: Host, directory: Path, brokers: int) -> tuple[str, list[str]]:
    """Return the page that follows the scaling form, and the addresses in a dry run of the API."""
    with server.entered():
        trust = ssl.create_default_context(cafile=directory / "certs/ca.crt")
        browser = Browser("https://127.0.0.1:9999", trust)
        browser.send("POST", "/api/v1/session", {"name": "alice", "password": PASSWORD})
        page = submit(browser, "/instances/orders", do="brokers", brokers=brokers)
        path = "/api/v1/instances/orders:extend?dry_run=true"
        return page.text, browser.send("POST", path, {"brokers": brokers}).json["new_addresses"]


def test_scaling_names_its_ports_and_doctor_finds_a_closed_one(tmp_path, monkeypatch):
    if not network.is_available():
        pytest.skip("needs root, iproute2 and nftables")
    monkeypatch.setenv("KAVKA_INSTANCES", str(tmp_path))
    context = f"--context {tmp_path}/orders/certs/public/java-client.properties"
    with network.private_network() as net:
        laptop, server = net.add_host(1), net.add_host(2)
        options = f"--profile managed --user alice --brokers 2 --public-address {server.address}"
        try:
            created = kavka(server, f"instance create orders {options}")
            assert created.returncode == 0, created.stderr
            first_ports = ports_in(created.stdout, server)
            admit(server, first_ports)
            page, planned = addresses_in_console(server, tmp_path / "orders", 3)
            assert json.loads(kavka(server, "instance show orders --json").stdout)["work"] is None

            extended = kavka(server, "instance extend orders --brokers 3")
            assert extended.returncode == 0, extended.stderr
            [new_port] = ports_in(extended.stdout.splitlines()[0], server)
            assert ports_in(page, server) == [new_port]
            assert planned == [f"{server.address}:{new_port}"]
            assert kavka(server, "topics create t -p 3 --context orders").returncode == 0

            for verdict in ("drop", "reject with tcp reset"):
                admit(server, first_ports, verdict)
                report = kavka(laptop, f"doctor {context}")
                assert report.returncode == 1
                assert f"Let port {new_port} through the firewall" in report.stdout
                assert "restart" not in report.stdout.lower()
                assert "FAIL health" not in report.stdout

            admit(server, [*first_ports, new_port])
            report = kavka(laptop, f"doctor {context}")
            assert report.returncode == 0, report.stdout
        finally:
            kavka(server, "instance delete orders --confirm orders")
