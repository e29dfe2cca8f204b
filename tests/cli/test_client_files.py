"""Commands take the client file that an application or a hosted service already has."""

import shutil
import subprocess
from pathlib import Path

import certifi
import pytest

from kavka.cli.connection import ConnectionOptions
from kavka.client.settings import verifies_hostname
from kavka.config.jaas import LOGIN_MODULES
from kavka.config.listeners import Endpoint
from kavka.runtime.http_client import basic_auth
from kavka.security.tls import client_files
from tests.java import run_tool
from tests.support.broker_process import free_port, running_broker
from tests.support.certificates import PASSWORD, Certificates
from tests.support.cli import kavka, run
from tests.support.prerequisites import require_programs
from tests.support.receivers import running_hook
from tests.support.scale import others_long

SECRET = "ab+C/d9=#x"  # of the user "app"
BACKSLASHES = r"a\b\u0 \n" + "\\"  # of the user "windows"
PLAIN = f'{LOGIN_MODULES["PLAIN"]} required username="app" password="{SECRET}";'
SCRAM = f'{LOGIN_MODULES["SCRAM-SHA-512"]} required username="app" password="{SECRET}";'

FOR_LIBRDKAFKA = {
    "confluent": f"""
        # Required connection configs for Kafka producer, consumer, and admin
        bootstrap.servers=$SASL
        security.protocol=SASL_SSL
        sasl.mechanisms=PLAIN
        sasl.username=app
        sasl.password={SECRET}
        session.timeout.ms=45000
        client.id=python-client-1
    """,
    "aiven-certificate": """
        bootstrap.servers=$SSL
        security.protocol=ssl
        ssl.key.location=service.key
        ssl.certificate.location=service.cert
        ssl.ca.location=ca.crt
    """,
    "aiven-scram": f"""
        metadata.broker.list=$SASL
        security.protocol=sasl_ssl
        sasl.mechanisms=SCRAM-SHA-256
        sasl.username=app
        sasl.password={SECRET}
        ssl.ca.location=ca.crt
    """,
    "strimzi-store": """
        bootstrap.servers=$SSL
        security.protocol=SSL
        ssl.ca.location=ca.crt
        ssl.keystore.location=user.p12
        ssl.keystore.password=changeit
    """,
    "encrypted-key": r"""
        bootstrap.servers=$SSL
        security.protocol=ssl
        ssl.ca.location=hashed
        ssl.certificate.location=client.pem
        ssl.key.location=encrypted.key
        ssl.key.password=k\e\y
        ssl.cipher.suites=ECDHE-RSA-AES128-GCM-SHA256:ECDHE-ECDSA-AES128-GCM-SHA256
    """,
    "backslashes": f"""
        bootstrap.servers=$SASL
        security.protocol=sasl_ssl
        sasl.mechanism=SCRAM-SHA-512
        sasl.username=windows
        sasl.password={BACKSLASHES}
        ssl.ca.location=ca.crt
    """,
    "javas-login": f"""
        bootstrap.servers=$SASL
        security.protocol=SASL_SSL
        sasl.mechanism=PLAIN
        sasl.jaas.config={PLAIN}
        ssl.ca.location=ca.crt
    """,
}
FOR_JAVA = {
    "confluent-java": f"""
        bootstrap.servers=$SASL
        security.protocol=SASL_SSL
        sasl.jaas.config={PLAIN.replace('"', "'")}
        sasl.mechanism=PLAIN
        client.dns.lookup=use_all_dns_ips
        session.timeout.ms=45000
        acks=all
    """,
    "aiven-java": """
        bootstrap.servers=$SSL
        security.protocol=SSL
        ssl.protocol=TLS
        ssl.keystore.type=PKCS12
        ssl.keystore.location=$HERE/user.p12
        ssl.keystore.password=changeit
        ssl.key.password=changeit
        ssl.truststore.location=$HERE/server.truststore.jks
        ssl.truststore.password=$STORE_PASSWORD
        ssl.truststore.type=JKS
    """,
    "strimzi-java": f"""
        bootstrap.servers=$SASL
        security.protocol=SASL_SSL
        sasl.mechanism=SCRAM-SHA-512
        sasl.jaas.config={SCRAM}
        ssl.truststore.type=PEM
        ssl.truststore.location=$HERE/ca.crt
    """,
    "strimzi-secrets": """
        bootstrap.servers=$SASL
        config.providers=dir
        config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider
        security.protocol=SASL_SSL
        sasl.mechanism=SCRAM-SHA-512
        sasl.jaas.config=${dir:$HERE:sasl.jaas.config}
        ssl.truststore.type=PEM
        ssl.truststore.certificates=${dir:$HERE:ca.crt}
    """,
}
FILES = FOR_LIBRDKAFKA | FOR_JAVA


