"""A removed credential ends its sessions and logins in every order of events, and no others."""

import base64

import pytest

from kavka.broker.requests.apis import offered_versions
from kavka.broker.security.authentication import Authentication
from kavka.broker.security.tokens import DelegationTokenCache, Principal
from kavka.config.broker import BrokerConfig
from kavka.config.jaas import LOGIN_MODULES
from kavka.protocol.messages.k36_sasl_authenticate import SaslAuthenticateRequest
from kavka.protocol.sasl import scram
from kavka.runtime.clock import ManualClock
from tests.unit.broker.security.sasl.harness import (
    Conversation,
    FakeLoop,
    plain_client,
    scram_client,
)

SHA_256, SHA_512 = "SCRAM-SHA-256", "SCRAM-SHA-512"
BOB = Principal("User", "bob")


class Broker:
    """The authentication state of a broker, whose user bob has the password ``old``."""

    def __init__(self, ends_sessions="true", settings=None):
        clock = ManualClock()
        self.loop = FakeLoop(clock)
        config = BrokerConfig(
            {"sasl.sessions.end.with.password": ends_sessions, **(settings or {})}
        )
        self.authentication = Authentication(config, clock, self.loop, offered_versions("latest"))
        self.tokens = DelegationTokenCache("master", 10**9, 10**9, clock, bytes)
        self.connections = []
        self.authentication.watch_users(self, self.connections)
        self.store({SHA_256: "old"})

    def subscribe(self, entity_type, listener):
        self._listener = listener

    def store(self, passwords):
        credentials = {
            name: scram.create_credential(scram.MECHANISMS[name], password, b"salt", 4096)
            for name, password in passwords.items()
        }
        self._listener("bob", {k: scram.render_credential(v) for k, v in credentials.items()})

    def connect(self, **options):
        users = self.authentication.users
        conversation = Conversation(users=users, tokens=self.tokens, **options)
        self.connections.append(conversation.connection)
        return conversation

    def log_in(self, mechanism, password, **options):
        conversation = self.connect(**options)
        assert conversation.authenticate(mechanism, client(mechanism, password)).error_code == 0
        return conversation

    def survivors(self):
        self.loop.advance(1.0)
        return [not each.closed for each in self.connections]


def client(mechanism, password):
    if mechanism == "PLAIN":
        return plain_client("bob", password)
    return scram_client(mechanism, "bob", password)


@pytest.mark.parametrize("mechanism", ["PLAIN", SHA_256])
def test_only_the_sessions_of_the_old_password_end(mechanism):
    broker = Broker()
    for _ in range(2):  # PLAIN finds the password in its cache the second time
        broker.log_in(mechanism, "old")
    broker.store({SHA_256: "new"})
    broker.log_in(mechanism, "new")
    assert not any(each.closed for each in broker.connections), "the change needs its response"
    assert broker.survivors() == [False, False, True]


@pytest.mark.parametrize("setting", ["true", "false"])
@pytest.mark.parametrize("mechanism", ["PLAIN", SHA_256])
def test_a_deletion_ends_sessions(setting, mechanism):
    broker = Broker(setting)
    broker.log_in(mechanism, "old")
    broker.store({})
    assert not broker.connections[0].closed, "the deletion needs its response"
    assert broker.survivors() == [False]


def test_by_default_only_the_deletion_of_the_last_credential_ends_sessions():
    broker = Broker("false")
    broker.log_in(SHA_256, "old")
    broker.store({SHA_256: "new", SHA_512: "new"})
    broker.log_in(SHA_256, "new")
    broker.store({SHA_512: "new"})
    assert broker.survivors() == [True, True]
    broker.store({})
    assert broker.survivors() == [False, False]


def test_a_recreated_user_keeps_only_the_new_sessions():
    broker = Broker("false")
    _, renewed = (broker.log_in(SHA_256, "old", max_session_ms=60_000) for _ in range(2))
    broker.store({})
    broker.store({SHA_256: "new"})
    assert renewed.authenticate(SHA_256, client(SHA_256, "new")).error_code == 0
    broker.log_in(SHA_256, "new")
    assert broker.survivors() == [False, True, True]


def test_a_deletion_ends_a_session_that_has_reauthenticated():
    broker = Broker("false")
    conversation = broker.log_in(SHA_256, "old", max_session_ms=60_000)
    assert conversation.authenticate(SHA_256, client(SHA_256, "old")).error_code == 0
    broker.store({})
    assert broker.survivors() == [False]


