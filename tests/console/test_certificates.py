"""Viewing and replacing the brokers' certificates, and downloading client trust stores."""

import io
import os
import re
import ssl
import subprocess
import zipfile
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from html import unescape
from pathlib import Path

import pytest

from kavka.security.tls.generate import (
    CertificateGenerator,
    CertificateSubject,
    IssuedCertificate,
    certificate_pem,
    key_pem,
    key_pkcs12,
)
from kavka.security.tls.seal import DecryptionError, Seal, seal
from kavka.security.tls.stores import read_store
from tests.console.conftest import ANYWHERE
from tests.java import JVM_FLAGS
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.browser import Browser, HttpResponse
from tests.support.console_api import CERTIFICATES, task_of, upload
from tests.support.console_forms import form_in
from tests.support.prerequisites import needs_programs
from tests.support.tls_broker import TlsBroker, generate, tls_broker, values

PAGE = "/access/certificates"


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsBroker]:
    with tls_broker(tmp_path_factory.mktemp("certificates"), ANYWHERE) as process:
        yield process


@pytest.fixture
def https_browser(secured: TlsBroker) -> Browser:
    return Browser(secured.process.console, ssl._create_unverified_context())


def served(broker: TlsBroker) -> str:
    return ssl.get_server_certificate(("127.0.0.1", broker.port))


def accepted(console: Browser, authority: Path, *, names: bool = True) -> bool:
    """Return whether a browser that trusts ``authority`` accepts the console's certificate."""
    context = ssl.create_default_context(cafile=str(authority))
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # browsers accept what openssl makes by default
    context.check_hostname = names
    try:
        return Browser(console.url.geturl(), context).get("/livez").status == 200
    except ssl.SSLCertVerificationError:
        return False


def test_only_the_recipient_can_decrypt_a_sealed_message() -> None:
    ours, theirs = Seal(), Seal()
    sealed = seal(ours.public, b"secret")
    assert ours.open(sealed) == b"secret"
    for other, changed in ((theirs, sealed), (ours, sealed[:-1]), (ours, b"")):
        with pytest.raises(DecryptionError):
            other.open(changed)


def test_a_certificate_is_shown_checked_and_replaced(
    secured: TlsBroker, https_browser: Browser, tmp_path: Path
) -> None:
    before = served(secured)
    [shown] = https_browser.get(CERTIFICATES).json["listeners"]
    assert (shown["listener"], shown["replaced"], len(shown["certificates"])) == ("SSL", False, 2)
    certs = tmp_path / "certs"
    generate(certs, "--host", "127.0.0.1")
    store = (certs / "server.keystore.jks").read_bytes()
    password = values(certs / "server.tls.properties")["ssl.keystore.password"]

    wrong = upload(https_browser, "PUT", CERTIFICATES, key_store=store, key_store_password="wrong")
    assert (wrong.status, "password" in wrong.json["error"]["message"]) == (400, True)
    trust = (certs / "client.truststore.jks").read_bytes()
    for content, message in ((trust, "no private key"), (b"<script>", "no JKS, PKCS12 or PEM")):
        rejected = upload(
            https_browser, "PUT", CERTIFICATES, key_store=content, key_store_password="dms@kafka"
        )
        assert message in rejected.json["error"]["message"]
    assert upload(https_browser, "PUT", CERTIFICATES).json["error"]["field"] == "key_store"

    tried = upload(
        https_browser,
        "PUT",
        f"{CERTIFICATES}?dry_run=true",
        key_store=store,
        key_store_password=f"{password}\n",
    )
    assert (tried.json["task"], tried.json["warnings"]) == (None, [])
    assert served(secured) == before

    page = https_browser.get(PAGE)
    [token, *_] = re.findall(r'name="form_token" value="([^"]+)"', page.text)
    checked = upload(
        https_browser, "POST", PAGE, form_token=token, key_store=store, key_store_password=password
    )
    assert "Install this certificate?" in checked.text
    form = form_in(https_browser, PAGE, checked.text)
    steps = form.fields["steps"]
    assert served(secured) == before
    done = form.send()
    assert (done.status, done.headers["location"]) == (303, "/tasks?note=task")
    wait_for("the new certificate", lambda: served(secured) != before)
    wait_for("the console's new certificate", lambda: accepted(https_browser, certs / "ca.crt"))
    assert https_browser.get(CERTIFICATES).json["cert_replaced"]
    assert "changed after the page was loaded" in form.submit(form_token=token)  # no repeat

    audit = https_browser.get("/api/v1/audit?contains=StageCertificates").json["entries"]
    assert {each["result"] for each in audit} == {"done", "failed"}
    output = " ".join([secured.process.log(), steps, https_browser.get("/api/v1/tasks").text])
    output += (secured.process.data_dir / "audit-console.log").read_text()
    output += (secured.process.data_dir / "audit.log").read_text()
    assert password not in output and "PRIVATE KEY" not in output
    for path in secured.process.data_dir.glob("tls-*"):
        assert path.stat().st_mode & 0o077 == 0