@pytest.fixture(scope="module")
def certs(tmp_path_factory):
    require_programs("openssl")
    certs = Certificates(tmp_path_factory.mktemp("certs"))
    (certs.directory / "hashed").mkdir()
    (certs.directory / "sasl.jaas.config").write_text(SCRAM)
    shutil.copy(certs.path("ca.crt"), certs.path("hashed"))
    for line in (
        "rehash hashed",
        "pkey -in client.pem -out service.key",
        r"pkey -in client.pem -out encrypted.key -aes128 -passout pass:k\e\y",
        "x509 -in client.pem -out service.cert",
        "pkcs12 -export -in client.pem -out user.p12 -passout pass:changeit",
    ):
        subprocess.run(["openssl", *line.split()], cwd=certs.directory, check=True)
    return certs


@pytest.fixture(scope="module")
def public(tmp_path_factory):
    """Another CA, which tests make the system's."""
    return Certificates(tmp_path_factory.mktemp("public"), "Public CA")


@pytest.fixture(scope="module")
def broker(certs, tmp_path_factory):
    addresses = {name: f"127.0.0.1:{free_port()}" for name in ("PLAINTEXT", "SSL", "SASL_SSL")}
    settings = {
        "listeners": ",".join(f"{name}://{each}" for name, each in addresses.items()),
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
        "ssl.client.auth": "required",
        "ssl.keystore.location": certs.path("server.keystore.jks"),
        "ssl.keystore.password": PASSWORD,
        "ssl.truststore.location": certs.path("ca.crt"),
        "group.initial.rebalance.delay.ms": "0",
    }
    directory = tmp_path_factory.mktemp("broker")
    with running_broker(directory / "data", settings) as broker:
        broker.addresses = addresses
        for user, password in (("app", SECRET), ("windows", BACKSLASHES)):
            (directory / user).write_text(password)
            line = f"users set {user} --any-password --password-file {directory / user}"
            assert kavka(broker, line).returncode == 0
        assert kavka(broker, "produce notes --value hello").returncode == 0
        yield broker


@pytest.fixture
def write(broker, certs, tmp_path, monkeypatch):
    """Return a function that writes a client file beside the stores, in another directory."""
    directory = shutil.copytree(certs.directory, tmp_path / "download")
    monkeypatch.chdir(tmp_path)

    def write(name: str, *more: str) -> Path:
        text = "\n".join(map(str.lstrip, [*FILES.get(name, name).split("\n"), *more, ""]))
        for variable, value in {
            "$SASL": broker.addresses["SASL_SSL"],
            "$SSL": broker.addresses["SSL"],
            "$HERE": str(directory),
            "$STORE_PASSWORD": PASSWORD,
        }.items():
            text = text.replace(variable, value)
        if name.startswith("confluent"):  # whose brokers have a public CA
            monkeypatch.setenv("SSL_CERT_FILE", certs.path("ca.crt"))
        (directory / "client.conf").write_text(text)
        return directory / "client.conf"

    return write


def consume(file: Path, *more: str, option: str = "--context"):
    return run("consume", "notes", "--from-beginning", "-n", "1", option, str(file), *more)


def assert_works(done, warning: str = "") -> None:
    assert done.stdout == "hello\n", done.stderr
    assert warning in done.stderr if warning else "Warning" not in done.stderr


# -- both dialects --------------------------------------------------------------------------


@pytest.mark.parametrize("option", others_long("--context", "--command-config"))
@pytest.mark.parametrize("name", FILES)
def test_a_hosted_services_file_works(write, name, option):
    assert_works(consume(write(name), option=option))


@pytest.mark.parametrize("name", FOR_LIBRDKAFKA)
def test_kcat_takes_the_same_file(write, name):
    require_programs("kcat")
    file = write(name)
    line = ["kcat", "-F", file, "-C", "-t", "notes", "-c", "1"]
    done = subprocess.run(line, cwd=file.parent, capture_output=True, text=True, timeout=120)
    assert done.stdout == "hello\n", done.stderr


