"""Every key type, container and PEM label that keytool and OpenSSL write.

``stores/keytool-*`` come from the keytool of Java 17, with the store password ``storepw``. The
expected trust anchors are those that Kafka 4.3's ``DefaultSslEngineFactory`` loads from the files.
"""

import codecs
import re
import ssl
import subprocess
from pathlib import Path

import pytest

from kavka.config.option import ConfigError
from kavka.security.tls.context import Options, client_context, server_context
from kavka.security.tls.entries import KeyStoreError
from kavka.security.tls.principal import distinguished_name
from kavka.security.tls.stores import read_store, read_trusted
from tests.support.certificates import Certificates, connect
from tests.support.prerequisites import require_programs, unavailable
from tests.support.scale import others_long

STORES = Path(__file__).parent / "stores"
LEAF, CA = "CN=localhost", "CN=Test CA,O=Kavka"


def options_for(certificates: Certificates, keys: Path, trust: Path, **changed: object) -> Options:
    settings = {
        "key_store": str(keys),
        "key_store_password": "storepw",
        "trust_store": str(trust),
        "trust_store_password": "storepw",
        "client_auth": "required",
    }
    return certificates.options(**settings | changed)


def assert_mutual_tls_works(options: Options) -> None:
    for version in ("TLSv1.2", "TLSv1.3"):
        both = options._replace(versions=(version,))
        server, _ = connect(server_context(both).context, client_context(both).context, "localhost")
        assert distinguished_name(server.getpeercert(binary_form=True)) == LEAF


def trusted_names(path: Path, password: str | None = "storepw") -> set[str]:
    return {distinguished_name(each) for each in read_trusted(path.read_bytes(), password)}


# -- keytool -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "key_password", "anchors"),
    [
        ("with-ca.p12", None, {LEAF, CA}),
        ("legacy.p12", None, {LEAF, CA}),  # RC2 and triple DES
        ("ca-added.p12", None, {LEAF, CA}),  # the key's chain does not include the CA
        ("secret.p12", None, {LEAF, CA}),  # also holds an AES key
        ("chain-only.p12", None, {LEAF}),  # the CA is only in the key's chain
        ("self-signed.jks", "keypw12", {LEAF}),
        ("rsa-pss.p12", None, {LEAF}),
        ("ed25519.p12", None, {LEAF}),
    ],
)
def test_one_file_serves_as_key_store_and_trust_store(
    certificates: Certificates, name: str, key_password: str | None, anchors: set[str]
) -> None:
    path = STORES / f"keytool-{name}"
    assert_mutual_tls_works(options_for(certificates, path, path, key_password=key_password))
    assert trusted_names(path) == anchors


@pytest.mark.parametrize("name", ["java.p12", "keytool.jks"])
def test_a_trust_store_does_not_need_the_password_of_its_keys(name: str) -> None:
    data = (STORES / name).read_bytes()
    leaves = {entry.chain[0] for entry in read_store(data, "storepw", "keypw12").keys}
    assert set(read_trusted(data, "storepw")) == leaves


def test_ed448_works_or_is_rejected_at_startup(certificates: Certificates) -> None:
    """Support depends on the OpenSSL build, but a listener must not fail every handshake."""
    path = STORES / "keytool-ed448.jceks"
    assert trusted_names(path) == {LEAF}
    problem = ""
    try:
        assert_mutual_tls_works(options_for(certificates, path, path))
    except ConfigError as error:
        problem = error.message
    assert not problem or re.search("is of type Ed448.*create an RSA or EC key", problem)


def test_unencrypted_certificates_need_no_password() -> None:
    assert trusted_names(STORES / "keytool-clear-certificates.p12", None) == {CA}


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("dsa.jks", "is of type DSA.*keytool -genkeypair -keyalg RSA"),
        ("secret.jceks", "entry 'aes' is a secret key.*keytool -delete"),
    ],
)
def test_unusable_keytool_stores_get_a_remedy(
    certificates: Certificates, name: str, message: str
) -> None:
    path = STORES / f"keytool-{name}"
    with pytest.raises(ConfigError, match=message):
        server_context(options_for(certificates, path, path))


# -- OpenSSL -----------------------------------------------------------------------------------


