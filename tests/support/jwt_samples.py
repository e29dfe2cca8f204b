"""Signed JWTs, and helpers that build and load the key sets for them."""

import json
from base64 import urlsafe_b64encode
from collections.abc import Mapping

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from kavka.broker.security.sasl import settings
from kavka.broker.security.sasl.jwks import JwksCache
from kavka.config.broker import BrokerConfig
from kavka.config.jaas import LOGIN_MODULES
from kavka.runtime.clock import ManualClock

NOW_MS = 1_500_000_000_000
NOW = NOW_MS // 1000
CLAIMS = {"sub": "alice", "iat": NOW, "exp": NOW + 60}
RSA_KEY = rsa.generate_private_key(65537, 2048)
OTHER_RSA_KEY = rsa.generate_private_key(65537, 2048)
HASHES: Mapping[str, hashes.HashAlgorithm] = {
    "256": hashes.SHA256(),
    "384": hashes.SHA384(),
    "512": hashes.SHA512(),
}


def b64(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def part(body: object) -> str:
    return b64(json.dumps(body).encode())


def unsigned(header: Mapping[str, object], claims: Mapping[str, object]) -> str:
    return f"{part(header)}.{part(claims)}"


def rsa_token(
    algorithm: str = "RS256",
    claims: Mapping[str, object] = CLAIMS,
    key: rsa.RSAPrivateKey = RSA_KEY,
    **header: object,
) -> str:
    text = unsigned({"alg": algorithm, "kid": "r", **header}, claims)
    digest = HASHES[algorithm[2:]]
    pad: padding.AsymmetricPadding = padding.PKCS1v15()
    if algorithm.startswith("PS"):
        pad = padding.PSS(padding.MGF1(digest), digest.digest_size)
    return f"{text}.{b64(key.sign(text.encode(), pad, digest))}"


def rsa_entry(key: rsa.RSAPrivateKey = RSA_KEY, **more: object) -> dict[str, object]:
    numbers = key.public_key().public_numbers()
    size = (numbers.n.bit_length() + 7) // 8
    return {
        "kty": "RSA",
        "kid": "r",
        "use": "sig",
        "e": "AQAB",
        "n": b64(numbers.n.to_bytes(size, "big")),
        **more,
    }


def document(*entries: Mapping[str, object]) -> bytes:
    return json.dumps({"keys": entries}).encode()


def first(token: str, authzid: str = "", more: str = "") -> bytes:
    who = f"a={authzid}" if authzid else ""
    return f"n,{who},\x01{more}auth=Bearer {token}\x01\x01".encode()


def key_ids(url: str, jaas_options: str = "") -> list[str | None]:
    module = LOGIN_MODULES["OAUTHBEARER"]
    config = BrokerConfig(
        {
            "sasl.oauthbearer.jwks.endpoint.url": url,
            "sasl.jaas.config": f"{module} required {jaas_options};",
        }
    )
    keys = JwksCache(url, 60, 1, ManualClock(), settings.token_settings(config, "X").tls)
    keys.load()
    return [key.key_id for key in keys.keys]
