"""The stores and client settings that ``kavka certs generate`` writes."""

import stat
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.verification import PolicyBuilder, Store

from kavka.cli.main import execute
from kavka.config import properties
from kavka.config.listeners import Endpoint
from kavka.security.tls.client_files import (
    Login,
    Target,
    Trust,
    java,
    kafka_python,
    librdkafka,
    sarama,
)
from kavka.security.tls.stores import read_store

FILES = {
    "ca-cert",
    "ca-key",
    "ca.crt",
    "client.keystore.jks",
    "client.keystore.p12",
    "client.keystore.properties",
    "client.pem",
    "client.truststore.jks",
    "client.truststore.p12",
    "client.truststore.pem",
    "server.cert-file",
    "server.cert-signed",
    "server.keystore.jks",
    "server.keystore.p12",
    "server.tls.properties",
    "server.truststore.jks",
}
PRIVATE = {
    "ca-key",
    "client.keystore.jks",
    "client.keystore.p12",
    "client.keystore.properties",
    "client.pem",
    "server.keystore.jks",
    "server.keystore.p12",
    "server.tls.properties",
}


@pytest.fixture(scope="module")
def generated(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("made") / "certs"
    assert execute(["certs", "generate", "--dir", str(directory), "--host", "kafka.example"]) == 0
    return directory


def values(path: Path) -> dict[str, str]:
    return {entry.name: entry.value for entry in properties.parse(path.read_text())}


def server_certificates(directory: Path) -> list[x509.Certificate]:
    secret = values(directory / "server.tls.properties")["ssl.keystore.password"]
    store = read_store((directory / "server.keystore.jks").read_bytes(), secret)
    return [x509.load_der_x509_certificate(entry.chain[0]) for entry in store.keys]


def test_file_names(generated: Path) -> None:
    assert {path.name for path in generated.iterdir()} == FILES | {"clients"}
    clients = {path.name for path in (generated / "clients").iterdir()}
    forms = (
        "java-{}.properties", "librdkafka-{}.conf", "kafka-python-{}.py", "aiokafka-{}.py",
        "sarama-{}.go", "kafkajs-{}.js",
    )  # fmt: skip
    assert clients == {form.format(port) for form in forms for port in (9092, 9093)}


def test_only_the_owner_can_read_private_files(generated: Path) -> None:
    private = {path.name for path in generated.iterdir() if not path.stat().st_mode & 0o077}
    assert private == PRIVATE
    assert all(stat.S_IMODE((generated / name).stat().st_mode) == 0o600 for name in PRIVATE)


def test_certificates_are_valid_for_twenty_years_and_for_their_names(generated: Path) -> None:
    authority = x509.load_pem_x509_certificate((generated / "ca-cert").read_bytes())
    issued = server_certificates(generated)
    for certificate in (authority, *issued):
        life = certificate.not_valid_after_utc - certificate.not_valid_before_utc
        assert life.days > 15 * 366
    plain, elliptic = issued
    assert isinstance(plain.public_key(), rsa.RSAPublicKey)
    assert isinstance(elliptic.public_key(), ec.EllipticCurvePublicKey)
    for certificate in issued:
        certificate.verify_directly_issued_by(authority)
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert {"kafka.example", "localhost"} <= set(names.get_values_for_type(x509.DNSName))
        assert [str(ip) for ip in names.get_values_for_type(x509.IPAddress)] == [
            "127.0.0.1",
            "::1",
        ]


def test_the_chain_passes_a_strict_verifier(generated: Path) -> None:
    authority = x509.load_pem_x509_certificate((generated / "ca-cert").read_bytes())
    verifier = (
        PolicyBuilder()
        .store(Store([authority]))
        .build_server_verifier(x509.DNSName("kafka.example"))
    )
    for certificate in server_certificates(generated):
        assert len(verifier.verify(certificate, [])) == 2


def test_the_signing_request_matches_the_certificate(generated: Path) -> None:
    request = x509.load_pem_x509_csr((generated / "server.cert-file").read_bytes())
    signed = x509.load_pem_x509_certificate((generated / "server.cert-signed").read_bytes())
    assert request.is_signature_valid
    assert request.public_key() == signed.public_key()
    assert signed == server_certificates(generated)[0]


def test_all_trust_stores_hold_the_same_authority(generated: Path) -> None:
    found = {
        read_store((generated / name).read_bytes(), "dms@kafka").trusted[0].certificate
        for name in (
            "client.truststore.jks",
            "client.truststore.p12",
            "client.truststore.pem",
            "ca.crt",
        )
    }
    assert len(found) == 1


def test_existing_files_are_not_overwritten(
    generated: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    before = (generated / "ca-cert").read_bytes()
    assert execute(["certs", "generate", "--dir", str(generated)]) == 1
    assert (
        "would be overwritten: choose another --dir, or add --overwrite" in capsys.readouterr().err
    )
    assert (generated / "ca-cert").read_bytes() == before


def test_keep_ca_reuses_the_authority(generated: Path, tmp_path: Path) -> None:
    directory = tmp_path / "again"
    directory.mkdir()
    for name in ("ca-cert", "ca-key"):
        (directory / name).write_bytes((generated / name).read_bytes())
    arguments = ["certs", "generate", "--dir", str(directory), "--keep-ca", "--days", "30"]
    assert execute(arguments) == 0
    assert (directory / "ca-cert").read_bytes() == (generated / "ca-cert").read_bytes()
    authority = x509.load_pem_x509_certificate((generated / "ca-cert").read_bytes())
    (first, _) = server_certificates(directory)
    first.verify_directly_issued_by(authority)
    settings = (directory / "server.tls.properties").read_text()
    assert execute([*arguments, "--overwrite"]) == 0
    assert server_certificates(directory)[0] != first
    assert (directory / "server.tls.properties").read_text() == settings, "passwords are kept"


def test_a_renewal_puts_a_new_host_into_the_client_files(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = tmp_path / "server.properties"
    config.write_text("listeners=SASL_SSL://:7001,SSL://:7002,PLAINTEXT://not-old.test:7003")
    generate = ["certs", "generate", "--dir", str(tmp_path)]
    assert execute([*generate, "--host=old.test", f"--config={config}", "--user=alice"]) == 0
    clients = tmp_path / "clients"
    completed = clients / "java-7001.properties"
    completed.write_text(completed.read_text().replace(Login().password, "secret"))
    edited = clients / "java-7002.properties"
    edited.write_text(edited.read_text() + "ssl.key.password=secret\n")
    edited.chmod(0o600)
    expected = {path: path.read_text() for path in clients.iterdir()}
    for path in expected:
        if path != completed and "7003" not in path.name:
            expected[path] = expected[path].replace("old.test:", "new.test:")

    assert execute([*generate, "--host=new.test", "--overwrite", "--keep-ca"]) == 0
    assert {path: path.read_text() for path in clients.iterdir()} == expected
    assert "new.test:7002" in edited.read_text()
    assert stat.S_IMODE(edited.stat().st_mode) == 0o600
    assert f"Kept {completed}" in capsys.readouterr().err


def test_a_client_file_in_utf_16_keeps_its_password(tmp_path: Path) -> None:
    completed = tmp_path / "clients" / "java-9093.properties"
    completed.parent.mkdir()
    completed.write_text("sasl.mechanism=PLAIN\npassword=secret\n", "utf-16")
    assert execute(["certs", "generate", "--dir", str(tmp_path), "--overwrite"]) == 0
    assert "secret".encode("utf-16-le") in completed.read_bytes()


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["--keep-ca"], "--keep-ca requires readable ca-cert and ca-key"),
        (["--host", "a b"], "--host must be a single host name or IP address"),
        (["--host", "münchen.example"], "Invalid name for a certificate"),
        (["--password-file", "/no/such/file"], "Cannot read the password"),
        (["--config", "/no/such/file"], "/no/such/file"),
    ],
)
def test_errors_are_one_line_and_leave_no_files(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], arguments: list[str], reason: str
) -> None:
    directory = tmp_path / "certs"
    assert execute(["certs", "generate", "--dir", str(directory), *arguments]) == 1
    error = capsys.readouterr().err
    assert reason in error and error.count("\n") == 1
    assert not directory.exists()


