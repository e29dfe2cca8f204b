"""Stores that Java and OpenSSL accept although they are irregular, and stores that are damaged.

``java-11-*`` come from the keytool of Java 11.0.30. They hold one self-signed EC certificate.
"""

import io
import random
import re
import ssl
import subprocess
import urllib.request
import zipfile
from collections.abc import Iterator
from contextlib import suppress
from html import unescape
from pathlib import Path

import pytest

from kavka.client.admin.certificates import describe, trust_anchors
from kavka.config.option import ConfigError
from kavka.security.tls import jks, pem
from kavka.security.tls.context import client_context, server_context
from kavka.security.tls.entries import KeyStoreError, Store
from kavka.security.tls.staging import Staging, Upload
from kavka.security.tls.stores import read_store
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.certificates import Certificates
from tests.support.cli import run
from tests.support.console_api import CERTIFICATES, upload
from tests.support.tls_broker import TlsBroker, tls_broker

STORES = Path(__file__).parents[1] / "unit/security/tls/stores"
PASSWORD = "Kavka-Test1!"
PAGE = "/access/certificates"
KEYS = STORES / "java-11-ec.jks"
[ENTRY] = read_store(KEYS.read_bytes(), PASSWORD).keys
[CERTIFICATE] = ENTRY.chain
ADVICE = "Java 11.*-deststoretype JKS"


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsBroker]:
    """A broker that starts with the stores of Java 11."""
    settings = {
        "ssl.keystore.location": str(KEYS),
        "ssl.truststore.location": str(STORES / "java-11-trust.jks"),
        **dict.fromkeys(
            ("ssl.keystore.password", "ssl.key.password", "ssl.truststore.password"), PASSWORD
        ),
    }
    with tls_broker(tmp_path_factory.mktemp("foreign"), ANYWHERE | settings) as running:
        yield running


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("generated"))


@pytest.fixture
def console(broker: TlsBroker) -> Browser:
    return Browser(broker.process.console, ssl.create_default_context(cadata=CERTIFICATE))


def show(source: object, directory: Path) -> subprocess.CompletedProcess[str]:
    (directory / "password").write_text(PASSWORD)
    return run("certs", "show", str(source), "--password-file", str(directory / "password"))


def form_token(console: Browser) -> str:
    return re.findall(r'name="form_token" value="([^"]+)"', console.get(PAGE).text)[0]


@pytest.mark.parametrize("name", ["ec", "legacy", "trust"])
def test_pkcs12_from_java_11_gets_the_cause_and_a_remedy(
    certificates: Certificates, console: Browser, tmp_path: Path, name: str
) -> None:
    path = STORES / f"java-11-{name}.p12"
    with pytest.raises(ConfigError, match=f"{path.name}: .*{ADVICE}"):
        server_context(certificates.options(key_store=str(path), key_store_password=PASSWORD))
    with pytest.raises(ConfigError, match=f"{path.name}: .*{ADVICE}"):
        client_context(certificates.options(trust_store=str(path), trust_store_password=PASSWORD))
    with pytest.raises(ConfigError, match="the password is wrong"):
        server_context(certificates.options(key_store=str(path), key_store_password="another"))
    assert re.search(ADVICE, show(path, tmp_path).stderr)
    fields = {"key_store": path.read_bytes(), "key_store_password": PASSWORD}
    refused = upload(console, "PUT", CERTIFICATES, **fields)
    assert refused.status == 400
    assert re.search(ADVICE, refused.json["error"]["message"])
    page = upload(console, "POST", PAGE, form_token=form_token(console), **fields)
    assert re.search(ADVICE, page.text)


