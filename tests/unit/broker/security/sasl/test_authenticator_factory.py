"""Building authenticators from a listener's settings, and rebuilding them on changes."""

import asyncio
from collections.abc import Callable
from typing import Any, cast

import pytest

from kavka.broker.network.connection import Connection
from kavka.broker.requests.apis import offered_versions
from kavka.broker.security.authentication import Authentication
from kavka.config.broker import BrokerConfig
from kavka.config.listeners import Endpoint
from kavka.config.option import ConfigError
from kavka.protocol import codec
from kavka.protocol.headers import encode_request, parse_response_header
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from kavka.protocol.messages.k36_sasl_authenticate import SaslAuthenticateRequest
from kavka.protocol.sasl import scram
from kavka.protocol.sasl.scram import ScramMechanism
from kavka.runtime.clock import ManualClock
from tests.unit.broker.security.sasl.harness import FakeConnection

MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"
ENDPOINT = Endpoint("SASL", "SASL_PLAINTEXT", "127.0.0.1", 9093)
JAAS = "listener.name.sasl.plain.sasl.jaas.config"


def authentication(settings: dict[str, str]) -> Authentication:
    return Authentication(
        BrokerConfig(settings),
        ManualClock(),
        asyncio.new_event_loop(),
        offered_versions("latest"),
    )


@pytest.fixture
def make_logins() -> Any:
    created: list[Authentication] = []

    def make(settings: dict[str, str]) -> Authentication:
        created.append(authentication(settings))
        return created[-1]

    yield make
    for each in created:
        each.close()
        each._loop.close()


def jaas_config(user: str, password: str) -> str:
    return f'{MODULE} required user_{user}="{password}";'


def offered(authentication: Authentication) -> list[str]:
    connection = FakeConnection()
    authenticator = authentication.authenticator(cast(Connection, connection))
    frame = encode_request(17, 1, 1, "me", SaslHandshakeRequest(mechanism="PLAIN"))[4:]
    response = authenticator.serve(cast(Connection, connection), memoryview(frame))
    if not isinstance(response, bytes):
        return []
    at = parse_response_header(17, 1, response, 4)[1]
    return codec.decode(SaslHandshakeResponse, memoryview(response), 1, at).mechanisms


def authenticates(authentication: Authentication, user: str, password: str) -> bool:
    connection = FakeConnection()
    authenticator = authentication.authenticator(cast(Connection, connection))
    for key, version, body in (
        (17, 1, SaslHandshakeRequest(mechanism="PLAIN")),
        (36, 1, SaslAuthenticateRequest(auth_bytes=f"\0{user}\0{password}".encode())),
    ):
        frame = encode_request(key, version, 1, "me", body)[4:]
        authenticator.serve(cast(Connection, connection), memoryview(frame))
    return connection.principal == f"User:{user}"


def test_a_listeners_users_and_mechanisms(
    make_logins: Callable[[dict[str, str]], Authentication],
) -> None:
    subject = make_logins(
        {JAAS: jaas_config("a", "1"), "listener.name.sasl.sasl.enabled.mechanisms": "PLAIN"}
    )
    subject.prepare(ENDPOINT)
    assert offered(subject) == ["PLAIN"]
    assert authenticates(subject, "a", "1")
    assert not authenticates(subject, "a", "2")


def test_changed_settings_apply_to_new_connections(
    make_logins: Callable[[dict[str, str]], Authentication], caplog: pytest.LogCaptureFixture
) -> None:
    subject = make_logins({JAAS: jaas_config("a", "1")})
    subject.prepare(ENDPOINT)
    config = subject._config
    config.set_dynamic_broker({JAAS: jaas_config("a", "2")})
    assert not authenticates(subject, "a", "1")
    assert authenticates(subject, "a", "2")
    config.set_dynamic_broker({JAAS: "nonsense with s3cret"})
    assert authenticates(subject, "a", "2"), "invalid settings are ignored"
    assert "Ignored invalid SASL settings" in caplog.text and "s3cret" not in caplog.text
    config.set_dynamic_broker({"listener.name.sasl.sasl.enabled.mechanisms": "SCRAM-SHA-256"})
    assert offered(subject) == []


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({JAAS: jaas_config("a", "1")[:-1]}, "semicolon"),
        ({"sasl.enabled.mechanisms": "OAUTHBEARER"}, "jwks.endpoint.url"),
        (
            {
                "sasl.enabled.mechanisms": "OAUTHBEARER",
                "sasl.oauthbearer.jwks.endpoint.url": "file:///nowhere/keys",
            },
            "cannot be read",
        ),
    ],
)
def test_invalid_settings_fail_at_startup(
    make_logins: Callable[[dict[str, str]], Authentication],
    settings: dict[str, str],
    message: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    subject = make_logins(settings)
    with pytest.raises(ConfigError, match=message):
        subject.prepare(ENDPOINT)
    # If the listener is opened anyway, it offers no mechanism.
    assert offered(subject) == []
    assert "because of invalid SASL settings" in caplog.text


def test_users_received_before_the_first_authentication_are_kept(
    make_logins: Callable[[dict[str, str]], Authentication],
) -> None:
    subject = make_logins({"sasl.plain.stored.users": "false"})
    credential = scram.create_credential(ScramMechanism.SHA_256, "pw", b"salt", 4096)
    subject._user_changed("early", {"SCRAM-SHA-256": scram.render_credential(credential)})
    assert list(subject.users) == ["early"]
    subject._user_changed("late", {"SCRAM-SHA-256": scram.render_credential(credential)})
    assert sorted(subject.users) == ["early", "late"]
    assert not authenticates(subject, "early", "pw")  # only by SCRAM
