"""``kavka overrides``: undoing a dynamic setting that keeps a broker from starting."""

import shlex
import socket
from pathlib import Path

from tests.support.broker_process import free_port, running_broker
from tests.support.cli import kavka, run


def test_the_startup_error_names_a_command_that_undoes_the_setting(tmp_path: Path) -> None:
    port, file = free_port(), tmp_path / "server.properties"
    file.write_text(f"log.dirs={tmp_path / 'data'}\n")
    store = ("--config", str(file))
    with running_broker(tmp_path / "data", {"broker.id": "1"}) as broker:
        for change in (
            "--user alice --add-config SCRAM-SHA-256=[password=Nests-in-9-chimneys]",
            "--ip 127.0.0.2 --add-config connection_creation_rate=1",
            f"--broker 1 --add-config listeners=PLAINTEXT://127.0.0.1:{port},my.key=s3cret",
        ):
            assert kavka(broker, f"configs --alter {change}").returncode == 0
        assert run("overrides", "list", *store).returncode == 1  # the broker has the lock
        broker.stop()
        with socket.create_server(("127.0.0.1", port)):
            broker.launch()
            assert broker.process.wait(timeout=120) == 1
            broker.process.stdout.close()
            broker.process = None
            command = broker.log().splitlines()[-1].partition("run: kavka ")[2]
            assert command == "overrides delete 'brokers/*' listeners --config FILE"
            assert run("overrides", "delete", "*", "my.key", "typo", *store).returncode == 1
            assert run(*shlex.split(command)[:-2], *store).returncode == 0
            assert [
                line.split() for line in run("overrides", "list", *store).stdout.splitlines()
            ] == [
                ["ENTITY", "NAME", "VALUE"],
                ["brokers/1", "my.key", "(hidden)"],
                ["ips/127.0.0.2", "connection_creation_rate", "1"],
            ]
            assert run("overrides", "delete", "*", "*", *store).returncode == 0
            assert "alice" in run("users", "list", *store).stdout
            broker.start()
