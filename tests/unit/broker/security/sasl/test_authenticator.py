"""The SASL authenticator: request order, failures, sessions and re-authentication."""

import logging

import pytest

from kavka.broker.security.sasl.exchange import Identity, Reply
from kavka.config.limits import FRAME_BYTES_MAX_BEFORE_AUTHENTICATION, FRAME_BYTES_MIN
from kavka.protocol.errors import ErrorCode
from kavka.protocol.headers import encode_request
from kavka.protocol.messages.k03_metadata import MetadataRequest
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.messages.k36_sasl_authenticate import SaslAuthenticateRequest
from tests.unit.broker.security.sasl.harness import (
    DELAY,
    MAX_FRAME,
    SERVED,
    Conversation,
    plain_client,
    scram_client,
)

GENERIC = (
    "Authentication failed during authentication due to invalid credentials with SASL mechanism "
)
INVALID = "Authentication failed: Invalid username or password"
METADATA = MetadataRequest(topics=[])


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_successful_authentication(mechanism: str) -> None:
    conversation = Conversation()
    assert conversation.versions(3) is not None
    client = (
        plain_client("bob", "bob's")
        if mechanism == "PLAIN"
        else scram_client(mechanism, "bob", "bob's")
    )
    response = conversation.authenticate(mechanism, client)
    assert (response.error_code, response.error_message, response.session_lifetime_ms) == (
        0,
        None,
        0,
    )
    assert conversation.principal == "User:bob"
    connection = conversation.connection
    assert connection.service is conversation.dispatcher
    assert (connection.max_frame, connection.min_frame) == (MAX_FRAME, FRAME_BYTES_MIN)
    assert conversation.request(METADATA, 1) == SERVED


def test_a_handshake_needs_no_api_versions_and_lists_the_mechanisms() -> None:
    conversation = Conversation()
    response = conversation.handshake("PLAIN", 0)
    assert response.error_code == 0
    assert response.mechanisms == ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]


@pytest.mark.parametrize("version", [0, 1])
def test_an_unknown_mechanism_gets_the_enabled_list_and_a_disconnect(version: int) -> None:
    conversation = Conversation()
    response = conversation.handshake("GSSAPI", version)
    assert response.error_code == ErrorCode.UNSUPPORTED_SASL_MECHANISM
    assert response.mechanisms == ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
    assert conversation.connection.closed and not conversation.authenticated


def test_raw_tokens_after_handshake_v0() -> None:
    conversation = Conversation()
    conversation.handshake("PLAIN", 0)
    assert conversation.connection.min_frame == 0
    assert conversation.raw(b"\0alice\0alice's") == b""  # four zero bytes on the wire
    assert conversation.connection.sent[-1] == bytes(4)
    assert conversation.principal == "User:alice"
    assert conversation.connection.min_frame == FRAME_BYTES_MIN

    conversation = Conversation()
    conversation.handshake("SCRAM-SHA-256", 0)
    client = scram_client("SCRAM-SHA-256", "bob", "bob's")
    first = conversation.raw(client.first())
    assert first is not None
    final = client.next(first)
    assert final is not None
    last = conversation.raw(final)
    assert last is not None and client.next(last) is None
    assert conversation.principal == "User:bob"


def test_a_raw_token_failure_closes_without_a_response() -> None:
    conversation = Conversation()
    conversation.handshake("PLAIN", 0)
    assert conversation.raw(b"\0alice\0no") is None
    assert conversation.connection.closed and not conversation.authenticated


@pytest.mark.parametrize("version", [0, 1, 2])
def test_failures_are_reported_after_the_delay(version: int) -> None:
    conversation = Conversation()
    conversation.handshake("PLAIN")
    body = SaslAuthenticateRequest(auth_bytes=b"\0alice\0wrong")
    assert conversation.request(body, version) is None
    conversation.loop.advance(DELAY / 2)
    assert conversation.connection.waiting is not None and not conversation.connection.closed
    conversation.loop.advance(DELAY / 2)
    assert conversation.connection.closed and not conversation.authenticated
    assert INVALID.encode() in conversation.connection.sent[-1]


