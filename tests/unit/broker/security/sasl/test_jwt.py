"""JWT validation and the OAUTHBEARER mechanism."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa, utils
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.broker.security.sasl import jwt
from kavka.broker.security.sasl.exchange import AuthenticationFailed, Reply
from kavka.broker.security.sasl.jwks import JwksCache, JwksError, parse_keys
from kavka.broker.security.sasl.oauthbearer import (
    OAuthBearerMechanism,
    SignedTokenValidator,
    UnsecuredTokenValidator,
)
from kavka.runtime.clock import ManualClock
from tests.support.jwt_samples import (
    CLAIMS,
    NOW,
    NOW_MS,
    OTHER_RSA_KEY,
    b64,
    document,
    first,
    part,
    rsa_entry,
    rsa_token,
    unsigned,
)
from tests.support.scale import scaled

EC_KEYS = {
    "ES256": (ec.generate_private_key(ec.SECP256R1()), "P-256", 32, hashes.SHA256()),
    "ES384": (ec.generate_private_key(ec.SECP384R1()), "P-384", 48, hashes.SHA384()),
    "ES512": (ec.generate_private_key(ec.SECP521R1()), "P-521", 66, hashes.SHA512()),
}


def ec_token(algorithm: str) -> str:
    key, _, size, digest = EC_KEYS[algorithm]
    text = unsigned({"alg": algorithm, "kid": algorithm}, CLAIMS)
    r, s = utils.decode_dss_signature(key.sign(text.encode(), ec.ECDSA(digest)))
    return f"{text}.{b64(r.to_bytes(size, 'big') + s.to_bytes(size, 'big'))}"


def ec_entry(algorithm: str) -> dict[str, object]:
    key, curve, size, _ = EC_KEYS[algorithm]
    numbers = key.public_key().public_numbers()
    return {
        "kty": "EC",
        "kid": algorithm,
        "crv": curve,
        "x": b64(numbers.x.to_bytes(size, "big")),
        "y": b64(numbers.y.to_bytes(size, "big")),
    }


KEYS = parse_keys(document(rsa_entry(), *map(ec_entry, EC_KEYS)))


def accept(text: str, rules: jwt.ClaimRules | None = None, keys: Any = KEYS) -> jwt.ValidatedToken:
    token = jwt.parse(text)
    jwt.verify(token, keys)
    return jwt.check_claims(token.claims, rules or jwt.ClaimRules(), NOW_MS)


def rejected(text: str, rules: jwt.ClaimRules | None = None, keys: Any = KEYS) -> str:
    with pytest.raises(jwt.TokenError) as error:
        accept(text, rules, keys)
    assert len(text) < 9 or text not in str(error.value)
    return str(error.value)


@pytest.mark.parametrize("algorithm", sorted(jwt.ALGORITHMS - {"EdDSA"}))
def test_every_algorithm(algorithm: str) -> None:
    token = ec_token(algorithm) if algorithm in EC_KEYS else rsa_token(algorithm)
    assert accept(token) == jwt.ValidatedToken("alice", (NOW + 60) * 1000)
    head, claims, signature = token.split(".")
    assert "signature" in rejected(f"{head}.{part({**CLAIMS, 'sub': 'root'})}.{signature}")
    assert rejected(f"{head}.{claims}.{signature[:-4]}")
    assert rejected(f"{head}.{claims}.")


@pytest.mark.parametrize("curve", ["Ed25519", "Ed448"])
def test_eddsa(curve: str) -> None:
    key = (ed25519.Ed25519PrivateKey if curve == "Ed25519" else ed448.Ed448PrivateKey).generate()
    entry = {"kty": "OKP", "crv": curve, "x": b64(key.public_key().public_bytes_raw())}
    keys = parse_keys(document(entry))
    text = unsigned({"alg": "EdDSA"}, CLAIMS)
    assert accept(f"{text}.{b64(key.sign(text.encode()))}", keys=keys).name == "alice"
    assert "signature" in rejected(f"{text}.{b64(key.sign(b'other'))}", keys=keys)


def test_ec_keys_may_have_padded_coordinates_and_private_members() -> None:
    x = EC_KEYS["ES256"][0].public_key().public_numbers().x
    keys = parse_keys(document({**ec_entry("ES256"), "x": b64(x.to_bytes(33)), "d": "AAAA"}))
    assert accept(ec_token("ES256"), keys=keys).name == "alice"


def test_weak_or_mismatched_algorithms_are_rejected() -> None:
    for algorithm in ("none", "None", "HS256", "RS1", ""):
        text = unsigned({"alg": algorithm, "kid": "r"}, CLAIMS)
        assert "not accepted" in rejected(f"{text}.{b64(b'x')}")
    # A key verifies only algorithms of its type, and only its "alg" if it has one.
    assert "no key" in rejected(rsa_token(kid="ES256"))
    only_512 = parse_keys(document(rsa_entry(alg="RS512")))
    assert "no key" in rejected(rsa_token(), keys=only_512)
    assert accept(rsa_token("RS512"), keys=only_512)


def test_keys_are_selected_by_id_or_all_tried() -> None:
    keys = parse_keys(document(rsa_entry(OTHER_RSA_KEY, kid="o"), rsa_entry()))
    assert accept(rsa_token(), keys=keys)
    assert "signature" in rejected(rsa_token(kid="o"), keys=keys)
    assert "no key" in rejected(rsa_token(kid="x"), keys=keys)
    assert accept(rsa_token(kid=None), keys=keys)


@pytest.mark.parametrize(
    ("claims", "rules", "message"),
    [
        ({"exp": None}, {}, "no exp claim"),
        ({"exp": NOW}, {}, "expired"),
        ({"exp": "soon"}, {}, "not a valid timestamp"),
        ({"exp": True}, {}, "not a valid timestamp"),
        ({"exp": float("inf")}, {}, "not a valid timestamp"),
        ({"exp": -5}, {}, "not a valid timestamp"),
        ({"nbf": NOW + 1}, {}, "not valid yet"),
        ({"iat": None}, {}, "no iat claim"),
        ({"iat": "now"}, {}, "not a valid timestamp"),
        ({"iat": NOW + 61}, {}, "before it becomes valid"),
        ({"nbf": NOW + 61}, {"skew_ms": 61_000}, "before it becomes valid"),
        ({"sub": None}, {}, "no sub claim"),
        ({"sub": "  "}, {}, "no sub claim"),
        ({"sub": 7}, {}, "no sub claim"),
        ({}, {"subject_claim": "name"}, "no name claim"),
        ({}, {"issuer": "me"}, "issuer"),
        ({"iss": "you"}, {"issuer": "me"}, "issuer"),
        ({}, {"audiences": ("a", "b")}, "audience"),
        ({"iss": 7}, {}, "iss claim is not a string"),
        ({"aud": ["c"]}, {"audiences": ("a", "b")}, "audience"),
        ({"aud": ["a", 1]}, {"audiences": ("a", "b")}, "audience"),
        ({"aud": "other-service"}, {}, "expected.audience is not set"),
        ({"aud": []}, {}, "expected.audience is not set"),
        ({"scope": " "}, {}, "empty or duplicate scope"),
        ({"scp": ["read", "read "]}, {"scope_claim": "scp"}, "empty or duplicate scope"),
        ({"scope": ["read", None]}, {}, "empty or duplicate scope"),
    ],
)
def test_invalid_claims(claims: Any, rules: Any, message: str) -> None:
    text = rsa_token(claims={**CLAIMS, **claims})
    assert message in rejected(text, jwt.ClaimRules(**rules))


@pytest.mark.parametrize(
    ("claims", "rules"),
    [
        ({"exp": NOW - 5, "iat": NOW - 9}, {"skew_ms": 6000}),
        ({"exp": NOW + 0.5}, {}),
        ({"nbf": NOW + 5, "iat": NOW + 5}, {"skew_ms": 5000}),
        ({"nbf": NOW, "iat": NOW + 9}, {}),
        ({"iss": "me", "aud": "a"}, {"issuer": "me", "audiences": ("b", "a")}),
        ({"aud": ["x", "b"]}, {"audiences": ("b",)}),
        ({"aud": None, "scope": "read write"}, {}),
        ({"scp": ["read", "write"], "scope": ""}, {"scope_claim": "scp"}),
        ({"scope": 1}, {}),
        ({"scope": ""}, {}),
        ({"sub": " alice\n"}, {}),
        ({"sub": None, "name": "alice"}, {"subject_claim": "name"}),
    ],
)
def test_valid_claims(claims: Any, rules: Any) -> None:
    assert accept(rsa_token(claims={**CLAIMS, **claims}), jwt.ClaimRules(**rules)).name == "alice"


@pytest.mark.parametrize(
    "text",
    [
        "",
        "a.b",
        "a.b.c.d",
        "..",
        f"{part([])}.{part(CLAIMS)}.",
        f"{part({'alg': 7})}.{part(CLAIMS)}.",
        f"{part({'alg': 'RS256', 'kid': 7})}.{part(CLAIMS)}.",
        f"{part({'alg': 'RS256', 'crit': ['x']})}.{part(CLAIMS)}.",
        f"{part({'alg': 'RS256'})}.{b64(b'[' * 50_000)}.",
        f"{part({'alg': 'RS256'})}.{b64(bytes([0xFF]))}.",
        f"{part({'alg': 'RS256'})}.é.",
        f"{part({'alg': 'RS256'})}.{'A' * 70_000}.",
        f"{part({'alg': 'RS256'})}.{part(CLAIMS)}.A",
    ],
)
def test_malformed_tokens(text: str) -> None:
    rejected(text)


@settings(deadline=None, max_examples=scaled(80))
@given(st.text(alphabet="eyJhbGciOiJSUzI1NiJ9.-_=", max_size=80))
def test_fuzzed_tokens_are_rejected(text: str) -> None:
    rejected(text)


def test_unusable_keys_are_skipped() -> None:
    entries = [
        rsa_entry(use="enc"),
        rsa_entry(key_ops=["sign"]),
        {**rsa_entry(), "n": "!"},
        {"kty": "oct", "k": "AAAA", "kid": "r"},
        {"kty": "EC", "crv": "P-256", "x": "AAAA", "y": "AAAA"},
        {**ec_entry("ES256"), "crv": "secp256k1"},
        rsa_entry(rsa.generate_private_key(65537, 1024)),
        rsa_entry(key_ops=7),
        rsa_entry(alg=["RS256"]),
        {"kty": "OKP", "crv": "X25519", "x": b64(bytes(32))},
        {},
    ]
    assert len(parse_keys(document(*entries, rsa_entry()))) == 1
    for bad in (document(*entries), b"", b"[]", b'{"keys":{}}', b'{"keys":[1]}', b"\xff"):
        with pytest.raises(JwksError):
            parse_keys(bad)


# -- unsecured tokens --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("claims", "rules", "message"),
    [
        ({"exp": NOW}, {}, "expired"),
        ({"iat": NOW + 1}, {}, "future"),
        ({"iat": NOW + 60}, {"skew_ms": 60_000}, "before it becomes valid"),
        ({"sub": " "}, {}, "no sub claim"),
        ({"scope": "read"}, {"required_scopes": ("read", "write")}, "scopes"),
        ({"scope": ""}, {"required_scopes": ("read",)}, "scopes"),
        ({"scope": 1}, {"required_scopes": ("read",)}, "scopes"),
        ({"iat": None, "aud": "other-service", "nbf": NOW + 9}, {}, None),
        ({"scope": "read write"}, {"required_scopes": ("write",)}, None),
        ({"scp": ["read"]}, {"scope_claim": "scp", "required_scopes": ("read",)}, None),
    ],
)
def test_unsecured_claims(claims: Any, rules: Any, message: str | None) -> None:
    def check() -> jwt.ValidatedToken:
        return jwt.check_unsecured_claims({**CLAIMS, **claims}, jwt.ClaimRules(**rules), NOW_MS)

    if message is None:
        assert check().name == "alice"
        return
    with pytest.raises(jwt.TokenError, match=message):
        check()


# -- the mechanism ------------------------------------------------------------------------------


def unsecured(claims: Mapping[str, object] = CLAIMS) -> str:
    return unsigned({"alg": "none"}, claims) + "."


def mechanism(rules: jwt.ClaimRules | None = None) -> OAuthBearerMechanism:
    clock = ManualClock(NOW_MS)
    return OAuthBearerMechanism(UnsecuredTokenValidator(rules or jwt.ClaimRules(), clock))


@pytest.mark.parametrize(
    "message",
    [
        first(unsecured()),
        first(unsecured(), "alice"),
        first(unsecured(), more="host=example.com\x01port=9092\x01"),
        first(unsecured()).replace(b"Bearer ", b"bEARER   "),
    ],
)
def test_a_valid_token_authenticates(message: bytes) -> None:
    reply = mechanism().respond(message)
    assert isinstance(reply, Reply) and reply.token == b""
    assert reply.identity is not None
    assert (reply.identity.name, reply.identity.expires_ms) == ("alice", (NOW + 60) * 1000)


def test_an_invalid_token_gets_an_error_challenge_and_then_fails() -> None:
    exchange = mechanism()
    reply = exchange.respond(first(unsecured({**CLAIMS, "exp": NOW - 1})))
    assert reply == Reply(b'{"status":"invalid_token"}')
    with pytest.raises(AuthenticationFailed) as failed:
        exchange.respond(b"\x01")
    assert failed.value.client_message == '{"status":"invalid_token"}'
    assert "expired" in str(failed.value)


def test_a_second_token_is_not_accepted() -> None:
    exchange = mechanism()
    exchange.respond(first("e30.e30."))
    with pytest.raises(AuthenticationFailed):
        exchange.respond(first(unsecured()))


def test_the_authorization_id_must_match_the_subject() -> None:
    with pytest.raises(AuthenticationFailed) as failed:
        mechanism().respond(first(unsecured(), "root"))
    assert failed.value.client_message is not None and "(root)" in failed.value.client_message


@pytest.mark.parametrize(
    "message",
    [
        b"",
        b"\x01",
        first(unsecured()).replace(b"n,", b"y,", 1),
        first(unsecured()).replace(b"auth=", b"Auth="),
        first(unsecured()).replace(b"Bearer", b"Basic"),
        first(unsecured())[:-1],
        first(unsecured()) + b"\x01",
        first(unsecured(), more="ho st=x\x01"),
        first(unsecured(), "a=b"),
        first(""),
        b"n,,\x01auth=Bearer \xff\x01\x01",
    ],
)
def test_malformed_initial_responses(message: bytes) -> None:
    with pytest.raises(AuthenticationFailed) as failed:
        mechanism().respond(message)
    assert failed.value.client_message is None


def test_signed_and_unsecured_validators_reject_each_others_tokens(tmp_path: Path) -> None:
    clock = ManualClock(NOW_MS)
    path = tmp_path / "my keys.json"
    path.write_bytes(document(rsa_entry()))
    keys = JwksCache(path.as_uri(), 60, 1, clock)
    keys.load()
    signed = SignedTokenValidator(keys, jwt.ClaimRules(), clock)
    assert signed(rsa_token()).name == "alice"
    with pytest.raises(jwt.TokenError):
        signed(unsecured())
    loose = UnsecuredTokenValidator(jwt.ClaimRules(), clock)
    for token in (rsa_token(), unsecured() + "AAAA", unsecured().replace(".", "..")):
        with pytest.raises(jwt.TokenError):
            loose(token)