def test_certificate_names_are_html_escaped(https_browser: Browser) -> None:
    name = "<script>alert(1)</script>\"'\n&"
    generator = CertificateGenerator(datetime.now(UTC), 9, os.urandom)
    authority = generator.authority(name, elliptic=True)
    issued = generator.issue(authority, CertificateSubject(name, ("127.0.0.1",)), elliptic=True)
    store = key_pem(issued.key) + certificate_pem(issued.certificate)
    [token, *_] = re.findall(r'name="form_token" value="([^"]+)"', https_browser.get(PAGE).text)
    shown = upload(https_browser, "POST", PAGE, form_token=token, key_store=store).text
    assert "<script>alert" not in shown
    assert r"CN=\<script\>alert(1)" in unescape(shown)
    assert "8 days left" in shown


def test_unusable_certificates_are_rejected_with_the_reason(https_browser: Browser) -> None:
    def issued(generator: CertificateGenerator) -> IssuedCertificate:
        authority = generator.authority("a", elliptic=True)
        return generator.issue(authority, CertificateSubject("b", ("127.0.0.1",)), elliptic=True)

    now = datetime.now(UTC)
    good, other = (issued(CertificateGenerator(now, 9, os.urandom)) for _ in range(2))
    old = issued(CertificateGenerator(now - timedelta(days=20), 9, os.urandom))
    early = issued(CertificateGenerator(now + timedelta(days=20), 9, os.urandom))
    for key, certificate, reason in (
        (old.key, old.certificate, "expired on"),
        (early.key, early.certificate, "is valid only from"),
        (good.key, other.certificate, "key values mismatch"),
    ):
        store = key_pem(key) + certificate_pem(certificate)
        response = upload(https_browser, "PUT", CERTIFICATES, key_store=store)
        assert (response.status, reason in response.text) == (400, True), response.text


def test_store_passwords_must_meet_the_password_rules(https_browser: Browser) -> None:
    generator = CertificateGenerator(datetime.now(UTC), 9, os.urandom)
    authority = generator.authority("a", elliptic=True)
    issued = generator.issue(authority, CertificateSubject("b", ("127.0.0.1",)), elliptic=True)

    def dry_run(password: str, trust_password: str) -> HttpResponse:
        return upload(
            https_browser,
            "PUT",
            f"{CERTIFICATES}?dry_run=true",
            key_store=key_pkcs12("localhost", issued, authority, password),
            key_store_password=password,
            trust_store=generator.trust_jks([authority.certificate], trust_password),
            trust_store_password=trust_password,
        )

    for passwords, what in (
        (("changeit", "Nests-9-up"), "key store"),
        (("Nests-9-up", "changeit"), "trust store"),
    ):
        response = dry_run(*passwords)
        assert response.status == 400
        assert f"The password of the {what} is not accepted" in response.text
    assert (
        dry_run("Nests-9-up", "dms@kafka").status == 200
    )  # the password of downloaded trust stores


