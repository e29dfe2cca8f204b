"""A private CA works for every outgoing connection, on every version of Python."""

import asyncio
import os
import ssl
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

from kavka.cli.rest.console_client import ConsoleClient
from kavka.config.listeners import Endpoint
from kavka.management.alarms.channels import Channel, Mail, Webhook
from kavka.management.alarms.sending import DeliveryError, send
from kavka.security.tls import client_files, generate
from tests.support.certificates import connect
from tests.support.monitoring_samples import RAISED
from tests.support.receivers import running_hook, running_mailbox


def reissue(model: x509.Certificate, key, issuer: x509.Name, without: tuple = ()) -> bytes:
    """Return a CA's certificate from another issuer, or without some extensions."""
    builder = x509.CertificateBuilder(
        issuer, model.subject, model.public_key(), model.serial_number,
        model.not_valid_before_utc, model.not_valid_after_utc,
        [each for each in model.extensions if each.oid not in without],
    )  # fmt: skip
    return generate.certificate_pem(builder.sign(key, SHA256()))


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("authorities")
    maker = generate.CertificateGenerator(datetime.now(UTC), 1, os.urandom)
    own, other = (maker.authority(name, elliptic=True) for name in ("own", "other"))
    subject = generate.CertificateSubject("server", ("127.0.0.1",))
    issued = maker.issue(own, subject, elliptic=True)
    model = own.certificate
    files = {
        "server": generate.key_pem(issued.key) + generate.certificate_pem(issued.certificate),
        # As `openssl req -x509` writes it.
        "no key usage": reissue(model, own.key, model.subject, (x509.KeyUsage.oid,)),
        "intermediate": reissue(model, other.key, other.certificate.subject),
        "other": generate.certificate_pem(other.certificate),
    }
    for name, content in files.items():
        (directory / name).write_bytes(content)
    return directory


@pytest.fixture(scope="module")
def server(directory: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server")
    return context


@pytest.fixture(params=["no key usage", "intermediate"])
def authority(request: pytest.FixtureRequest, directory: Path) -> Path:
    return directory / request.param


def deliver(target: Webhook | Mail) -> None:
    asyncio.run(send(Channel(name="c", target=target), RAISED, ""))


def by_webhook(server: ssl.SSLContext) -> None:
    with running_hook(server) as hook:
        deliver(Webhook(hook.url))


def by_starttls(server: ssl.SSLContext) -> None:
    with running_mailbox(tls_context=server) as mailbox:
        deliver(mailbox.target("a@x.test", security="starttls"))


def by_smtps(server: ssl.SSLContext) -> None:
    with running_mailbox(ssl_context=server) as mailbox:
        deliver(mailbox.target("a@x.test", security="tls"))


@pytest.mark.parametrize("notify", [by_webhook, by_starttls, by_smtps])
def test_alarms_trust_only_the_ca_of_the_environment(
    notify: Callable[[ssl.SSLContext], None],
    server: ssl.SSLContext,
    authority: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(authority))
    notify(server)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.with_name("other")))
    with pytest.raises(DeliveryError, match="certificate verify failed"):
        notify(server)


@pytest.mark.parametrize("is_explicit", [True, False])
def test_commands_trust_the_ca_for_the_console(
    is_explicit: bool, server: ssl.SSLContext, authority: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not is_explicit:
        monkeypatch.setenv("SSL_CERT_FILE", str(authority))
    ca_file = authority if is_explicit else None
    with closing(ConsoleClient("https://127.0.0.1", None, ca_file)) as console:
        connect(server, console._tls_context(), "127.0.0.1")


def test_the_file_for_aiokafka_needs_no_key_usage(server: ssl.SSLContext, directory: Path) -> None:
    trust = client_files.Trust("", "", str(directory / "no key usage"))
    target = client_files.Target(
        Endpoint("SSL", "SSL", "127.0.0.1", 9093), client_files.Login(), trust
    )
    names: dict = {}
    exec(client_files.aiokafka(target), names)
    connect(server, names["CLIENT"]["ssl_context"], "127.0.0.1")
