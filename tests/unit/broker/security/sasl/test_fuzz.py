"""Property tests: arbitrary input never crashes or authenticates, and failure is final."""

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from kavka.broker.security.sasl import oauthbearer
from kavka.broker.security.sasl.exchange import (
    AuthenticationFailed,
    BlockingStep,
    Exchange,
    Identity,
    IllegalSaslState,
    Reply,
    State,
    UnsupportedMechanism,
)
from kavka.broker.security.sasl.jwt import TokenError, ValidatedToken
from kavka.protocol.headers import encode_request
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest
from kavka.protocol.messages.k36_sasl_authenticate import SaslAuthenticateRequest
from tests.support.scale import scaled
from tests.unit.broker.security.sasl.harness import Conversation, plain_client, scram_client

MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "GSSAPI", ""]


def reject_token(text: str) -> ValidatedToken:
    raise TokenError("none is accepted")


def fragments(*texts: bytes) -> st.SearchStrategy[bytes]:
    """Return a strategy that mixes protocol fragments with random bytes."""
    fragment = st.one_of(st.sampled_from(texts), st.binary(max_size=6))
    return st.lists(fragment, max_size=12).map(b"".join)


PLAIN_TOKENS = fragments(b"\0", b"bob", b"alice", b"nobody", b"wrong", b"\xff")
SCRAM_TOKENS = fragments(
    b"n,", b",", b"n=bob", b"n=nobody", b"r=", b"abc", b"server-nonce-1", b"c=biws", b"p=",
    b"AAAA", b"=2C", b"a=bob", b"tokenauth=true", b"i=4096", b"m=", b"y,", b"p=tls-unique",
)  # fmt: skip
OAUTH_TOKENS = fragments(
    b"n,", b",", b"\x01", b"auth=", b"Bearer ", b"e30.e30.", b"a=bob", b"host=x", b"=2C"
)
TOKENS = st.one_of(PLAIN_TOKENS, SCRAM_TOKENS, OAUTH_TOKENS, st.binary(max_size=80))


def request(
    number: int, message: SaslHandshakeRequest | SaslAuthenticateRequest, version: int
) -> bytes:
    key = message.API_KEY
    assert key is not None
    return encode_request(key, version, number, "fuzz", message)[4:]


FRAMES = st.one_of(
    st.builds(
        lambda mechanism, version: request(1, SaslHandshakeRequest(mechanism=mechanism), version),
        st.sampled_from(MECHANISMS),
        st.integers(0, 1),
    ),
    st.builds(
        lambda token, version: request(2, SaslAuthenticateRequest(auth_bytes=token), version),
        TOKENS,
        st.integers(0, 2),
    ),
    st.binary(max_size=64),
    st.builds(
        lambda head, tail: head + tail,
        st.sampled_from([b"\0\x12\0\0", b"\0\x12\0\x03", b"\0\x24\0\x01", b"\0\x03\0\x01"]),
        st.binary(max_size=40),
    ),
)


@settings(max_examples=scaled(150), deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(FRAMES, max_size=8))
def test_fuzzed_frames_never_authenticate(frames: list[bytes]) -> None:
    conversation = fuzzed_conversation()
    for frame in frames:
        conversation.frame(frame)
        conversation.settle()
        if conversation.connection.closed:
            break
    assert not conversation.authenticated
    assert not conversation.dispatcher.served


@settings(max_examples=scaled(150), deadline=None)
@given(st.sampled_from(MECHANISMS[:4]), st.integers(0, 1), st.lists(TOKENS, min_size=1, max_size=4))
def test_fuzzed_tokens_never_authenticate(
    mechanism: str, version: int, tokens: list[bytes]
) -> None:
    conversation = fuzzed_conversation()
    conversation.handshake(mechanism, version)
    for token in tokens:
        if version:
            conversation.token(token)
        else:
            conversation.raw(token)
        if conversation.connection.closed:
            break
    assert not conversation.authenticated


def fuzzed_conversation() -> Conversation:
    conversation = Conversation()
    conversation.authenticator._exchange._mechanisms["OAUTHBEARER"] = lambda: (
        oauthbearer.OAuthBearerMechanism(  # type: ignore[index]
            reject_token
        )
    )
    return conversation


