"""The ``kavka`` commands authenticate with the same properties files as Kafka's tools."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.clients.sasl.conftest import USER, SaslBroker
from tests.clients.sasl.java_properties import OAUTH_MODULE, scram_file
from tests.support.cli import run

FileOf = Callable[[str], str]


def list_topics(broker: SaslBroker, listener: str, path: str) -> tuple[int, str]:
    """Run ``kavka topics --list`` and return its exit code and standard error."""
    server = ("--bootstrap-server", broker.bootstrap(listener))
    done = run("topics", "--list", *server, "--command-config", path)
    return done.returncode, done.stderr


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_commands_authenticate_with_scram(
    sasl_broker: SaslBroker, file_of: FileOf, mechanism: str
) -> None:
    assert list_topics(sasl_broker, "SASL", file_of(scram_file(mechanism))) == (0, "")
    status, stderr = list_topics(sasl_broker, "SASL", file_of(scram_file(mechanism, password="no")))
    assert status == 1 and stderr.startswith(f"kavka: Cannot authenticate '{USER}' with")


@pytest.mark.parametrize("store", ["client.truststore.jks", "client.truststore.p12", "ca.crt"])
def test_commands_verify_the_broker_with_each_truststore_format(
    sasl_broker: SaslBroker, file_of: FileOf, store: str
) -> None:
    login = scram_file("SCRAM-SHA-256").replace("SASL_PLAINTEXT", "SASL_SSL")
    trust = f"ssl.truststore.location={sasl_broker.certs / store}\n"
    if store != "ca.crt":
        trust += "ssl.truststore.password=dms@kafka\n"
    assert list_topics(sasl_broker, "TLS13", file_of(f"{login}\n{trust}")) == (0, "")
    status, stderr = list_topics(sasl_broker, "TLS13", file_of(login))
    assert status == 1 and "certificate verify failed" in stderr


def test_commands_authenticate_with_oauthbearer(
    sasl_broker: SaslBroker, file_of: FileOf, tmp_path: Path
) -> None:
    head = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n"
    unsigned = f'sasl.jaas.config={OAUTH_MODULE} required unsecuredLoginStringClaim_sub="erin";\n'
    assert list_topics(sasl_broker, "UNSECURED", file_of(head + unsigned)) == (0, "")
    status, stderr = list_topics(sasl_broker, "SIGNED", file_of(head + unsigned))
    assert status == 1 and "authenticate the token with OAUTHBEARER" in stderr
    token = tmp_path / "a token"
    token.write_text(sasl_broker.issuer.token("erin"))
    signed = (
        f"sasl.jaas.config={OAUTH_MODULE} required;\n"
        f"sasl.oauthbearer.token.endpoint.url={token.as_uri()}\n"
    )
    assert list_topics(sasl_broker, "SIGNED", file_of(head + signed)) == (0, "")