def test_the_delay_hides_the_verification_time() -> None:
    conversation = Conversation()
    conversation.handshake("PLAIN")
    conversation.request(SaslAuthenticateRequest(auth_bytes=b"\0bob\0wrong"), 1)
    conversation.clock.advance(DELAY * 0.7)
    conversation.loop.run_threads()
    assert not conversation.connection.closed
    conversation.loop.advance(DELAY * 0.3)
    assert conversation.connection.closed


@pytest.mark.parametrize(
    ("token", "message"),
    [
        (b"\0alice\0wrong", INVALID),
        (b"\0bob\0wrong", INVALID),
        (b"\0nobody\0wrong", INVALID),
        (b"bob\0alice\0alice's", "different from username"),
        (b"\0alice", GENERIC + "PLAIN"),
        (b"\0\0x", GENERIC + "PLAIN"),
        (b"\0alice\0", GENERIC + "PLAIN"),
        (b"\0alice\0alice's\0", GENERIC + "PLAIN"),
        (b"\0\xff\0x", GENERIC + "PLAIN"),
        (b"", GENERIC + "PLAIN"),
    ],
)
def test_error_messages_sent_to_clients(token: bytes, message: str) -> None:
    conversation = Conversation()
    conversation.handshake("PLAIN")
    response = conversation.token(token)
    assert response.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
    assert message in response.error_message
    assert conversation.connection.closed and not conversation.authenticated


def test_other_requests_before_authentication_close_the_connection() -> None:
    for begin in (lambda t: None, lambda t: t.versions(0)):
        conversation = Conversation()
        begin(conversation)
        assert conversation.request(METADATA, 1) is None
        assert conversation.settle() is None
        assert conversation.connection.closed and not conversation.dispatcher.served


def test_a_second_api_versions_request_closes_the_connection() -> None:
    conversation = Conversation()
    assert conversation.versions(0) is not None
    assert conversation.versions(0) is None
    conversation.settle()
    assert conversation.connection.closed


def test_api_versions_may_be_retried_after_an_error() -> None:
    conversation = Conversation()
    future = encode_request(18, 0, 5, "me", SaslHandshakeRequest(mechanism=""))
    rejected = conversation.frame(future[4:6] + b"\0\x63" + future[8:])
    assert rejected is not None and rejected[8:10] == b"\0\x23"
    assert conversation.versions(3) is not None
    assert conversation.handshake("PLAIN").error_code == 0


def test_tokens_before_a_handshake_close_the_connection() -> None:
    conversation = Conversation()
    assert conversation.token(b"\0alice\0alice's") is None
    assert conversation.connection.closed and not conversation.authenticated


def test_other_requests_between_tokens_are_illegal() -> None:
    conversation = Conversation()
    conversation.handshake("PLAIN")
    assert conversation.handshake("PLAIN").error_code == ErrorCode.ILLEGAL_SASL_STATE
    assert conversation.connection.closed
    conversation = Conversation()
    conversation.handshake("PLAIN")
    response = conversation.call(ApiVersionsRequest(), ApiVersionsResponse, 1)
    assert response.error_code == ErrorCode.ILLEGAL_SASL_STATE
    assert conversation.connection.closed
    conversation = Conversation()
    conversation.handshake("PLAIN")
    assert conversation.request(METADATA, 1) is None
    assert conversation.settle() is None and conversation.connection.closed


@pytest.mark.parametrize("key", [17, 36])
def test_unknown_versions_close_the_connection(key: int) -> None:
    conversation = Conversation()
    if key == 36:
        conversation.handshake("PLAIN")
    body = SaslHandshakeRequest() if key == 17 else SaslAuthenticateRequest()
    frame = encode_request(key, 0, 1, "me", body)[4:]
    assert conversation.frame(frame[:2] + b"\0\x09" + frame[4:]) is None
    conversation.settle()
    assert conversation.connection.closed


@pytest.mark.parametrize(
    "frame", [b"12345678", b"\0\x11\0\x01\0\0\0\x01\0\xff", bytes(8), b"\x60\x82" * 40]
)
def test_non_kafka_bytes_fail_authentication(frame: bytes) -> None:
    conversation = Conversation()
    assert conversation.frame(frame) is None
    conversation.settle()
    assert conversation.connection.closed and not conversation.authenticated


def test_frames_are_limited_before_authentication() -> None:
    conversation = Conversation()
    assert conversation.connection.max_frame == FRAME_BYTES_MAX_BEFORE_AUTHENTICATION == 524288


