"""Every command reaches a server behind NAT from a laptop that runs Kavka on the default ports."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click
import pytest

from kavka.cli.main import cli
from kavka.client.settings import read_file
from tests.drills import network
from tests.drills.network import Host, Network
from tests.support import secured
from tests.support.broker_process import wait_for

LOCAL = (
    "backup check", "backup list", "backup prune", "certs generate", "certs show", "check",
    "cluster recover", "cluster rejoin", "cluster up", "dump-log", "encrypt", "export-truncated",
    "instance", "overrides delete", "overrides list", "salvage", "serve", "sizing", "sweep",
)  # fmt: skip
"""The commands that work on this host's files and processes, or on an address in an argument."""

PUBLIC = f"{network.SUBNET}.2"
REMOTE = {
    "topics create pay -p 1": "Created",
    "schemas register pay-value pay.avsc": "",
    "schemas register pay-value wider.avsc": "",
    "schemas check pay-value wider.avsc": "",
    "schemas config": "BACKWARD",
    "schemas mode": "READWRITE",
    "schemas list": "pay-value",
    "schemas show pay-value": "long",
    "schemas diff pay-value": "long",
    "produce pay --value-schema --value 4711": "",
    "consume pay --from-beginning -n 1 -g billing --value-deserializer schema": "4711",
    "records find pay --value-deserializer schema": "4711",
    "export pay --output pay.jsonl": "",
    "import pay --input pay.jsonl": "",
    "records offsets pay": "pay:0:2",
    "copy --to ./backup": "pay",
    "copy --from ./backup -t pay --as restored": "Done",
    "records delete pay --partition 0 --before-offset 1 --execute": "",
    "schemas delete pay-value": "",
    "groups list": "billing",
    "configs describe -t pay": "pay",
    "users set bob --password-file password": "Saved",
    "users list": "bob",
    "acls add --allow-principal User:bob --operation Read -t pay": "bob",
    "users delete bob": "Deleted",
    "cluster info": PUBLIC,
    "cluster replicate -r 1 --all": "",
    "cluster spread": "",
    "elect preferred --all-topic-partitions": "",
    "reassign list": "",
    "scrub": "",
    "doctor": PUBLIC,
    "transactions forceTerminateTransaction --transactionalId tx": "",
    "transactions list": "tx",
    "transactions describe tx": "tx",
    "transactions describe-producers -t pay -p 0": "",
    "transactions find-hanging -t pay": "",
    "audit list": "admin",
    "audit verify": "intact",
    "capacity policy time_base": "Done",
    "capacity threshold 99": "Done",
    "capacity show": "time_base",
    "certs list": "",
    "certs download --output trust.zip": "",
    "certs replace --key-store server.jks --password-file store-password --dry-run": "",
    "listeners list": PUBLIC,
    "listeners clients SASL_SSL": PUBLIC,
    "listeners probe SASL_SSL": "",
    f"listeners sets office={PUBLIC}": "",
    f"listeners sources SASL_SSL --allow {network.SUBNET}.0/24 --deny=": "",
    f"listeners test {PUBLIC}": "",
    "listeners users SASL_SSL --everybody": "",
    f"listeners advertise SASL_SSL --address 1={PUBLIC}:9093": "",
    "listeners public --off": "",
    "tasks list": "admin",
    "tokens create report": "kavka_",
    "tokens list": "report",
    "doctor -g billing --console": "no active consumers",
}
"""Command lines in the order in which they succeed, each with a part of its output."""

REJECTED = {
    "cluster unregister --id 1": "running",
    "transactions abort -t pay -p 0 --start-offset 0": "open transaction",
    "tasks wait none": "tasks list --context prod.properties",
    "tasks cancel none": "tasks list --context prod.properties",
    "tasks delete none": "tasks list --context prod.properties",
    "tokens revoke none": "Token not found",
}
"""Command lines that fail because of the server's response."""


def connecting_commands(group: click.Group, prefix: str = "") -> Iterator[str]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if prefix + name in LOCAL:
            continue
        if isinstance(command, click.Group):
            yield from connecting_commands(command, f"{prefix}{name} ")
        else:
            assert any("--context" in each.opts for each in command.params), prefix + name
            yield prefix + name


def test_each_command_is_local_or_run_from_the_laptop():
    for name in connecting_commands(cli):
        assert any(f"{line} ".startswith(f"{name} ") for line in REMOTE | REJECTED), name


