"""Building TLS contexts from settings, and the errors for invalid settings."""

import os
import ssl
from contextlib import suppress
from pathlib import Path

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.security.tls import pem, suites
from kavka.security.tls.context import client_context, options_of, server_context
from kavka.security.tls.live_context import ClientContext, ZooKeeperContext
from kavka.security.tls.stores import read_store
from tests.support.certificates import PASSWORD, Certificates, connect

STRICT = {
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": "ECDHE-RSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
}


# -- suites and versions -----------------------------------------------------------------------


def test_iana_names_are_mapped() -> None:
    old, new = suites.openssl_names(
        [*STRICT, "TLS_AES_128_GCM_SHA256", "TLS_RSA_WITH_AES_128_CBC_SHA256"]
    )
    assert old == [*STRICT.values(), "AES128-SHA256"]
    assert new == ["TLS_AES_128_GCM_SHA256"]


def test_openssl_names_are_accepted() -> None:
    assert suites.openssl_names(["ECDHE-RSA-AES128-GCM-SHA256"])[0] == [
        "ECDHE-RSA-AES128-GCM-SHA256"
    ]


@pytest.mark.parametrize("name", ["TLS_RSA_WITH_RC4_128_MD5", "nonsense", "ALL", "@SECLEVEL=0"])
def test_unknown_and_unsafe_suites_are_rejected(name: str) -> None:
    with pytest.raises(ConfigError, match=f"ssl.cipher.suites names {name}"):
        suites.openssl_names([name])


def test_mapped_java_suites_can_be_negotiated(certificates: Certificates) -> None:
    for name in (*STRICT, "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"):
        context = server_context(certificates.options(suites=(name,))).context
        server_side, _ = connect(context, certificates.client_context())
        cipher = server_side.cipher()
        assert cipher is not None
        assert cipher[0] == STRICT.get(name, "ECDHE-ECDSA-CHACHA20-POLY1305")


@pytest.mark.parametrize(
    ("version", "suite"),
    [("TLSv1.2", "ECDHE-ECDSA-AES128-GCM-SHA256"), ("TLSv1.3", "TLS_AES_256_GCM_SHA384")],
)
def test_both_versions_by_default(certificates: Certificates, version: str, suite: str) -> None:
    context = server_context(certificates.options()).context
    server_side, _ = connect(context, certificates.client_context(version))
    assert server_side.version() == version
    assert server_side.cipher() is not None and server_side.cipher()[0] == suite  # type: ignore[index]


def test_rsa_only_clients_get_the_rsa_key(certificates: Certificates) -> None:
    client = certificates.client_context("TLSv1.2")
    client.set_ciphers("ECDHE-RSA-AES128-GCM-SHA256")
    server_side, _ = connect(server_context(certificates.options()).context, client)
    assert server_side.cipher()[0] == "ECDHE-RSA-AES128-GCM-SHA256"  # type: ignore[index]


def test_rsa_key_exchange_is_off_unless_it_is_configured(certificates: Certificates) -> None:
    client = certificates.client_context("TLSv1.2")
    client.set_ciphers("AES128-SHA256")
    with pytest.raises(ssl.SSLError):
        connect(server_context(certificates.options()).context, client)
    wanted = certificates.options(suites=("TLS_RSA_WITH_AES_128_CBC_SHA256",))
    server_side, _ = connect(server_context(wanted).context, client)
    assert server_side.cipher()[0] == "AES128-SHA256"  # type: ignore[index]


def test_the_strict_profile_has_three_suites_of_tls_1_2(certificates: Certificates) -> None:
    context = server_context(certificates.options(strict=True)).context
    assert context.minimum_version == context.maximum_version == ssl.TLSVersion.TLSv1_2
    negotiated = []
    everything = certificates.client_context().get_ciphers()
    for name in (suite["name"] for suite in everything if suite["protocol"] != "TLSv1.3"):
        client = certificates.client_context("TLSv1.2")
        client.set_ciphers(name)
        try:
            server_side, _ = connect(context, client)
        except ssl.SSLError:
            continue
        negotiated.append(server_side.cipher()[0])  # type: ignore[index]
    assert sorted(negotiated) == sorted(STRICT.values())
    # The preferred suite is the one that Go offers by default.
    server_side, _ = connect(context, certificates.client_context())
    assert server_side.cipher()[0] == "ECDHE-RSA-AES128-GCM-SHA256"  # type: ignore[index]
    with pytest.raises(ssl.SSLError):
        connect(context, certificates.client_context("TLSv1.3"))