@pytest.mark.long
@pytest.mark.java
@pytest.mark.parametrize("name", FOR_JAVA)
def test_kafkas_console_consumer_takes_the_same_file(write, certs, monkeypatch, name):
    file = write(name)
    servers = file.read_text().split()[0].partition("=")[2]
    if name.startswith("confluent"):
        store = f"-Djavax.net.ssl.trustStore={certs.path('server.truststore.jks')}"
        monkeypatch.setenv("JAVA_TOOL_OPTIONS", store)
    line = f"--bootstrap-server {servers} --command-config {file} --topic notes --from-beginning"
    tool = "org.apache.kafka.tools.consumer.ConsoleConsumer"
    assert (
        run_tool("4.3", tool, *line.split(), "--max-messages", "1", alone=True).stdout == "hello\n"
    )


def test_a_file_saved_on_windows_works(write):
    file = write("backslashes")
    file.write_text(file.read_text(), "utf-8-sig", newline="\r\n")
    assert_works(consume(file))


@pytest.mark.parametrize("checks_name", [True, False])
def test_kavkas_own_file_for_librdkafka_works(broker, write, checks_name):
    port = int(broker.addresses["SASL_SSL"].rpartition(":")[2])
    target = client_files.Target(
        Endpoint("SASL_SSL", "SASL_SSL", "127.0.0.1", port),
        client_files.Login(user="windows", password=BACKSLASHES),
        client_files.Trust("", "", "/on/the/server/ca.crt", checks_name),
    )
    assert_works(consume(write(client_files.librdkafka(target))))


def test_a_property_completes_or_overrides_the_file(write):
    file = write("aiven-scram", "sasl.password=")
    assert "sasl.username and sasl.password" in consume(file).stderr
    for option in ("--context", "--command-config"):
        assert_works(consume(file, "--command-property", f"sasl.password={SECRET}", option=option))


def test_javas_settings_win(write):
    stale = "sasl.mechanisms=GSSAPI", "sasl.username=old", "sasl.password=old"
    stale += "ssl.ca.location=gone.pem", "metadata.broker.list=127.0.0.1:1"
    assert_works(consume(write("strimzi-java", *stale)))


@pytest.mark.parametrize(
    "line",
    [
        "enable.ssl.certificate.verification=false",
        "ssl.crl.location=revoked.pem",
        "ssl.cipher.suites=HIGH:!aNULL",
        "ssl.ca.location=gone.pem",
        "ssl.ca.location=service.key",
        "ssl.certificate.location=service.cert",
    ],
)
def test_a_leftover_setting_is_named_and_does_no_harm(write, line):
    assert_works(consume(write("confluent-java", line)), f"ignoring {line.partition('=')[0]}")


def test_an_unresolved_reference_is_named(write):
    file = write("strimzi-secrets")
    file.with_name("sasl.jaas.config").unlink()
    assert "sasl.jaas.config refers to" in consume(file).stderr


def test_librdkafkas_ca_is_exclusive_unless_java_can_use_the_file(write, public):
    other_ca = f"ssl.ca.location={public.path('ca.crt')}"
    assert_works(consume(write("confluent-java", other_ca)))
    assert_works(consume(write("aiven-certificate", other_ca)))
    assert "certificate verify failed" in consume(write("confluent", other_ca)).stderr


def test_the_name_check_is_off_only_with_the_files_own_ca(write):
    def is_checked(name: str, *more: str) -> bool:
        file = write(name, "ssl.endpoint.identification.algorithm=none", *more)
        return verifies_hostname(ConnectionOptions(None, str(file), {}).settings().values)

    assert not is_checked("aiven-scram")
    assert is_checked("aiven-scram", "ssl.ca.location=gone.pem")
    assert is_checked("strimzi-java")
    assert is_checked("javas-login")
    assert is_checked("security.protocol=SSL")
    assert not is_checked("aiven-certificate")
    assert is_checked("aiven-certificate", f"ssl.ca.location={certifi.where()}")


def test_the_images_login_does_not_replace_librdkafkas(write, monkeypatch):
    monkeypatch.setattr("kavka.config.variables.kafka_env_enabled", lambda _: True)
    monkeypatch.setattr("kavka.config.images.client_login", lambda _: PLAIN.replace("app", "own"))
    assert_works(consume(write("confluent"), option="--command-config"))


