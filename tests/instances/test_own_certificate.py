"""An instance's client files after a move to the user's own CA."""

import ssl
from pathlib import Path

import pytest

from kavka.security.tls.generate import PUBLIC_TRUST_PASSWORD
from kavka.security.tls.stores import read_trusted
from tests.support.broker_process import free_port, wait_for
from tests.support.cli import run


def succeed(line):
    done = run(*line.split())
    assert done.returncode == 0, done.stdout + done.stderr
    return done


def trusted(path):
    return set(read_trusted(Path(path).read_bytes(), PUBLIC_TRUST_PASSWORD))


def is_verified_by(authority, port):
    try:
        return bool(ssl.get_server_certificate(("127.0.0.1", port), ca_certs=authority))
    except OSError:
        return False


@pytest.mark.long
def test_the_client_files_trust_a_replaced_certificate(home, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KAVKA_INSTANCES", str(home.path))
    Path("password").write_text("Nests-in-9-chimneys")
    succeed(
        "instance create shop --brokers 1 --profile managed --user alice --password-file password "
        f"--port {free_port(0, 80, 82, 84, 282, 382) + 82}"
    )
    for name in ("own", "partner"):
        succeed(f"certs generate --dir {name} --password-file password")
    certs = home.find("shop").path / "certs"
    with (certs / "ca.crt").open("a") as file:
        file.write(Path("partner/ca.crt").read_text())
    (certs / "client.truststore.pem").write_text("damaged")
    before = trusted(certs / "ca.crt")

    replace = "certs replace --context shop --key-store own/server.keystore.jks"
    succeed(f"{replace} --password-file password --dry-run")
    assert trusted(certs / "ca.crt") == before
    done = succeed(f"{replace} --password-file password")
    port = home.find("shop").read().nodes[0].clients
    wait_for("the new certificate", lambda: is_verified_by("own/ca.crt", port))
    succeed("topics list --context shop")
    assert "client.truststore.pem" in done.stderr

    succeed(f"certs generate --dir {certs} --keep-ca --overwrite")
    succeed("certs list --context shop")
    assert trusted(certs / "ca.crt") == before | trusted("own/ca.crt")
    assert trusted(certs / "client.truststore.p12") > trusted("own/ca.crt")