@pytest.mark.parametrize(
    ("changed", "versions"),
    [
        ({"versions": ("TLSv1.2",)}, {"TLSv1.2"}),
        ({"versions": ("TLSv1.3",)}, {"TLSv1.3"}),
        ({"versions": ("TLSv1.2", "TLSv1.1", "TLSv1")}, {"TLSv1.2"}),
        ({"suites": ("TLS_AES_128_GCM_SHA256",)}, {"TLSv1.3"}),
        ({"suites": tuple(STRICT)}, {"TLSv1.2"}),
    ],
)
def test_versions_follow_the_settings(
    certificates: Certificates, changed: dict[str, object], versions: set[str]
) -> None:
    context = server_context(certificates.options(**changed)).context
    accepted = set()
    for version in ("TLSv1.2", "TLSv1.3"):
        try:
            connect(context, certificates.client_context(version))
        except ssl.SSLError:
            continue
        accepted.add(version)
    assert accepted == versions


@pytest.mark.parametrize("restricted", ["server", "client"])
@pytest.mark.parametrize("allowed", suites.TLS13)
def test_only_the_listed_suites_of_tls_1_3_are_used(
    certificates: Certificates, restricted: str, allowed: str
) -> None:
    options = certificates.options(suites=(allowed, *STRICT))
    negotiated = []
    for offered in suites.TLS13:
        server, client = certificates.contexts()[:2]
        if restricted == "server":
            server = server_context(options).context
            client.set_ciphersuites(offered)
        else:
            client = client_context(options).context
            server.set_ciphersuites(offered)
        with suppress(ssl.SSLError):
            negotiated.append(connect(server, client, "localhost")[0].cipher()[0])
    assert negotiated == [allowed]


def test_a_list_without_tls_1_3_lets_peers_that_prefer_it_use_1_2(
    certificates: Certificates,
) -> None:
    usual, listed = certificates.options(), certificates.options(suites=tuple(STRICT))
    for server, client in ((listed, usual), (usual, listed)):
        contexts = server_context(server).context, client_context(client).context
        assert connect(*contexts, "localhost")[0].version() == "TLSv1.2"


def test_connections_to_brokers_and_zookeeper_offer_only_the_listed_suites(
    certificates: Certificates,
) -> None:
    trust, suite = certificates.path("ca.crt"), "TLS_CHACHA20_POLY1305_SHA256"
    config = BrokerConfig(
        {
            "ssl.truststore.location": trust,
            "listener.name.ssl.ssl.cipher.suites": suite,
            "zookeeper.ssl.truststore.location": trust,
            "zookeeper.ssl.enabled.protocols": "TLSv1.3",
            "zookeeper.ssl.cipher.suites": suite,
        }
    )
    server = server_context(certificates.options()).context
    for client in (ClientContext(config, "SSL"), ZooKeeperContext(config)):
        assert connect(server, client.context, "localhost")[0].cipher()[0] == suite


def test_a_list_narrows_the_strict_profile(certificates: Certificates) -> None:
    listed = ("TLS_AES_128_GCM_SHA256", "AES128-SHA256", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256")
    server = server_context(certificates.options(strict=True, suites=listed)).context
    negotiated = []
    for offered in ("AES128-SHA256", *STRICT.values()):
        client = certificates.client_context()
        client.set_ciphers(offered)
        with suppress(ssl.SSLError):
            negotiated.append(connect(server, client)[0].cipher()[0])
    assert negotiated == ["ECDHE-RSA-AES128-GCM-SHA256"]
    with pytest.raises(ConfigError, match="none of the suites that profile=strict allows"):
        server_context(certificates.options(strict=True, suites=listed[:2]))


def test_renegotiation_is_disabled(certificates: Certificates) -> None:
    context = server_context(certificates.options()).context
    assert context.options & ssl.OP_NO_RENEGOTIATION


# -- invalid settings --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"key_store": None}, "a listener with TLS needs a key and certificate"),
        ({"key_store": "/no/such.jks"}, r"ssl\.keystore\.location=/no/such\.jks does not exist"),
        ({"key_store": "/"}, "cannot be read: Is a directory"),
        ({"key_store_password": "bad secret"}, r"cannot be opened with ssl\.keystore\.password"),
        ({"key_password": "bad secret"}, r"password of the key of 'localhost' is wrong"),
        ({"versions": ("TLSv1.1",)}, r"ssl\.enabled\.protocols=TLSv1\.1 is invalid"),
        ({"versions": ("TLSv9",)}, r"ssl\.enabled\.protocols=TLSv9 is invalid"),
        ({"suites": ("X",)}, "names X"),
        (
            {"suites": ("TLS_AES_128_GCM_SHA256",), "versions": ("TLSv1.2",)},
            r"no suite for the versions in ssl\.enabled\.protocols",
        ),
        ({"client_auth": "required", "trust_store": None}, "requires a trust store"),
        ({"client_auth": "requested", "trust_store": "/no/x"}, "/no/x does not exist"),
        (
            {"client_auth": "required", "trust_store_password": "bad secret"},
            "ssl.truststore.password",
        ),
        ({"key_text": "x"}, r"set ssl\.keystore\.certificate\.chain too"),
        ({"chain_text": "x"}, r"set ssl\.keystore\.key too"),
    ],
)
def test_invalid_settings_are_reported_without_secrets(
    certificates: Certificates, changed: dict[str, object], reason: str
) -> None:
    with pytest.raises(ConfigError, match=reason) as raised:
        server_context(certificates.options(**changed))
    assert PASSWORD not in str(raised.value)
    assert "bad secret" not in str(raised.value)