class OpenSsl:
    """A directory with a root CA, an intermediate CA, and ``ec`` and ``rsa`` leaves."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        curve = "ec -pkeyopt ec_paramgen_curve:P-256"
        self.run(f"req -x509 -newkey {curve} -nodes -keyout root.key -out root.crt -subj /CN=Root")
        self.issue("ca", curve, "root", "-subj /CN=CA -addext basicConstraints=CA:true")
        self.issue("ec", curve)
        self.issue("rsa", "rsa:2048")

    def run(self, command: str) -> bytes:
        arguments = ["openssl", *command.split()]
        return subprocess.run(arguments, cwd=self.directory, check=True, capture_output=True).stdout

    def issue(self, name: str, key: str, issuer: str = "ca", subject: str = "") -> None:
        subject = subject or "-subj /CN=localhost -addext subjectAltName=DNS:localhost"
        self.run(f"req -newkey {key} -nodes -keyout {name}.key -out {name}.csr {subject}")
        self.run(
            f"x509 -req -in {name}.csr -CA {issuer}.crt -CAkey {issuer}.key -out {name}.crt "
            "-copy_extensions copy"
        )

    def join(self, *parts: str) -> Path:
        """Concatenate files (by name) and the output of commands into one file."""
        data = [self.run(p) if " " in p else (self.directory / p).read_bytes() for p in parts]
        path = self.directory / "joined"
        path.write_bytes(b"".join(data))
        return path


@pytest.fixture(scope="module")
def openssl(tmp_path_factory: pytest.TempPathFactory) -> OpenSsl:
    require_programs("openssl")
    if not re.match(rb"OpenSSL [3-9]", subprocess.check_output(["openssl", "version"])):
        unavailable("needs version 3 or later of the openssl command")
    return OpenSsl(tmp_path_factory.mktemp("openssl"))


def key_options(certificates: Certificates, openssl: OpenSsl, path: Path) -> Options:
    return options_for(certificates, path, openssl.directory / "root.crt")


EXPORT = "pkcs12 -export -inkey ec.key -in ec.crt -certfile ca.crt -passout pass:storepw"
ENCRYPT = "-passout pass:storepw"
BUNDLE = "crl2pkcs7 -nocrl -certfile root.crt -certfile ec.crt -certfile ca.crt"


@pytest.mark.parametrize("key", others_long("ed25519", "rsa-pss -pkeyopt rsa_pss_keygen_md:sha256"))
def test_key_types_in_every_container(
    certificates: Certificates, openssl: OpenSsl, key: str
) -> None:
    openssl.issue("other", key)
    for parts in (
        ("other.key", "other.crt", "ca.crt"),
        (f"pkcs8 -topk8 -in other.key {ENCRYPT}", "ca.crt", "other.crt"),
        (EXPORT.replace("ec.", "other."),),
    ):
        assert_mutual_tls_works(key_options(certificates, openssl, openssl.join(*parts)))


@pytest.mark.parametrize(
    "parts",
    [
        ("rsa -traditional -in rsa.key", "rsa.crt", "ca.crt"),
        (f"rsa -traditional -in rsa.key -des3 {ENCRYPT}", "rsa.crt", "ca.crt"),
        (f"ec -in ec.key -aes256 {ENCRYPT}", "ec.crt", "ca.crt"),
        ("ecparam -name prime256v1", "ec -in ec.key", "x509 -text -in ec.crt", "ca.crt"),
        (f"pkcs8 -topk8 -in ec.key -v1 PBE-SHA1-3DES {ENCRYPT}", "ec.crt", "ca.crt"),
        (f"pkcs8 -topk8 -in ec.key -scrypt {ENCRYPT}", "ec.crt", "ca.crt"),
        ("ec.key", "x509 -in ec.crt -addtrust serverAuth -trustout", "ca.crt"),
        ("ec.key", BUNDLE),
        ("root.crt", "ca.crt", "rsa.crt", "rsa.key"),  # the CAs have another type of key
        ("ec.crt", "root.crt", "ec.key", "ca.crt", "ca.crt"),
        (EXPORT,),
        (f"{EXPORT} -legacy",),
        (f"{EXPORT} -nomac -keypbe NONE -certpbe NONE",),
    ],
    ids=" + ".join,
)
def test_key_store_containers(
    certificates: Certificates, openssl: OpenSsl, parts: tuple[str, ...]
) -> None:
    path = openssl.join(*parts)
    assert_mutual_tls_works(key_options(certificates, openssl, path))
    [entry] = read_store(path.read_bytes(), "storepw").keys
    names = [distinguished_name(each) for each in entry.chain]
    assert names in ([LEAF, "CN=CA"], [LEAF, "CN=CA", "CN=Root"])


@pytest.mark.parametrize(
    ("bom", "encoding", "newline"),
    [(codecs.BOM_UTF8, "utf-8", "\r\n"), (b"", "ascii", " ")],
)
def test_pem_encodings_and_line_endings(
    certificates: Certificates, openssl: OpenSsl, bom: bytes, encoding: str, newline: str
) -> None:
    path = openssl.join(f"ec -in ec.key -aes128 {ENCRYPT}", "ec.crt", "ca.crt")
    path.write_bytes(bom + path.read_text().replace("\n", newline).encode(encoding))
    assert_mutual_tls_works(options_for(certificates, path, path))


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("name", ["tls.key", "tls.crt", "trust.pem"])
def test_a_pem_file_in_utf_16_is_named(
    certificates: Certificates, openssl: OpenSsl, tmp_path: Path, name: str, encoding: str
) -> None:
    for target, source in (("tls.key", "ec.key"), ("tls.crt", "ec.crt"), ("trust.pem", "ca.crt")):
        text = "\ufeff" + openssl.join(source).read_text()
        (tmp_path / target).write_text(text, encoding if target == name else "utf-8")
    with pytest.raises(ConfigError, match=f"{name}: .*save it as UTF-8"):
        server_context(options_for(certificates, tmp_path, tmp_path / "trust.pem"))
    with pytest.raises(KeyStoreError, match="save it as UTF-8"):  # as for an upload
        read_store((tmp_path / name).read_bytes(), None)


@pytest.mark.parametrize(
    ("parts", "anchors"),
    [
        (("x509 -in root.crt -addtrust serverAuth -trustout", "ca.crt"), {"CN=Root", "CN=CA"}),
        (("x509 -in root.crt -outform DER", "x509 -in ca.crt -outform DER"), {"CN=Root", "CN=CA"}),
        ((BUNDLE,), {"CN=Root", "CN=CA", LEAF}),
        ((f"{BUNDLE} -outform DER",), {"CN=Root", "CN=CA", LEAF}),
        (("pkcs8 -topk8 -in ec.key -passout pass:other", "ec.crt", "ca.crt"), {"CN=CA", LEAF}),
        ((f"pkcs12 -export -nokeys -in root.crt {ENCRYPT}",), {"CN=Root"}),
        ((f"{EXPORT} -name broker -caname root",), {LEAF}),
    ],
)
def test_trust_store_containers(
    certificates: Certificates, openssl: OpenSsl, parts: tuple[str, ...], anchors: set[str]
) -> None:
    keys = openssl.join("ec.key", "ec.crt", "ca.crt").replace(openssl.directory / "keys")
    path = openssl.join(*parts)
    assert_mutual_tls_works(options_for(certificates, keys, path))
    assert trusted_names(path) == anchors


def test_the_issuer_in_a_key_chain_is_not_trusted(
    certificates: Certificates, openssl: OpenSsl
) -> None:
    path = openssl.join(EXPORT)
    server = server_context(options_for(certificates, path, path)).context
    sibling = key_options(certificates, openssl, openssl.join("rsa.key", "rsa.crt", "ca.crt"))
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(server, client_context(sibling).context, "localhost")


@pytest.mark.parametrize(
    ("parts", "message"),
    [
        (("ec.key", "ca.crt"), "no certificate matches the private key"),
        (("rsa.key", "ca.crt"), "no certificate matches the private key"),
        (("req -x509 -newkey rsa:1024 -nodes -keyout - -subj /CN=a",), "at least 2048 bits"),
        (("genpkey -algorithm x25519", "ec.crt"), "is of type X25519.*create an RSA or EC key"),
        (("ec.key", "ec.csr"), "no certificate: append the certificate chain"),
        (("ec.csr",), "only CERTIFICATE REQUEST: this is a signing request"),
        (("pkey -in ec.key -pubout",), "only PUBLIC KEY: this is a public key"),
        (("req -in ec.csr -outform DER",), "DER but not a certificate.*signing request"),
        (("pkey -in ec.key -outform DER",), "DER private key.*openssl pkey"),
        ((f"pkcs8 -topk8 -in ec.key -outform DER {ENCRYPT}",), "DER private key.*openssl pkey"),
        pytest.param(
            (f"ec -in ec.key -camellia256 {ENCRYPT}", "ec.crt"),
            "openssl pkcs8 -topk8",
            id="camellia",
        ),
        ((BUNDLE,), "no private key with a certificate.*use a key store"),
    ],
)
def test_unusable_openssl_files_get_a_remedy(
    certificates: Certificates, openssl: OpenSsl, parts: tuple[str, ...], message: str
) -> None:
    with pytest.raises(ConfigError, match=message):
        server_context(key_options(certificates, openssl, openssl.join(*parts)))


def test_an_uncommon_curve_is_reported(
    certificates: Certificates, openssl: OpenSsl, caplog: pytest.LogCaptureFixture
) -> None:
    openssl.issue("other", "ec -pkeyopt ec_paramgen_curve:secp256k1")
    server_context(key_options(certificates, openssl, openssl.join("other.key", "other.crt")))
    assert "named curve P-256" in caplog.text