def test_client_trust_stores_can_be_downloaded(secured: TlsBroker, https_browser: Browser) -> None:
    for which in ("current", "built-in"):
        response = zipped(https_browser, f"{CERTIFICATES}/client.zip?which={which}")
        [entry] = read_store(response["client.truststore.jks"], "dms@kafka").trusted
        [other] = read_store(response["client.truststore.p12"], "dms@kafka").trusted
        assert entry.certificate == other.certificate
        context = ssl.create_default_context(cadata=response["ca.crt"].decode())
        assert context.get_ca_certs(binary_form=True) == [entry.certificate]
        if which == "built-in":
            assert response["ca.crt"] == (secured.certs / "ca.crt").read_bytes()


def zipped(browser: Browser, path: str) -> dict[str, bytes]:
    import urllib.request

    url = f"{browser.url.geturl()}{path}"
    with urllib.request.urlopen(url, context=browser.context, timeout=30) as response:
        archive = zipfile.ZipFile(io.BytesIO(response.read()))
    return {name: archive.read(name) for name in archive.namelist()}


KEYTOOL = """
export JAVA_TOOL_OPTIONS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
keytool -genkey -keystore server.keystore.jks -alias localhost -validity 3650 -keyalg RSA \
    -dname CN=Unknown -storepass Nests-9-up -keypass Nests-9-up
openssl req -new -x509 -keyout ca-key -out ca-cert -days 3650 -passout pass:Nests-9-up -subj /CN=ca
keytool -keystore server.truststore.jks -alias CARoot -import -file ca-cert \
    -storepass Nests-9-up -noprompt
keytool -keystore server.keystore.jks -alias localhost -certreq -file server.cert-file \
    -storepass Nests-9-up
openssl x509 -req -CA ca-cert -CAkey ca-key -in server.cert-file -out server.cert-signed \
    -days 3650 -CAcreateserial -passin pass:Nests-9-up
keytool -keystore server.keystore.jks -alias CARoot -import -file ca-cert \
    -storepass Nests-9-up -noprompt
keytool -keystore server.keystore.jks -alias localhost -import -file server.cert-signed \
    -storepass Nests-9-up
"""


@pytest.mark.long
@needs_programs("keytool", "openssl")
def test_stores_created_with_keytool_and_openssl_are_accepted(
    secured: TlsBroker, https_browser: Browser, tmp_path: Path
) -> None:
    script = f"export JAVA_TOOL_OPTIONS='{' '.join(JVM_FLAGS)}'\n{KEYTOOL}"
    subprocess.run(["bash", "-ec", script], cwd=tmp_path, check=True, capture_output=True)
    before = served(secured)
    response = upload(
        https_browser,
        "PUT",
        CERTIFICATES,
        key_store=(tmp_path / "server.keystore.jks").read_bytes(),
        key_store_password="Nests-9-up",
        key_password="Nests-9-up",
        trust_store=(tmp_path / "server.truststore.jks").read_bytes(),
        trust_store_password="Nests-9-up",
    )
    assert response.status == 200, response.text
    assert "does not cover 127.0.0.1. Clients that verify" in response.json["warnings"][0]
    assert task_of(https_browser, response.json["task"])["state"] == "success"
    wait_for("the new certificate", lambda: served(secured) != before)
    wait_for(
        "the console's new certificate",
        lambda: accepted(https_browser, tmp_path / "ca-cert", names=False),
    )


def test_without_tls_there_is_nothing_to_replace(broker: BrokerProcess, browser: Browser) -> None:
    response = upload(browser, "PUT", CERTIFICATES, key_store=b"x")
    assert (response.status, response.json["error"]["code"]) == (409, "SECURITY_DISABLED")
    assert "No listener uses TLS" in browser.get(PAGE).text


def test_client_configuration_can_name_the_users_own_trust_store(https_browser: Browser) -> None:
    listeners = https_browser.get("/api/v1/listeners").json["listeners"]
    name = next(each["name"] for each in listeners if each["protocol"].endswith("SSL"))
    path = f"/api/v1/listeners/{name}/clients"
    assert "ssl.truststore.password=dms@kafka" in https_browser.get(path).text
    for own in (path, f"/access/listeners/{name}"):
        text = https_browser.get(f"{own}?trust_store=/etc/ours.p12").text
        assert "ssl.truststore.location=/etc/ours.p12" in text
        assert "ssl.truststore.password=**********" in text