@settings(max_examples=scaled(60), deadline=None)
@given(st.sampled_from(["SCRAM-SHA-256", "SCRAM-SHA-512"]), st.data())
def test_changing_one_byte_of_a_scram_proof_message_fails(
    mechanism: str, data: st.DataObject
) -> None:
    conversation = Conversation()
    client = scram_client(mechanism, "bob", "bob's")
    conversation.handshake(mechanism)
    response = conversation.token(client.first())
    final = client.next(response.auth_bytes)
    assert final is not None
    index = data.draw(st.integers(0, len(final) - 1))
    byte = data.draw(st.integers(0, 255).filter(lambda b: b != final[index]))
    # This includes base64's unused bits and the nonce prefix, which only the proof protects.
    conversation.token(final[:index] + bytes([byte]) + final[index + 1 :])
    assert not conversation.authenticated and conversation.connection.closed


@settings(max_examples=scaled(60), deadline=None)
@given(
    st.one_of(st.sampled_from(["alice", "dora", "bob", "carol@x"]), st.text(min_size=1)),
    st.one_of(st.sampled_from(["alice's", "d", "bob's", "carol's"]), st.text(min_size=1)),
)
def test_only_the_correct_password_authenticates(user: str, password: str) -> None:
    conversation = Conversation(jaas_users={"dora": "d"})
    conversation.authenticate("PLAIN", plain_client(user, password))
    right = {"alice": "alice's", "dora": "d", "bob": "bob's", "carol@x": "carol's"}
    assert conversation.authenticated == (right.get(user) == password)


class ExchangeMachine(RuleBasedStateMachine):
    """Compares an exchange with a model of which requests are valid in each state."""

    def __init__(self) -> None:
        super().__init__()
        self.steps = 0
        self.exchange = Exchange({"TWO": lambda: TwoSteps(self)})
        self.versions = False
        self.chosen = False
        self.failed = False

    @rule()
    def request_versions(self) -> None:
        valid = not (self.versions or self.chosen or self.failed)
        try:
            self.exchange.versions_sent()
        except IllegalSaslState:
            assert not valid
            self.failed = True
        else:
            assert valid
            self.versions = True

    @rule(mechanism=st.sampled_from(["TWO", "OTHER"]), version=st.integers(0, 1))
    def handshake(self, mechanism: str, version: int) -> None:
        valid = not (self.chosen or self.failed)
        try:
            self.exchange.handshake(mechanism, version)
        except IllegalSaslState:
            assert not valid
            self.failed = True
        except UnsupportedMechanism:
            assert valid and mechanism == "OTHER"
            self.failed = True
        else:
            assert valid and mechanism == "TWO"
            self.chosen = True

    @precondition(lambda self: self.steps < 2)
    @rule(good=st.booleans())
    def send_token(self, good: bool) -> None:
        valid = self.chosen and not self.failed
        try:
            step = self.exchange.token(b"good" if good else b"bad")
        except IllegalSaslState:
            assert not valid
            self.failed = True
        except AuthenticationFailed:
            assert valid and not good
            self.failed = True
        else:
            assert valid and good
            if isinstance(step, BlockingStep):
                step = self.exchange.finish_step(step, step.compute())
            self.exchange.take(step)

    @invariant()
    def state_matches_model(self) -> None:
        if self.failed:
            assert self.exchange.state is State.FAILED
        elif self.steps == 2:
            assert self.exchange.state is State.COMPLETE
            assert self.exchange.session is not None
        else:
            assert self.exchange.session is None
            assert self.exchange.state not in (State.COMPLETE, State.FAILED)


class TwoSteps:
    """A mechanism that needs two valid tokens; the second involves a blocking step."""

    def __init__(self, machine: ExchangeMachine) -> None:
        self._machine = machine

    def respond(self, token: bytes) -> Reply | BlockingStep:
        if token != b"good":
            raise AuthenticationFailed("bad")
        self._machine.steps += 1
        if self._machine.steps < 2:
            return Reply(b"more")
        return BlockingStep(lambda: "alice", lambda name: Reply(b"", Identity(name)))


TestExchange = ExchangeMachine.TestCase
TestExchange.settings = settings(max_examples=scaled(60), stateful_step_count=12, deadline=None)