def test_a_custom_password_is_read_from_a_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    secret = tmp_path / "secret"
    secret.write_text("tiny\n")
    arguments = ["certs", "generate", "--dir", str(tmp_path / "c"), "--password-file", str(secret)]
    assert execute(arguments) == 1
    assert "at least 6 characters" in capsys.readouterr().err
    secret.write_text("my own secret\nmore")
    assert execute(arguments) == 0
    shown = capsys.readouterr()
    assert "my own secret" not in shown.out + shown.err
    read_store((tmp_path / "c" / "server.keystore.jks").read_bytes(), "my own secret")


def test_client_settings_follow_the_listeners(tmp_path: Path) -> None:
    config = tmp_path / "server.properties"
    config.write_text(
        "listeners=INTERNAL://:19092,PUBLIC://:19095\n"
        "advertised.listeners=INTERNAL://in.example:19092,PUBLIC://out.example:443\n"
        "listener.security.protocol.map=INTERNAL:SSL,PUBLIC:SASL_SSL\n"
        "inter.broker.listener.name=INTERNAL\n"
    )
    directory = tmp_path / "c"
    arguments = ["--dir", str(directory), "--config", str(config), "--mechanism", "SCRAM-SHA-512"]
    assert execute(["certs", "generate", *arguments]) == 0
    public = values(directory / "clients" / "java-443.properties")
    assert public["bootstrap.servers"] == "out.example:443"
    assert "ScramLoginModule" in public["sasl.jaas.config"]
    internal = values(directory / "clients" / "java-19092.properties")
    assert internal["security.protocol"] == "SSL"
    assert "sasl.mechanism" not in internal


