"""JSON Web Tokens as OAUTHBEARER tokens (RFC 7519 and 7515; KIP-255, KIP-768).

PyJWT verifies signatures and is imported on first use. The claim rules are Kafka's, which differ
from PyJWT's. Only asymmetric algorithms are accepted, each with a key of its own type, which rules
out "none" and the use of a public key as an HMAC secret.
"""

import binascii
import json
import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes

_TOKEN_CHARACTERS_MAX: Final = 64 * 1024
_PART: Final = re.compile(r"[A-Za-z0-9_-]*")
_JAVA_WHITESPACE: Final = "".join(map(chr, range(0x21)))  # the characters of Java's trim()

RSA_ALGORITHMS: Final = frozenset({"RS256", "RS384", "RS512", "PS256", "PS384", "PS512"})
ALGORITHMS: Final = RSA_ALGORITHMS | {"ES256", "ES384", "ES512", "EdDSA"}


class TokenError(Exception):
    """A token was rejected. The message never quotes the token."""


class Token(NamedTuple):
    """A parsed token. Its content is untrusted until :func:`verify` has passed."""

    algorithm: str
    key_id: str | None
    claims: Mapping[str, Any]
    signed: bytes
    signature: bytes


class VerificationKey(NamedTuple):
    """A public key and the algorithms that it may verify."""

    key_id: str | None
    algorithms: frozenset[str]
    public: "PublicKeyTypes"


class ClaimRules(NamedTuple):
    """Requirements on a token's claims, from the ``sasl.oauthbearer.*`` settings."""

    subject_claim: str = "sub"
    scope_claim: str = "scope"
    audiences: Sequence[str] = ()
    """The accepted audiences. A token's ``aud`` claim must name one of these audiences.

    If no audience is configured, a token must not have an ``aud`` claim.
    """
    issuer: str | None = None
    required_scopes: Sequence[str] = ()
    skew_ms: int = 0


class ValidatedToken(NamedTuple):
    """The principal name and expiry time of an accepted token."""

    name: str
    expires_ms: int | None


# -- parsing ----------------------------------------------------------------------------------


def parse(text: str) -> Token:
    """Parse a token in compact serialization. Raises TokenError."""
    if len(text) > _TOKEN_CHARACTERS_MAX:
        raise TokenError("the token is too long")
    parts = text.split(".")
    if len(parts) != 3 or not all(_PART.fullmatch(part) for part in parts):
        raise TokenError("the token does not consist of three base64url parts")
    header = _object(parts[0], "header")
    algorithm, key_id = header.get("alg"), header.get("kid")
    if not isinstance(algorithm, str) or not (key_id is None or isinstance(key_id, str)):
        raise TokenError("the token's header has no valid alg or kid")
    if "crit" in header:
        raise TokenError("the token's header requires an unsupported extension (crit)")
    return Token(
        algorithm,
        key_id,
        _object(parts[1], "payload"),
        f"{parts[0]}.{parts[1]}".encode(),
        base64url_decode(parts[2]),
    )


def base64url_decode(text: str) -> bytes:
    """Decode unpadded base64url strictly. Raises TokenError."""
    try:
        return binascii.a2b_base64(
            text.replace("-", "+").replace("_", "/") + "=" * (-len(text) % 4), strict_mode=True
        )
    except binascii.Error:
        raise TokenError("a part of the token is not valid base64url") from None


def _object(text: str, part: str) -> dict[str, Any]:
    try:
        value = json.loads(base64url_decode(text))
    except ValueError, RecursionError:
        raise TokenError(f"the token's {part} is not valid JSON") from None
    if not isinstance(value, dict):
        raise TokenError(f"the token's {part} is not a JSON object")
    return value


# -- claims -----------------------------------------------------------------------------------


def check_claims(claims: Mapping[str, Any], rules: ClaimRules, now_ms: int) -> ValidatedToken:
    """Validate the claims of a signed token. Raises TokenError.

    The rules are those of Kafka's ``OAuthBearerValidatorCallbackHandler``.
    """
    expires_ms = _expiry(claims, rules, now_ms)
    issued_ms = _time(claims, "iat")
    if issued_ms is None:
        raise TokenError("the token has no iat claim")
    begins_ms = _time(claims, "nbf") or 0
    if now_ms + rules.skew_ms < begins_ms:
        raise TokenError("the token is not valid yet")
    if expires_ms < max(issued_ms, begins_ms):
        raise TokenError("the token expires before it becomes valid")
    for name in ("iss", "jti"):
        if not isinstance(claims.get(name), str | None):
            raise TokenError(f"the token's {name} claim is not a string")
    if rules.issuer is not None and claims.get("iss") != rules.issuer:
        raise TokenError("the token's issuer does not match sasl.oauthbearer.expected.issuer")
    _check_audience(claims.get("aud"), rules)
    _check_scope(claims.get(rules.scope_claim), rules)
    return ValidatedToken(_subject(claims, rules).strip(_JAVA_WHITESPACE), expires_ms)