def test_jks_from_java_11_is_shown(broker: TlsBroker, console: Browser, tmp_path: Path) -> None:
    for source in (KEYS, broker.bootstrap):
        done = show(source, tmp_path)
        assert (done.returncode, done.stderr) == (0, "")
        assert "CN=localhost" in done.stdout
    [listener] = console.get(CERTIFICATES).json["listeners"]
    [shown] = listener["certificates"]
    assert (shown["names"], shown["key"]) == (["localhost", "127.0.0.1"], "secp256r1")
    assert console.send("POST", "/api/v1/listeners/SSL:probe", {}).status == 200
    url = f"{console.url.geturl()}{CERTIFICATES}/client.zip"
    with urllib.request.urlopen(url, context=console.context, timeout=30) as response:
        archive = zipfile.ZipFile(io.BytesIO(response.read()))
    assert pem.read_certificates(archive.read("ca.crt")) == [CERTIFICATE]


def test_jks_from_java_11_is_installed_in_the_console(console: Browser) -> None:
    token = form_token(console)
    fields = {"key_store": KEYS.read_bytes(), "key_store_password": PASSWORD}
    checked = upload(console, "POST", PAGE, form_token=token, **fields).text
    assert "Install this certificate?" in checked
    confirmation = {
        name: unescape(re.findall(f'name="{name}" value="([^"]+)"', checked)[0])
        for name in ("steps", "authorities")
    }
    assert console.form(f"{PAGE}:replace", {"form_token": token, **confirmation}).status == 303

    def is_replaced() -> bool:
        with suppress(OSError):  # the console restarts
            response = console.get(CERTIFICATES)
            return response.status == 200 and response.json["cert_replaced"]
        return False

    wait_for("the replacement", is_replaced)


@pytest.mark.parametrize("kind", ["pem", "p12"])
def test_a_root_with_a_serial_number_of_zero_works(
    certificates: Certificates, console: Browser, tmp_path: Path, kind: str
) -> None:
    for line in (
        "req -x509 -newkey ed25519 -nodes -keyout key -subj /CN=Zero -set_serial 0 -out root.pem",
        f"pkcs12 -export -nokeys -in root.pem -passout pass:{PASSWORD} -out root.p12",
    ):
        subprocess.run(["openssl", *line.split()], cwd=tmp_path, check=True, capture_output=True)
    path = tmp_path / f"root.{kind}"
    options = certificates.options(trust_store=str(path), trust_store_password=PASSWORD)
    [root] = client_context(options).context.get_ca_certs()
    assert root["serialNumber"] == "00"
    assert "CN=Zero" in show(path, tmp_path).stdout
    tried = upload(
        console,
        "PUT",
        f"{CERTIFICATES}?dry_run=true",
        key_store=pem.encode_entry(ENTRY),
        trust_store=path.read_bytes(),
        trust_store_password=PASSWORD,
    )
    assert tried.status == 200, tried.text


def test_a_damaged_certificate_is_a_clear_error(certificates: Certificates, tmp_path: Path) -> None:
    """Follow each store as far as a start, ``certs show`` and an upload take it."""
    noise = random.Random(13)
    staging = Staging(str(tmp_path))
    path = tmp_path / "store"
    options = certificates.options(key_store=str(path), key_store_password=PASSWORD)
    trusting = certificates.options(trust_store=str(path), trust_store_password=PASSWORD)
    refusals = 0
    for position in range(0, len(CERTIFICATE), 3):
        damaged = bytearray(CERTIFICATE)
        damaged[position] = noise.randrange(256)
        chain = noise.choice([(bytes(damaged),), (CERTIFICATE, bytes(damaged))])
        entry = ENTRY._replace(chain=chain)
        as_jks = jks.write(Store((entry,)), PASSWORD, now_ms=0, random_bytes=noise.randbytes)
        path.write_bytes(data := noise.choice([as_jks, pem.encode_entry(entry)]))
        with suppress(ConfigError):
            server_context(options)
        with suppress(ConfigError):
            server_context(trusting._replace(client_auth=noise.choice(["none", "required"])))
        with suppress(ConfigError, KeyStoreError):
            list(map(describe, read_store(data, PASSWORD).keys[0].chain))
        try:
            staged = staging.stage(Upload(data, PASSWORD), (), validate_only=True)
            list(map(describe, trust_anchors(staged.chains, ())))
        except ConfigError:
            refusals += 1
    assert refusals > 20