def test_the_advice_says_that_the_settings_lack_a_listener(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert execute(["certs", "generate", "--dir", str(tmp_path)]) == 0
    assert "listeners" not in values(tmp_path / "server.tls.properties")
    assert "add listeners with SSL or SASL_SSL" in capsys.readouterr().out


# -- client settings ---------------------------------------------------------------------------

SASL = Endpoint("PUBLIC", "SASL_SSL", "broker.example", 9095)
TRUST = Trust(r"C:\kafka\client.truststore.jks", "dms@kafka", r"C:\kafka\ca.crt")


def test_java_properties() -> None:
    text = java(
        Target(SASL, Login("PLAIN", "access_user", "pass"), TRUST._replace(check_host_name=False))
    )
    assert text == (
        "bootstrap.servers=broker.example:9095\n"
        "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \\\n"
        'username="access_user" \\\n'
        'password="pass";\n'
        "sasl.mechanism=PLAIN\n"
        "security.protocol=SASL_SSL\n"
        '# Paths are written with "/", also on Windows.\n'
        "ssl.truststore.location=C:/kafka/client.truststore.jks\n"
        "ssl.truststore.password=dms@kafka\n"
        "ssl.endpoint.identification.algorithm=\n"
    )


def test_passwords_survive_javas_quoting() -> None:
    text = java(Target(SASL, Login("PLAIN", "u", 'a"b\\c'), TRUST))
    line = next(e.value for e in properties.parse(text) if e.name == "sasl.jaas.config")
    assert 'password="a\\"b\\\\c";' in line


def test_java_properties_are_ascii() -> None:
    text = java(Target(SASL, Login("PLAIN", "zoë 🐦", "p"), TRUST))
    assert text.isascii()
    line = next(e.value for e in properties.parse(text) if e.name == "sasl.jaas.config")
    assert 'username="zoë 🐦"' in line


def test_other_clients_get_paths_with_slashes_too() -> None:
    target = Target(SASL, Login("SCRAM-SHA-256", "u", 'p"\\'), TRUST)
    assert "ssl.ca.location=C:/kafka/ca.crt\n" in librdkafka(target)
    assert "sasl.mechanism=SCRAM-SHA-256\n" in librdkafka(target)
    scope: dict[str, dict[str, object]] = {}
    exec(kafka_python(target), scope)
    assert scope["CLIENT"]["ssl_cafile"] == "C:/kafka/ca.crt"
    assert scope["CLIENT"]["sasl_plain_password"] == 'p"\\'
    go = sarama(target)
    assert 'os.ReadFile("C:/kafka/ca.crt")' in go and 'Password = "p\\"\\\\"' in go


def test_a_plaintext_listener_needs_only_its_address() -> None:
    target = Target(Endpoint("P", "PLAINTEXT", "::1", 9092), Login(), TRUST)
    assert java(target) == "bootstrap.servers=[::1]:9092\nsecurity.protocol=PLAINTEXT\n"
    assert "ssl" not in librdkafka(target) + kafka_python(target) + sarama(target)


def test_certs_show_prints_a_store(generated: Path, capsys: pytest.CaptureFixture[str]) -> None:
    secret = generated / "secret"
    secret.write_text("dms@kafka\n")
    store = str(generated / "client.truststore.p12")
    assert execute(["certs", "show", store, "--password-file", str(secret)]) == 0
    assert "CN=Kavka CA" in capsys.readouterr().out
    secret.unlink()
    assert execute(["certs", "show", store]) == 1
    assert "needs a password" in capsys.readouterr().err
    assert execute(["certs", "show", str(generated / "server.cert-signed")]) == 0
    assert "localhost" in capsys.readouterr().out
