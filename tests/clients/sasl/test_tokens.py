"""OAUTHBEARER with real clients: signed tokens from a JWKS file, and unsecured tokens."""

import asyncio
import contextlib
import subprocess
import time
from typing import Any

import pytest
from aiokafka import AIOKafkaProducer
from aiokafka.abc import AbstractTokenProvider as AioTokenProvider
from aiokafka.errors import KafkaError as AioKafkaError
from confluent_kafka import KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient
from kafka import KafkaProducer
from kafka.errors import KafkaError as PythonKafkaError
from kafka.net.sasl.oauth import AbstractTokenProvider as PythonTokenProvider

from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from kavka.protocol.messages.k36_sasl_authenticate import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from tests.clients.sasl.conftest import SaslBroker
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient

OTHER_AUDIENCE = {"aud": "other-service"}
EXPIRED = {"exp": 1_000_000_000}


class AioProvider(AioTokenProvider):
    def __init__(self, token: str) -> None:
        self._token = token

    async def token(self) -> str:
        return self._token


class PythonProvider(PythonTokenProvider):
    def __init__(self, token: str) -> None:
        super().__init__()
        self._token = token

    def token(self) -> str:
        return self._token


def confluent_topics(broker: SaslBroker, token: str) -> None:
    failures: list[KafkaError] = []
    admin = AdminClient(
        {
            "bootstrap.servers": broker.bootstrap("SIGNED"),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "OAUTHBEARER",
            "oauth_cb": lambda _: (token, time.time() + 300),
            "error_cb": failures.append,
            "log_level": 0,
        }
    )

    def has_response() -> bool:
        admin.poll(0.1)
        if any(failure.code() == KafkaError._AUTHENTICATION for failure in failures):
            raise KafkaException(failures[0])
        with contextlib.suppress(KafkaException):  # it retries until the timeout
            return bool(admin.list_topics(timeout=0.5).brokers)
        return False

    wait_for("topics, or an authentication error", has_response)


def aiokafka_start(broker: SaslBroker, token: str) -> None:
    async def run() -> None:
        producer = AIOKafkaProducer(
            bootstrap_servers=broker.bootstrap("SIGNED"),
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="OAUTHBEARER",
            sasl_oauth_token_provider=AioProvider(token),
        )
        try:
            await producer.start()
        finally:
            await producer.stop()

    asyncio.run(run())


def kafka_python_start(broker: SaslBroker, token: str) -> None:
    KafkaProducer(
        bootstrap_servers=broker.bootstrap("SIGNED"),
        security_protocol="SASL_PLAINTEXT",
        sasl_mechanism="OAUTHBEARER",
        sasl_oauth_token_provider=PythonProvider(token),
        bootstrap_timeout_ms=3_000,
    ).close()


CLIENTS = {
    "confluent": confluent_topics,
    "aiokafka": aiokafka_start,
    "kafka-python": kafka_python_start,
}


@pytest.mark.parametrize("client", CLIENTS.values(), ids=CLIENTS)
def test_signed_tokens(sasl_broker: SaslBroker, client: Any) -> None:
    issuer = sasl_broker.issuer
    client(sasl_broker, issuer.token("carol"))
    head, claims, signature = issuer.token("carol").split(".")
    other_claims = issuer.token("root").split(".")[1]
    for token in (
        issuer.token("carol", **OTHER_AUDIENCE),
        issuer.token("carol", **EXPIRED),
        f"{head}.{other_claims}.{signature}",
        f"eyJhbGciOiJub25lIn0.{claims}.",
    ):
        with pytest.raises((KafkaException, AioKafkaError, PythonKafkaError)):
            client(sasl_broker, token)


def test_a_token_needs_an_iat_claim(sasl_broker: SaslBroker) -> None:
    with pytest.raises(KafkaException):
        confluent_topics(sasl_broker, sasl_broker.issuer.token("carol", iat=None))


def test_a_session_lasts_as_long_as_its_token(sasl_broker: SaslBroker) -> None:
    """librdkafka renews its token in time, and a client that does not is disconnected.

    Shorter-lived tokens would expire before librdkafka next checks them.
    """
    tokens = 0

    def new_token(_: str) -> tuple[str, float]:
        nonlocal tokens
        tokens += 1
        ends = int(time.time()) + 11
        return sasl_broker.issuer.token("carol", exp=ends), ends

    failures: list[KafkaError] = []
    producer = Producer(
        {
            "bootstrap.servers": sasl_broker.bootstrap("SIGNED"),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "OAUTHBEARER",
            "oauth_cb": new_token,
            "error_cb": failures.append,
        }
    )

    def is_next_session() -> bool:
        producer.produce(
            "sessions", b"x", on_delivery=lambda error, _: error and failures.append(error)
        )
        assert producer.flush(20) == 0
        return tokens > 2 and time.time() > first_ends

    with WireClient(sasl_broker.ports["SIGNED"]) as idler:
        idler.call(SaslHandshakeRequest(mechanism="OAUTHBEARER"), SaslHandshakeResponse, 1)
        token, first_ends = new_token("")
        shown = f"n,,\x01auth=Bearer {token}\x01\x01".encode()
        request = SaslAuthenticateRequest(auth_bytes=shown)
        response = idler.call(request, SaslAuthenticateResponse, 1)
        assert 0 < response.session_lifetime_ms <= 11_000
        wait_for("more tokens", is_next_session, 30)
        assert not failures
        with pytest.raises(ConnectionError):
            idler.call(MetadataRequest(topics=[]), MetadataResponse, 1)


def test_unsecured_tokens(sasl_broker: SaslBroker) -> None:
    def kcat(listener: str, seconds: int) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [
                "kcat", "-b", sasl_broker.bootstrap(listener), "-L", "-m", str(seconds),
                "-X", "security.protocol=sasl_plaintext", "-X", "sasl.mechanism=OAUTHBEARER",
                "-X", "enable.sasl.oauthbearer.unsecure.jwt=true",
                "-X", "sasl.oauthbearer.config=principal=dave",
            ],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )  # fmt: skip

    assert "broker 1 at" in kcat("UNSECURED", seconds=50).stdout
    rejected = kcat("SIGNED", seconds=4)  # it retries until then
    assert rejected.returncode != 0 and "invalid_token" in rejected.stderr