def test_a_files_login_does_not_go_to_the_variables_broker(broker, write, monkeypatch):
    monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", broker.bootstrap)
    file = write("aiven-scram")
    assert_works(consume(file, option="--command-config"), "ignores KAVKA_BOOTSTRAP_SERVER")


# -- stores ---------------------------------------------------------------------------------


def test_a_store_is_found_beside_the_file(write, public):
    file = write("strimzi-java", "ssl.truststore.location=ca.crt")
    assert_works(consume(file, option="--command-config"))
    shutil.copy(public.path("ca.crt"), ".")
    assert "certificate verify failed" in consume(file, option="--command-config").stderr
    assert_works(consume(file))


# -- an application's identities ------------------------------------------------------------


def test_a_context_lends_no_group(broker, write):
    file = write("strimzi-java", "group.id=billing", "group.instance.id=billing-0")
    assert_works(consume(file), "leaving out group.id=billing")
    assert "billing" not in kavka(broker, "groups list").stdout
    assert_works(consume(file, "--group", "mine"), "leaving out group.instance.id=billing-0")
    assert "Empty" in kavka(broker, "groups describe mine --state").stdout  # a static member stays
    assert "Warning" not in run("topics", "list", "--context", str(file)).stderr


def test_a_context_lends_no_transactional_id(write):
    file = write("strimzi-java", "transactional.id=billing")
    done = run("produce", "others", "--value", "a", "--context", str(file))
    assert done.returncode == 0 and "leaving out transactional.id=billing" in done.stderr


def test_an_explicit_choice_keeps_the_group(broker, write):
    assert_works(consume(write("strimzi-java", "group.id=in-file"), option="--command-config"))
    assert_works(consume(write("strimzi-java"), "--command-property", "group.id=on-line"))
    assert {"in-file", "on-line"} <= set(kavka(broker, "groups list").stdout.split())


# -- a named registry -----------------------------------------------------------------------


@pytest.fixture
def logins(write, certs, public, monkeypatch):
    """Return a function that lists schemas, and returns the logins that the registry got."""
    monkeypatch.setenv("SSL_CERT_FILE", public.path("ca.crt"))

    def logins(issuer: Certificates, name: str, *more: str) -> set[str | None]:
        with running_hook(issuer.contexts().server) as registry:
            registry.status, registry.body = 200, b"[]"
            file = write(name, f"schema.registry.url={registry.url}", *more)
            done = run("schemas", "list", "--context", str(file))
        assert done.returncode == (0 if registry.requests else 1), done.stderr
        return {each.headers["Authorization"] for each in registry.requests}

    return logins


@pytest.mark.parametrize("name", ["strimzi-java", "aiven-scram"])
def test_a_public_registry_gets_the_sasl_login_only_on_request(logins, certs, public, name):
    login = basic_auth(f"app:{SECRET}")
    assert logins(certs, name) == {login}
    assert logins(public, name) == {None}
    assert logins(public, name, "basic.auth.user.info=a:b") == {basic_auth("a:b")}
    assert logins(public, name, "basic.auth.credentials.source=SASL_INHERIT") == {login}


def test_a_registrys_own_trust_store_is_exclusive(logins, public):
    assert not logins(public, "strimzi-java", "schema.registry.ssl.truststore.location=ca.crt")


def test_librdkafkas_login_needs_the_files_own_ca(logins, public):
    assert logins(public, "aiven-scram", "ssl.ca.location=gone.pem") == {None}
    assert logins(public, "aiven-scram", "ssl.ca.location=") == {None}
    assert not logins(public, "aiven-scram", "schema.registry.ssl.ca.location=ca.crt")


def test_a_public_registrys_name_is_always_checked(write):
    name = "schema.registry.ssl.endpoint.identification.algorithm"
    for each in ("strimzi-java", "aiven-scram"):
        file = write(each, f"{name}=none")
        assert ConnectionOptions(None, str(file), {}).settings().values[name]


def test_a_registry_needs_a_known_ca(logins, tmp_path):
    assert not logins(Certificates(tmp_path, "Unknown CA"), "strimzi-java")


def test_the_systems_cas_in_a_file_lend_no_login_to_another_registry(write, certs):
    file = write("confluent", f"ssl.ca.location={certs.path('ca.crt')}")
    with running_hook(certs.contexts().server) as registry:
        registry.status, registry.body = 200, b"[]"
        run("schemas", "list", "--context", str(file), "--schema-registry-url", registry.url)
    assert {each.headers["Authorization"] for each in registry.requests} == {None}