def test_disconnect_during_password_verification() -> None:
    conversation = Conversation()
    conversation.handshake("PLAIN")
    conversation.request(SaslAuthenticateRequest(auth_bytes=b"\0bob\0bob's"), 1)
    assert conversation.connection.waiting is not None
    conversation.connection.waiting.cancel()
    conversation.connection.closed = True
    conversation.loop.run_threads()
    assert not conversation.authenticated and conversation.connection.sent[1:] == []


def test_disconnect_during_the_failure_delay() -> None:
    conversation = Conversation()
    conversation.handshake("PLAIN")
    conversation.request(SaslAuthenticateRequest(auth_bytes=b"\0alice\0no"), 1)
    assert conversation.connection.waiting is not None and conversation.loop.timers
    conversation.connection.waiting.cancel()
    assert not conversation.loop.timers


def test_a_verified_password_is_cached_until_it_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    conversation = Conversation()
    conversation.authenticate("PLAIN", plain_client("bob", "bob's"))
    again = Conversation(users=conversation.users)
    again.handshake("PLAIN")
    body = SaslAuthenticateRequest(auth_bytes=b"\0bob\0bob's")
    assert again.request(body, 1) is not None
    assert again.principal == "User:bob"
    changed = Conversation(users=conversation.users)
    conversation.users.entity_changed("bob", {})
    assert changed.authenticate("PLAIN", plain_client("bob", "bob's")).error_code == 58


def test_an_internal_error_fails_authentication(caplog: pytest.LogCaptureFixture) -> None:
    conversation = Conversation()
    conversation.handshake("PLAIN")
    conversation.request(SaslAuthenticateRequest(auth_bytes=b"\0bob\0bob's"), 1)
    future, _ = conversation.loop.work[0]

    def fail() -> None:
        raise MemoryError

    conversation.loop.work = [(future, fail)]
    conversation.settle()
    assert conversation.connection.closed and not conversation.authenticated
    assert "Failed to verify credentials" in caplog.text


def test_no_password_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    for token in (
        b"\0alice\0s3cret",
        b"\0nobody\0s3cret",
        b"s3cret\0a\0s3cret\0",
        b"\0bob\0s3cret",
    ):
        conversation = Conversation()
        conversation.handshake("PLAIN")
        conversation.token(token)
    conversation = Conversation()
    conversation.authenticate("PLAIN", plain_client("bob", "bob's"))
    assert "authentication failed" in caplog.text
    assert "s3cret" not in caplog.text and "bob's" not in caplog.text