def kavka(host: Host, line: str, **variables: str) -> tuple[int, str]:
    command = host.command(sys.executable, "-m", "kavka", *line.split())
    done = subprocess.run(
        command, input="", capture_output=True, text=True, env=os.environ | variables, timeout=120
    )
    return done.returncode, done.stdout + done.stderr


@contextmanager
def serving(host: Host, log: Path, settings: dict[str, str]) -> Iterator[None]:
    options = [f"--set={name}={value}" for name, value in settings.items()]
    command = host.command(sys.executable, "-m", "kavka", "serve", *options)
    with log.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as process:
        try:
            wait_for("the broker", lambda: "is ready" in log.read_text() or process.poll())
            assert process.poll() is None, log.read_text()
            yield
        finally:
            process.terminate()


def hosts(net: Network) -> tuple[Host, Host]:
    """Return a laptop, and a server that it reaches only through the gateway at ``PUBLIC``."""
    laptop, gateway, server = map(net.add_host, (1, 2, 3))
    net.block([laptop], [server], "reject")
    with gateway.entered():
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    gateway.firewall(f"""
        table ip gateway {{
            chain inbound {{ type nat hook prerouting priority -100; dnat to {server.address}; }}
            chain outbound {{ type nat hook postrouting priority 100; masquerade; }}
        }}
    """)
    laptop.firewall("add rule ip drill input tcp flags == syn counter")
    return laptop, server


def connections_to(host: Host) -> int:
    rules = subprocess.check_output(host.command("nft", "list", "ruleset"), text=True)
    return int(re.search(r"counter packets (\d+)", rules)[1])


def prepare_server(server: Host, directory: Path) -> dict[str, str]:
    """Return the server's settings, and put the files for its clients in the working directory."""
    assert kavka(server, f"certs generate --dir {directory}/certs --host {PUBLIC}")[0] == 0
    tls = read_file(f"{directory}/certs/server.tls.properties")
    shutil.copy(directory / "certs/ca.crt", ".")
    shutil.copy(tls["ssl.keystore.location"], "server.jks")
    Path("store-password").write_text(tls["ssl.keystore.password"])
    with secured.client_file(secured.ADMIN, Path("prod.properties")).open("a") as file:
        file.write(
            f"bootstrap.servers={PUBLIC}:9093\nconsole.url=https://{PUBLIC}:9999\n"
            "security.protocol=SASL_SSL\nssl.truststore.location=ca.crt\n"
        )
    return {
        **secured.settings([]),
        **tls,
        "broker.id": "1",
        "log.dirs": f"{directory}/data",
        "listeners": "PLAINTEXT://127.0.0.1:9092,SASL_SSL://0.0.0.0:9093",
        "advertised.listeners": f"PLAINTEXT://127.0.0.1:9092,SASL_SSL://{PUBLIC}:9093",
        "listener.name.sasl_ssl.plain.sasl.jaas.config": secured.jaas([secured.ADMIN]),
        "management.listener": "0.0.0.0:9999",
        "schema.registry.listener": "0.0.0.0:8081",
    }


@pytest.mark.long
def test_one_choice_takes_every_command_to_the_server(tmp_path, monkeypatch):
    if not network.is_available():
        pytest.skip("needs root, iproute2 and nftables")
    monkeypatch.chdir(tmp_path)
    Path("password").write_text("Nests-in-9-chimneys")
    Path("pay.avsc").write_text('"int"')
    Path("wider.avsc").write_text('"long"')
    on_loopback = {"schema.registry.listener": "127.0.0.1:8081"}
    variables = {"KAVKA_CONTEXT": "prod.properties"}
    with ExitStack() as stack:
        laptop, server = hosts(stack.enter_context(network.private_network()))
        settings = prepare_server(server, tmp_path / "server")
        stack.enter_context(serving(laptop, Path("laptop.log"), on_loopback))
        for line in ("topics list", "tasks list", "schemas list"):
            assert kavka(laptop, line)[0] == 0
        before = connections_to(laptop)
        assert before >= 3

        failures = []
        with serving(server, Path("server.log"), settings):
            for line, expected in (REMOTE | REJECTED).items():
                status, text = kavka(laptop, line, **variables)
                if status != int(line in REJECTED) or expected not in text:
                    failures.append(f"{line}: status {status}: {text}")
                assert connections_to(laptop) == before, line
        assert not failures, "\n".join(failures)

        with serving(server, Path("server.log"), settings | on_loopback):
            status, text = kavka(laptop, "schemas list", **variables)
            assert status == 1 and "could not be identified" in text
