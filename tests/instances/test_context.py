"""An instance's name as the context of commands."""

from pathlib import Path

import pytest

from kavka.management.instances import client_settings
from kavka.management.instances.home import Home
from kavka.management.instances.security import java_client_file
from tests.support.broker_process import free_port
from tests.support.cli import run


def output(line: str, status: int = 0) -> str:
    done = run(*line.split())
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_commands_act_as_the_first_user(
    home: Home, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KAVKA_INSTANCES", str(home.path))
    monkeypatch.setenv("KAVKA_CONTEXT", "shop")
    Path("password").write_text("Nests-in-9-chimneys")
    output(
        "instance create shop --brokers 1 --profile managed --user alice --password-file password "
        f"--port {free_port(0, 80, 82, 84, 282, 382) + 82}"
    )
    with monkeypatch.context() as bare:
        bare.delenv("KAVKA_CONTEXT")
        bare.setattr("kavka.client.settings.DEFAULT_SERVERS", f"127.0.0.1:{free_port()}")
        assert "add --context shop" in output("topics list", 1)
    output("users set bob --password-file password")
    assert "bob" in output("users list")
    assert "super user" in output("users set instance --password-file password")
    Path("password").write_text("Nests-in-10-chimneys")
    output("users set alice --password-file password --mechanism SCRAM-SHA-256")
    assert "Updated the client files" in output("users set alice --password-file password")
    assert "alice" in output("users list")
    output("capacity threshold 90")
    assert "alice" in output("tasks list")
    output("instance freeze shop")
    assert "not running" in output("topics list", 1)

    folder = home.find("shop")
    with (folder.path / "broker-1.properties").open("a") as file:
        print(f"schema.registry.listener=127.0.0.1:{free_port()}", file=file)
    client_settings.write_internal(folder.path, folder.read(), Path("password").read_text())
    output("instance unfreeze shop")
    output("schemas list")
    output(f"schemas list --command-config {java_client_file(folder.path, folder.read())}")