@pytest.mark.skipif(os.name != "posix" or os.geteuid() == 0, reason="needs file permissions")
def test_an_unreadable_store_is_reported(certificates: Certificates, tmp_path: Path) -> None:
    store = tmp_path / "x.jks"
    store.write_bytes(b"")
    store.chmod(0)
    with pytest.raises(ConfigError, match="read permission"):
        server_context(certificates.options(key_store=str(store)))


def test_a_trust_store_is_rejected_as_key_store(certificates: Certificates) -> None:
    options = certificates.options(key_store=certificates.path("server.truststore.jks"))
    with pytest.raises(ConfigError, match="there is no private key with a certificate"):
        server_context(options)


def test_options_repr_hides_secrets(certificates: Certificates) -> None:
    options = certificates.options(key_text="secret key")
    for shown in (repr(options), str(options), f"{options}"):
        assert "secret" not in shown and PASSWORD not in shown


def test_keys_and_certificates_as_pem_settings(certificates: Certificates) -> None:
    data = Path(certificates.path("server.keystore.p12")).read_bytes()
    [entry] = read_store(data, PASSWORD).keys
    key = pem.encode("PRIVATE KEY", entry.key).decode()
    options = certificates.options(
        key_store=None,
        key_text=" ".join(key.split("\n")),
        chain_text="".join(pem.encode("CERTIFICATE", each).decode() for each in entry.chain),
        trust_store=None,
        trust_text=Path(certificates.path("ca.crt")).read_text(),
        client_auth="required",
    )
    server_side, _ = connect(
        server_context(options).context, certificates.client_context(known=True)
    )
    assert server_side.getpeercert(binary_form=True)


def test_the_expiry_time_is_reported(certificates: Certificates) -> None:
    expires = server_context(certificates.options()).expires
    assert expires is not None
    assert expires.year - 15 > 2030


# -- brokers as clients ------------------------------------------------------------------------


def test_a_broker_trusts_other_brokers_and_checks_their_names(certificates: Certificates) -> None:
    server = server_context(certificates.options(client_auth="required")).context
    client = client_context(certificates.options()).context
    server_side, peer = connect(server, client, "localhost")
    assert peer.getpeercert()
    assert server_side.getpeercert(binary_form=True)
    connect(server, client, "127.0.0.1")
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(server, client, "elsewhere")
    unchecked = client_context(certificates.options(check_host_name=False)).context
    connect(server, unchecked, "elsewhere")


# -- settings ----------------------------------------------------------------------------------


def test_listener_settings_override_broker_settings() -> None:
    config = BrokerConfig(
        {
            "ssl.keystore.location": "/all.jks",
            "ssl.keystore.password": "one",
            "listener.name.public.ssl.keystore.location": "/public.jks",
            "listener.name.public.ssl.endpoint.identification.algorithm": "",
            "listener.name.public.ssl.client.auth": "required",
            "ssl.client.auth": "requested",
        }
    )
    internal, public = options_of(config, "INTERNAL"), options_of(config, "PUBLIC")
    assert (internal.key_store, public.key_store) == ("/all.jks", "/public.jks")
    assert internal.key_store_password == public.key_store_password == "one"
    assert internal.check_host_name and not public.check_host_name
    assert (internal.client_auth, public.client_auth) == ("requested", "required")
    # A SASL listener requests certificates only with a prefixed setting (Kafka 2.8).
    assert options_of(config, "INTERNAL", sasl=True).client_auth == "none"
    assert options_of(config, "PUBLIC", sasl=True).client_auth == "required"
    assert not internal.strict
    assert options_of(BrokerConfig({"profile": "strict"}), "X").strict


def test_the_leaf_certificate_need_not_come_first(
    certificates: Certificates, tmp_path: Path
) -> None:
    store = read_store(Path(certificates.path("server.keystore.jks")).read_bytes(), PASSWORD)
    entry = store.keys[0]
    text = pem.encode("PRIVATE KEY", entry.key)
    text += b"".join(pem.encode("CERTIFICATE", each) for each in reversed(entry.chain))
    file = tmp_path / "joined.pem"
    file.write_bytes(text.replace(b"\n", b"\r\n"))
    context = server_context(certificates.options(key_store=str(file))).context
    _, client = connect(context, certificates.client_context())
    assert client.getpeercert(binary_form=True) == entry.chain[0]
    other = pem.encode("CERTIFICATE", entry.chain[1])
    file.write_bytes(pem.encode("PRIVATE KEY", entry.key) + other + other)
    with pytest.raises(ConfigError, match="no certificate matches the private key"):
        server_context(certificates.options(key_store=str(file)))
