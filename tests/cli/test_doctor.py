"""``kavka doctor`` gives specific advice for each connection problem."""

from pathlib import Path

from tests.support import secured
from tests.support.broker_process import BrokerProcess, running_broker
from tests.support.cli import kavka, run
from tests.support.tls_broker import tls_broker


def examine(address: str, file: Path, *settings: str) -> tuple[int, str]:
    """Run ``kavka doctor`` with these client settings, and return its exit code and output."""
    file.write_text("\n".join(settings))
    done = run("doctor", "--bootstrap-server", address, "--command-config", str(file))
    assert not done.stderr
    return done.returncode, done.stdout


def test_all_checks_pass_on_a_healthy_broker(broker: BrokerProcess) -> None:
    done = kavka(broker, "doctor")
    assert done.returncode == 0
    assert [line.split()[:2] for line in done.stdout.splitlines()] == [
        ["ok", "name"],
        ["ok", "connection"],
        ["ok", "cluster"],
        ["ok", "advertised"],
        ["ok", "health"],
    ]


def test_a_refused_connection_is_diagnosed(closed_address: str, tmp_path: Path) -> None:
    status, output = examine(closed_address, tmp_path / "file")
    assert status == 1
    assert f"FAIL connection {closed_address}: Connection refused" in output
    assert "Check that the broker is running" in output


def test_sasl_problems_are_diagnosed(broker: BrokerProcess, tmp_path: Path) -> None:
    address = secured.sasl_address(broker)
    file = secured.client_file("alice", tmp_path / "alice")
    right = file.read_text().splitlines()
    status, output = examine(address, file, *right)
    assert status == 0 and f"ok   log-in {address}: authenticated with PLAIN" in output
    wrong = [line.replace("alice-secret", "wrong") for line in right]
    status, output = examine(address, file, *wrong)
    assert status == 1 and f"FAIL log-in {address}: Cannot authenticate 'alice'" in output
    status, output = examine(address, file, "")
    assert status == 1 and f"FAIL cluster {address}" in output
    assert "Set security.protocol=SASL_PLAINTEXT" in output
    status, output = examine(broker.bootstrap, file, *right)
    assert status == 1 and "the listener does not use SASL" in output


def test_an_unreachable_advertised_address_is_diagnosed(
    tmp_path: Path, closed_address: str
) -> None:
    settings = {"advertised.listeners": f"PLAINTEXT://{closed_address}"}
    with running_broker(tmp_path / "data", settings) as broker:
        own = broker.settings["listeners"].removeprefix("PLAINTEXT://")
        status, output = examine(own, tmp_path / "file")
    assert status == 1
    assert (
        f"FAIL advertised address {closed_address}: broker 1 advertises this address, but" in output
    )
    assert "Set the broker's advertised.listeners" in output


def test_tls_problems_are_diagnosed(tmp_path: Path) -> None:
    file = tmp_path / "file"
    with tls_broker(tmp_path) as broker:
        made = broker.certs / "clients" / f"java-{broker.port}.properties"
        right = made.read_text().splitlines()
        status, output = examine(broker.bootstrap, file, *right)
        assert status == 0 and f"ok   TLS {broker.bootstrap}: TLSv1.3" in output
        status, output = examine(broker.bootstrap, file, "security.protocol=SSL")
        assert status == 1 and "Set ssl.truststore.location" in output
        status, output = examine(broker.bootstrap, file)
        assert status == 1 and "the listener requires TLS" in output
        assert "Set security.protocol=SSL or SASL_SSL" in output
        status, output = examine(broker.process.bootstrap, file, *right)
        assert status == 1 and "If the listener does not use TLS" in output
