"""SASL with the stock Java clients and tools."""

import re

import pytest

from tests.clients.sasl.conftest import (
    LISTED_PASSWORD,
    LISTED_USER,
    USER,
    SaslBroker,
    quoted,
)
from tests.clients.sasl.java_properties import (
    OAUTH_MODULE,
    FileOf,
    escaped,
    scram_file,
)
from tests.java import lines, run_tool
from tests.support.kafka_tools import CONFIGS, CONSOLE_CONSUMER, CONSOLE_PRODUCER, TOPICS
from tests.support.scale import others_long

pytestmark = pytest.mark.java

NEW = "4.3"
OLD = "2.3"
DELEGATION_TOKENS = "org.apache.kafka.tools.DelegationTokenCommand"
OLD_PRODUCER = "kafka.tools.ConsoleProducer"
OLD_CONSUMER = "kafka.tools.ConsoleConsumer"


def plain_file(broker: SaslBroker, verified: bool) -> str:
    """Return PLAIN client properties with continuation lines, as guides print them."""
    return f"""\
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \\
username={escaped(quoted(LISTED_USER))} \\
password={escaped(quoted(LISTED_PASSWORD))};
sasl.mechanism=PLAIN
security.protocol=SASL_SSL
ssl.truststore.location={broker.certs}/client.truststore.jks
ssl.truststore.password=dms@kafka
ssl.endpoint.identification.algorithm={"https" if verified else ""}
"""


@pytest.mark.parametrize("verified", others_long(True, False), ids=["verified", "not-verified"])
def test_plain_over_tls(
    sasl_broker: SaslBroker, topic: str, file_of: FileOf, verified: bool
) -> None:
    server = ("--bootstrap-server", sasl_broker.bootstrap("TLS13"), "--topic", topic)
    path = file_of(plain_file(sasl_broker, verified))
    run_tool(NEW, CONSOLE_PRODUCER, *server, "--command-config", path, stdin="hello\n")
    got = run_tool(
        NEW, CONSOLE_CONSUMER, *server, "--command-config", path, "--from-beginning",
        "--max-messages", "1",
    )  # fmt: skip
    assert lines(got.stdout) == ["hello"]


@pytest.mark.parametrize("mechanism", others_long("SCRAM-SHA-256", "SCRAM-SHA-512"))
def test_an_old_client_authenticates_with_scram(
    sasl_broker: SaslBroker, topic: str, file_of: FileOf, mechanism: str
) -> None:
    bootstrap = sasl_broker.bootstrap("SASL")
    path = file_of(scram_file(mechanism))
    run_tool(
        OLD,
        OLD_PRODUCER,
        "--broker-list",
        bootstrap,
        "--topic",
        topic,
        "--producer.config",
        path,
        stdin="hello\n",
    )
    got = run_tool(
        OLD, OLD_CONSUMER, "--bootstrap-server", bootstrap, "--topic", topic,
        "--consumer.config", path, "--from-beginning", "--max-messages", "1",
    )  # fmt: skip
    assert lines(got.stdout) == ["hello"]


def test_a_wrong_password_is_rejected(sasl_broker: SaslBroker, file_of: FileOf) -> None:
    rejected = run_tool(
        NEW, TOPICS, "--bootstrap-server", sasl_broker.bootstrap("SASL"), "--list",
        "--command-config", file_of(scram_file("SCRAM-SHA-512", password="no")),
        check=False,
    )  # fmt: skip
    assert rejected.returncode != 0
    assert (
        "Authentication failed during authentication due to invalid credentials with SASL "
        "mechanism SCRAM-SHA-512"
    ) in rejected.stdout + rejected.stderr


def test_unsecured_tokens_from_the_default_login_handler_are_accepted(
    sasl_broker: SaslBroker, file_of: FileOf
) -> None:
    path = file_of(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n"
        f'sasl.jaas.config={OAUTH_MODULE} required unsecuredLoginStringClaim_sub="erin";\n'
    )
    run_tool(
        OLD, "kafka.admin.TopicCommand", "--list",
        "--bootstrap-server", sasl_broker.bootstrap("UNSECURED"), "--command-config", path,
    )  # fmt: skip


def test_configs_tool_creates_describes_and_deletes_users(
    sasl_broker: SaslBroker, file_of: FileOf, topic: str
) -> None:
    server = ("--bootstrap-server", sasl_broker.process.bootstrap)
    entity = ("--entity-type", "users", "--entity-name", topic)
    run_tool(
        NEW, CONFIGS, *server, "--alter", *entity,
        "--add-config",
        "SCRAM-SHA-256=[iterations=8192,password=first],SCRAM-SHA-512=[password=second]",
    )  # fmt: skip
    described = run_tool(NEW, CONFIGS, *server, "--describe", *entity).stdout
    assert "SCRAM-SHA-256=iterations=8192" in described
    assert "SCRAM-SHA-512=iterations=4096" in described
    listing = (NEW, TOPICS, "--bootstrap-server", sasl_broker.bootstrap("SASL"), "--list")
    first = file_of(scram_file("SCRAM-SHA-256", topic, "first"))
    run_tool(*listing, "--command-config", first)
    run_tool(NEW, CONFIGS, *server, "--alter", *entity, "--delete-config", "SCRAM-SHA-256")
    assert run_tool(*listing, "--command-config", first, check=False).returncode != 0
    second = file_of(scram_file("SCRAM-SHA-512", topic, "second"))
    run_tool(*listing, "--command-config", second)


def test_delegation_tokens_tool(sasl_broker: SaslBroker, file_of: FileOf) -> None:
    server = ("--bootstrap-server", sasl_broker.bootstrap("SASL"))
    path = file_of(scram_file("SCRAM-SHA-512"))
    tool = (NEW, DELEGATION_TOKENS, *server, "--command-config", path)
    created = run_tool(
        *tool, "--create", "--max-life-time-period", "-1", "--renewer-principal", "User:carol"
    )
    row = next(line for line in lines(created.stdout) if f"User:{USER}" in line)
    token_id, secret, owner = row.split()[:3]
    assert owner == f"User:{USER}"
    described = run_tool(*tool, "--describe", "--owner-principal", f"User:{USER}").stdout
    assert token_id in described and "User:carol" in described

    by_token = file_of(scram_file("SCRAM-SHA-256", token_id, secret, ' tokenauth="true"'))
    listing = (NEW, TOPICS, *server, "--list", "--command-config", by_token)
    run_tool(*listing)
    # A client that authenticated with a token cannot create tokens.
    rejected = run_tool(
        NEW, DELEGATION_TOKENS, *server, "--command-config", by_token, "--create",
        "--max-life-time-period", "-1",
        check=False,
    )  # fmt: skip
    assert "Delegation Token requests are not allowed" in rejected.stdout + rejected.stderr

    renewed = run_tool(*tool, "--renew", "--renew-time-period", "-1", "--hmac", secret)
    assert re.search(r"Completed renew operation", renewed.stdout)
    run_tool(*tool, "--expire", "--expiry-time-period", "-1", "--hmac", secret)
    assert run_tool(*listing, check=False).returncode != 0
