"""Settings and client helpers for a broker with SASL PLAIN authentication and ACLs."""

from collections.abc import Sequence
from pathlib import Path

from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from kavka.protocol.messages.k36_sasl_authenticate import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from tests.support.broker_process import BrokerProcess, free_port
from tests.support.wire import WireClient

ADMIN = "admin"
AUTHORIZER = "kafka.security.authorizer.AclAuthorizer"


def secret(user: str) -> str:
    """Return the password of a test user."""
    return f"{user}-secret"


def jaas(users: Sequence[str]) -> str:
    """Return the JAAS configuration of a SASL PLAIN listener for ``users``."""
    entries = " ".join(f'user_{user}="{secret(user)}"' for user in users)
    return f"org.apache.kafka.common.security.plain.PlainLoginModule required {entries};"


def settings(users: Sequence[str]) -> dict[str, str]:
    """Return settings for a plaintext listener, a SASL listener and ``ADMIN`` as super user."""
    plain, sasl = free_port(), free_port()
    return {
        "listeners": f"PLAINTEXT://127.0.0.1:{plain},SASL_PLAINTEXT://127.0.0.1:{sasl}",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": jaas([ADMIN, *users]),
        "authorizer.class.name": AUTHORIZER,
        "super.users": f"User:{ADMIN}",
    }


def sasl_address(broker: BrokerProcess) -> str:
    """Return ``host:port`` of the SASL listener, which is the last listener."""
    return broker.settings["listeners"].rpartition("://")[2]


def client_settings(broker: BrokerProcess, user: str) -> dict[str, str]:
    """Return the librdkafka settings to authenticate as ``user``."""
    return {
        "bootstrap.servers": sasl_address(broker),
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": user,
        "sasl.password": secret(user),
    }


def client_file(user: str, path: Path) -> Path:
    """Write the properties file that Java clients need to authenticate as ``user``."""
    path.write_text(
        "security.protocol=SASL_PLAINTEXT\n"
        "sasl.mechanism=PLAIN\n"
        "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required "
        f'username="{user}" password="{secret(user)}";\n'
    )
    return path


def log_in(wire: WireClient, user: str) -> WireClient:
    """Authenticate the connection as ``user`` and return it."""
    wire.call(SaslHandshakeRequest(mechanism="PLAIN"), SaslHandshakeResponse, 1)
    token = f"\0{user}\0{secret(user)}".encode()
    response = wire.call(SaslAuthenticateRequest(auth_bytes=token), SaslAuthenticateResponse, 1)
    assert response.error_code == 0, response.error_message
    return wire