def _check_scope(claim: object, rules: ClaimRules) -> None:
    # Keycloak issues an empty string to a client without scopes.
    if claim == "" or not isinstance(claim, str | list):
        return
    scopes = claim if isinstance(claim, list) else [claim]
    names = {each.strip() for each in scopes if isinstance(each, str)}
    if "" in names or len(names) < len(scopes):
        raise TokenError(f"the token's {rules.scope_claim} claim has an empty or duplicate scope")


def check_unsecured_claims(
    claims: Mapping[str, Any], rules: ClaimRules, now_ms: int
) -> ValidatedToken:
    """Validate claims as Kafka's ``OAuthBearerUnsecuredValidatorCallbackHandler`` does."""
    expires_ms = _expiry(claims, rules, now_ms)
    issued_ms = _time(claims, "iat")
    if issued_ms is not None and now_ms + rules.skew_ms < issued_ms:
        raise TokenError("the token was issued in the future")
    if issued_ms is not None and expires_ms <= issued_ms:
        raise TokenError("the token expires before it becomes valid")
    scope = claims.get(rules.scope_claim)
    scopes = scope.split() if isinstance(scope, str) else _strings(scope)
    if not set(rules.required_scopes) <= set(scopes):
        raise TokenError("the token lacks required scopes")
    return ValidatedToken(_subject(claims, rules), expires_ms)


def _check_audience(audience: object, rules: ClaimRules) -> None:
    """Reject a token whose audience does not include this broker (RFC 7519, 4.1.3)."""
    if audience is None and not rules.audiences:
        return
    if not rules.audiences:
        raise TokenError(
            "the token has an aud claim, but sasl.oauthbearer.expected.audience is not set"
        )
    named = audience if isinstance(audience, list) else [audience]
    if len(_strings(named)) < len(named) or not set(rules.audiences) & set(_strings(named)):
        raise TokenError("the token's audience is not in sasl.oauthbearer.expected.audience")


def _expiry(claims: Mapping[str, Any], rules: ClaimRules, now_ms: int) -> int:
    expires_ms = _time(claims, "exp")
    if expires_ms is None:
        raise TokenError("the token has no exp claim")
    if now_ms - rules.skew_ms >= expires_ms:
        raise TokenError("the token has expired")
    return expires_ms


def _subject(claims: Mapping[str, Any], rules: ClaimRules) -> str:
    subject = claims.get(rules.subject_claim)
    if not isinstance(subject, str) or not subject.strip():
        raise TokenError(f"the token has no {rules.subject_claim} claim")
    return subject


def _time(claims: Mapping[str, Any], name: str) -> int | None:
    value = claims.get(name)
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < 2**53:
        raise TokenError(f"the token's {name} claim is not a valid timestamp")
    return int(value * 1000)


def _strings(value: object) -> list[str]:
    values = value if isinstance(value, list) else [value]
    return [each for each in values if isinstance(each, str)]


# -- signatures -------------------------------------------------------------------------------


def verify(token: Token, keys: Sequence[VerificationKey]) -> None:
    """Verify the signature with the keys that match the token's algorithm and key id.

    Raises TokenError.
    """
    if token.algorithm not in ALGORITHMS:
        raise TokenError(f"the token's algorithm {token.algorithm[:20]!r} is not accepted")
    candidates = [
        key
        for key in keys
        if token.algorithm in key.algorithms and token.key_id in (None, key.key_id)
    ]
    if not candidates:
        raise UnknownKey("no key in the JWKS matches the token's kid and alg")
    if not any(_signed_by(token, key) for key in candidates):
        raise TokenError("the token's signature is invalid")


class UnknownKey(TokenError):
    """No key matches the token; a JWKS refresh may provide one."""


def _signed_by(token: Token, key: VerificationKey) -> bool:
    from jwt import get_algorithm_by_name

    return get_algorithm_by_name(token.algorithm).verify(token.signed, key.public, token.signature)
