"""An instance's librdkafka file after ``certs replace`` with an intermediate CA."""

import subprocess
from pathlib import Path

from confluent_kafka import Producer

from tests.instances.samples import PASSWORD
from tests.support.broker_process import free_port
from tests.support.cli import run
from tests.support.prerequisites import needs_programs

WARNING = "The root certificate is missing: the chain ends before CN="


def issue(name, issuer, *extensions):
    command = f"openssl req -x509 -newkey rsa:2048 -nodes -days 300 -subj /CN={name}".split()
    command += ["-keyout", f"{name}.key", "-out", f"{name}.crt"]
    if issuer:
        command += ["-CA", f"{issuer}.crt", "-CAkey", f"{issuer}.key"]
    command += [word for each in extensions for word in ("-addext", each)]
    subprocess.run(command, check=True, capture_output=True)


def replace(chain, trusted, *options):
    """Replace the certificate, and return the warnings."""
    Path("store.pem").write_text("".join(Path(each).read_text() for each in ("leaf.key", *chain)))
    if trusted:
        Path("trust.pem").write_text("".join(Path(each).read_text() for each in trusted))
        options += ("--trust-store", "trust.pem")
    done = run("certs", "replace", "--context", "shop", "--key-store", "store.pem", *options)
    assert done.returncode == 0, done.stderr
    return done.stderr


@needs_programs("openssl")
def test_a_missing_root_is_reported_and_a_given_one_reaches_the_clients(
    home, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KAVKA_INSTANCES", str(home.path))
    issue("root", None, "keyUsage=keyCertSign")
    issue("issuing", "root", "keyUsage=keyCertSign")
    issue("leaf", "issuing", "basicConstraints=CA:FALSE", "subjectAltName=IP:127.0.0.1")
    Path("password").write_text(PASSWORD)
    port = free_port(0, 80, 82, 84, 282, 382) + 82
    create = "instance create shop --brokers 1 --profile managed --user alice --password-file"
    assert run(*create.split(), "password", "--port", str(port)).returncode == 0

    delivered = ["leaf.crt", "issuing.crt"]
    warnings = replace(delivered, [], "--dry-run")
    assert f"{WARNING}root" in warnings
    assert "--trust-store" in warnings
    assert f"{WARNING}root" in replace(delivered, ["issuing.crt"], "--dry-run")
    assert f"{WARNING}issuing" in replace(["leaf.crt"], [], "--dry-run")
    assert WARNING not in replace([*delivered, "root.crt"], [], "--dry-run")
    assert WARNING not in replace(delivered, ["root.crt"], "--dry-run")
    assert WARNING not in replace(["leaf.crt"], ["issuing.crt", "root.crt"])

    file = home.find("shop").path / f"certs/clients/librdkafka-{port}.conf"
    lines = [each for each in file.read_text().splitlines() if "=" in each and each[0] != "#"]
    assert Producer(dict(each.split("=", 1) for each in lines)).list_topics(timeout=60).brokers