def test_names_cannot_forge_log_lines(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    conversation = Conversation()
    conversation.handshake("PLAIN")
    conversation.token(b"\0a\nINFO authenticated\0x")
    conversation = Conversation()
    conversation.handshake("GSS\nAPI")
    assert all("\n" not in record.getMessage() for record in caplog.records)


# -- re-authentication (KIP-368) --------------------------------------------------------------

LIFETIME = 60_000


def test_the_session_lifetime_is_reported_and_enforced() -> None:
    conversation = Conversation(max_session_ms=LIFETIME)
    response = conversation.authenticate("PLAIN", plain_client("alice", "alice's"))
    assert response.session_lifetime_ms == LIFETIME
    assert conversation.connection.service is conversation.authenticator
    conversation.loop.advance(LIFETIME / 1000 - 1)
    assert conversation.request(METADATA, 1) == SERVED
    conversation.loop.advance(1)
    assert conversation.request(METADATA, 1) is None
    assert conversation.connection.closed


class ExpiringToken:
    """A mechanism whose token is its own expiry time."""

    def respond(self, token: bytes) -> Reply:
        return Reply(b"", Identity("alice", int(token)))


@pytest.mark.parametrize("max_session_ms", [0, 90_000])
def test_a_session_ends_with_its_token(max_session_ms: int) -> None:
    conversation = Conversation(mechanisms={"TOKEN": ExpiringToken}, max_session_ms=max_session_ms)
    conversation.handshake("TOKEN")
    begun = conversation.clock.wall_ms()
    assert conversation.token(b"%d" % (begun + LIFETIME)).session_lifetime_ms == LIFETIME
    conversation.loop.advance(LIFETIME / 1000 - 1)
    assert conversation.request(METADATA, 1) == SERVED
    conversation.handshake("TOKEN")
    response = conversation.token(b"%d" % (begun + 2 * LIFETIME))
    assert response.session_lifetime_ms == LIFETIME + 1000
    conversation.loop.advance(LIFETIME / 1000)
    assert conversation.request(METADATA, 1) == SERVED
    conversation.loop.advance(1)
    assert conversation.request(METADATA, 1) is None
    assert conversation.connection.closed


def test_a_token_within_clock_skew_gets_a_zero_lifetime() -> None:
    conversation = Conversation(mechanisms={"TOKEN": ExpiringToken})
    conversation.handshake("TOKEN")
    response = conversation.token(b"%d" % (conversation.clock.wall_ms() - 1))
    assert (response.error_code, response.session_lifetime_ms) == (0, 0)
    assert conversation.request(METADATA, 1) is None
    assert conversation.connection.closed


def test_reauthentication_extends_the_session() -> None:
    conversation = Conversation(max_session_ms=LIFETIME)
    conversation.authenticate("SCRAM-SHA-512", scram_client("SCRAM-SHA-512", "bob", "bob's"))
    for _ in range(3):
        conversation.loop.advance(LIFETIME / 1000 + 5)  # allowed after expiry, if idle
        response = conversation.authenticate(
            "SCRAM-SHA-512", scram_client("SCRAM-SHA-512", "bob", "bob's")
        )
        assert response.session_lifetime_ms == LIFETIME
        assert conversation.request(METADATA, 1) == SERVED


def test_reauthentication_cannot_change_the_principal() -> None:
    conversation = Conversation(max_session_ms=LIFETIME)
    conversation.authenticate("PLAIN", plain_client("alice", "alice's"))
    conversation.loop.advance(10)
    response = conversation.authenticate("PLAIN", plain_client("bob", "bob's"))
    assert response.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
    assert "Cannot change principals during re-authentication" in response.error_message
    assert conversation.connection.closed and conversation.principal == "User:alice"


def test_reauthentication_cannot_change_the_mechanism() -> None:
    conversation = Conversation(max_session_ms=LIFETIME)
    conversation.authenticate("PLAIN", plain_client("bob", "bob's"))
    conversation.loop.advance(10)
    response = conversation.authenticate(
        "SCRAM-SHA-256", scram_client("SCRAM-SHA-256", "bob", "bob's")
    )
    assert response.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
    assert "re-authentication of mechanism 'PLAIN'" in response.error_message
    assert conversation.connection.closed


def test_failed_reauthentication_closes_the_connection() -> None:
    conversation = Conversation(max_session_ms=LIFETIME)
    conversation.authenticate("SCRAM-SHA-256", scram_client("SCRAM-SHA-256", "bob", "bob's"))
    conversation.loop.advance(10)
    response = conversation.authenticate(
        "SCRAM-SHA-256", scram_client("SCRAM-SHA-256", "bob", "no")
    )
    assert "during re-authentication due to" in response.error_message
    assert conversation.connection.closed


def test_reauthentication_is_limited_to_once_per_second() -> None:
    conversation = Conversation(max_session_ms=LIFETIME)
    conversation.authenticate("PLAIN", plain_client("alice", "alice's"))
    conversation.authenticate("PLAIN", plain_client("alice", "alice's"))
    conversation.loop.advance(0.5)
    assert conversation.request(SaslHandshakeRequest(mechanism="PLAIN"), 1) == SERVED
    assert conversation.dispatcher.served == [17]  # the dispatcher rejects it
    conversation.loop.advance(0.5)
    assert conversation.authenticate("PLAIN", plain_client("alice", "alice's")).error_code == 0


def test_other_requests_during_reauthentication_close_the_connection() -> None:
    conversation = Conversation(max_session_ms=LIFETIME)
    conversation.authenticate("PLAIN", plain_client("alice", "alice's"))
    conversation.loop.advance(10)
    conversation.handshake("PLAIN")
    assert conversation.request(METADATA, 1) is None
    conversation.settle()
    assert conversation.connection.closed


def test_without_session_expiry_a_handshake_goes_to_the_dispatcher() -> None:
    conversation = Conversation()
    conversation.authenticate("PLAIN", plain_client("alice", "alice's"))
    assert conversation.request(SaslHandshakeRequest(mechanism="PLAIN"), 1) == SERVED