@pytest.mark.parametrize(
    ("own_user", "own_listener", "survives"),
    [("bob", "SASL", True), ("bob", "OTHER", False), ("broker", "SASL", False)],
)
def test_a_deletion_spares_only_the_logins_of_brokers(own_user, own_listener, survives):
    login = f'{LOGIN_MODULES[SHA_256]} required username="{own_user}" password="old";'
    settings = {
        "zookeeper.connect": "zk",
        "listeners": "SASL://h:1,OTHER://h:2",
        "listener.security.protocol.map": "SASL:SASL_PLAINTEXT,OTHER:SASL_PLAINTEXT",
        "inter.broker.listener.name": own_listener,
        "sasl.mechanism.inter.broker.protocol": SHA_256,
        "sasl.jaas.config": login,
    }
    broker = Broker("false", settings)
    broker.log_in(SHA_256, "old")
    broker.store({})
    assert broker.survivors() == [survives]


def test_a_deletion_spares_the_session_of_a_removed_delegation_token():
    broker = Broker("false")
    broker.tokens.replace("id", broker.tokens.issue("id", BOB, BOB, [], 0))
    secret = base64.b64encode(broker.tokens.hmac_of("id")).decode()
    login = broker.connect().authenticate(SHA_256, scram_client(SHA_256, "id", secret, token=True))
    assert login.error_code == 0
    broker.tokens.replace("id", None)
    broker.store({})
    assert broker.survivors() == [True]


def test_a_new_user_and_a_new_mechanism_end_no_session():
    broker = Broker()
    broker.connect()  # from now on the broker parses the users
    broker.store({})
    broker.store({SHA_256: "old"})
    broker.log_in("PLAIN", "old")
    broker.log_in(SHA_256, "old")
    broker.store({SHA_256: "old", SHA_512: "other"})
    assert broker.survivors() == [True, True, True]


def test_each_mechanism_has_its_own_sessions():
    broker = Broker()
    broker.store({SHA_256: "old", SHA_512: "other"})
    for login in ((SHA_256, "old"), ("PLAIN", "old"), (SHA_512, "other"), ("PLAIN", "other")):
        broker.log_in(*login)
    broker.store({SHA_512: "other"})
    assert broker.survivors() == [False, False, True, True]


@pytest.mark.parametrize("setting", ["true", "false"])
def test_a_jaas_user_of_the_same_name_keeps_its_session(setting):
    broker = Broker(setting)
    broker.log_in("PLAIN", "listed", jaas_users={"bob": "listed"})
    broker.store({})
    assert broker.survivors() == [True]


def test_the_latest_reauthentication_decides():
    broker = Broker()
    before, after = (broker.log_in(SHA_256, "old", max_session_ms=60_000) for _ in range(2))
    assert before.authenticate(SHA_256, client(SHA_256, "old")).error_code == 0
    broker.store({SHA_256: "new"})
    assert after.authenticate(SHA_256, client(SHA_256, "new")).error_code == 0
    assert broker.survivors() == [False, True]


@pytest.mark.parametrize("setting", ["true", "false"])
def test_a_scram_login_does_not_outlast_its_password(setting):
    broker = Broker(setting)
    conversation, bob = broker.connect(), client(SHA_256, "old")
    conversation.handshake(SHA_256)
    proof = bob.next(conversation.token(bob.first()).auth_bytes)
    broker.store({})
    broker.loop.advance(5.0)
    assert conversation.token(proof) is None
    assert conversation.connection.closed and not conversation.authenticated


def test_a_plain_login_does_not_outlast_its_password():
    broker = Broker()
    conversation = broker.connect()
    conversation.handshake("PLAIN")
    conversation.request(SaslAuthenticateRequest(auth_bytes=client("PLAIN", "old").first()), 2)
    broker.store({SHA_256: "new"})
    assert conversation.settle() is None
    assert conversation.connection.closed and not conversation.authenticated


def test_a_login_does_not_outlast_its_delegation_token():
    broker = Broker()
    broker.tokens.replace("id", broker.tokens.issue("id", BOB, BOB, [], 0))
    secret = base64.b64encode(broker.tokens.hmac_of("id")).decode()
    conversation, bob = broker.connect(), scram_client(SHA_256, "id", secret, token=True)
    conversation.handshake(SHA_256)
    proof = bob.next(conversation.token(bob.first()).auth_bytes)
    broker.tokens.replace("id", None)
    assert conversation.token(proof) is None
    assert conversation.connection.closed and not conversation.authenticated
