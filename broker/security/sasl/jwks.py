"""JSON Web Key Sets (RFC 7517): fetching, parsing and refreshing the keys that sign tokens."""

import asyncio
import json
from collections.abc import Mapping
from string import punctuation
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urljoin, urlsplit

from kavka.broker.security.sasl.jwt import (
    RSA_ALGORITHMS,
    TokenError,
    VerificationKey,
    base64url_decode,
)
from kavka.config.option import ConfigError
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from concurrent.futures import Executor

    from kavka.runtime.clock import Clock
    from kavka.security.tls.context import Options

log = get_logger("kavka.security")

_DOCUMENT_BYTES_MAX: Final = 1 << 20
_WAIT_SECONDS: Final = 10.0
_REQUEST_SECONDS: Final = 30.0
_RETRY_SECONDS: Final = 2.0  # while there are no keys
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_REDIRECTS_MAX: Final = 10
_RSA_BITS_MIN: Final = 2048
# For each curve: its algorithm, and the size of a coordinate in bytes.
_EC_CURVES: Final = {"P-256": ("ES256", 32), "P-384": ("ES384", 48), "P-521": ("ES512", 66)}


class JwksError(Exception):
    """A JWKS document cannot be fetched or has no usable key."""


class InvalidJwksSetting(JwksError):
    """The broker's own settings or files are at fault, so waiting for the server cannot help."""


class JwksCache:
    """The keys of one JWKS endpoint. A failed refresh keeps the previous ``keys``."""

    def __init__(
        self,
        url: str,
        refresh_seconds: float,
        backoff_seconds: float,
        clock: "Clock",
        tls: "Options | None" = None,
    ) -> None:
        """Create a cache for the signing keys at ``url``, without fetching them yet.

        The keys are refreshed every ``refresh_seconds``. A token that is signed with an unknown key
        triggers an earlier refresh, at most once per ``backoff_seconds``. ``tls`` configures HTTPS
        connections, which by default trust the system's CAs.
        """
        self.keys: list[VerificationKey] = []
        self.failure = ""  # why there are no keys
        self._url = url
        self._tls = tls
        self._refresh_seconds = refresh_seconds
        self._backoff_seconds = backoff_seconds
        self._clock = clock
        self._fetched_at = float("-inf")
        self._fetching: asyncio.Future[list[VerificationKey]] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._executor: Executor | None = None

    def load(self) -> None:
        """Fetch the keys for the first time. *Blocks*. Raises JwksError."""
        self.keys = self._fetch_keys()
        self._fetched_at = self._clock.monotonic()

    def start(self, executor: "Executor") -> None:
        """Start refreshing periodically on ``executor``."""
        self._executor = executor
        self._schedule()

    def stop(self) -> None:
        """Stop refreshing."""
        self._executor = None
        if self._timer is not None:
            self._timer.cancel()

    def refresh_early(self) -> None:
        """Refresh the keys in the background, at most once per ``backoff_seconds``."""
        if self._clock.monotonic() - self._fetched_at >= self._backoff_seconds:
            self._refresh()

    def _schedule(self) -> None:
        seconds = self._refresh_seconds if self.keys else min(self._refresh_seconds, _RETRY_SECONDS)
        self._timer = asyncio.get_running_loop().call_later(seconds, self._on_timer)

    def _on_timer(self) -> None:
        self._schedule()
        self._refresh()

    def _refresh(self) -> None:
        if self._executor is None or self._fetching is not None:
            return
        loop = asyncio.get_running_loop()
        self._fetched_at = self._clock.monotonic()
        self._fetching = loop.run_in_executor(self._executor, self._fetch_keys)
        self._fetching.add_done_callback(self._on_fetched)

    def _on_fetched(self, future: "asyncio.Future[list[VerificationKey]]") -> None:
        self._fetching = None
        if future.cancelled():
            return
        try:
            keys = future.result()
        except JwksError as error:
            self.note_failure(error)
            return
        if not self.keys:
            log.info("Fetched the JWKS, and began to accept OAUTHBEARER tokens")
        self.keys, self.failure = keys, ""

    def note_failure(self, error: JwksError) -> None:
        """Log a failed fetch. The frequent retries without keys log each reason once."""
        failure = f"OAUTHBEARER tokens are rejected until the JWKS can be fetched: {error}"
        if self.keys:
            log.warning("JWKS refresh failed, keeping the previous keys: %s", error)
        elif failure != self.failure:
            self.failure = failure
            log.error("%s", failure)

    def _fetch_keys(self) -> list[VerificationKey]:
        try:
            return parse_keys(_fetch(self._url, self._tls))
        except JwksError as error:
            is_remote = self._url.lower().startswith(("http://", "https://"))
            kind = type(error) if is_remote else InvalidJwksSetting
            raise kind(f"sasl.oauthbearer.jwks.endpoint.url {self._url}: {error}") from None


# -- fetching ----------------------------------------------------------------------------------


def _fetch(url: str, tls: "Options | None") -> bytes:
    from ssl import SSLCertVerificationError
    from urllib.request import url2pathname

    try:
        parts = urlsplit(url)
        if parts.scheme in ("http", "https"):
            return _download(url, tls)
        if parts.scheme != "file":
            raise JwksError("the URL must start with https://, http:// or file://")
        with open(url2pathname(parts.path), "rb") as file:
            document = file.read(_DOCUMENT_BYTES_MAX + 1)
    except ConfigError as error:
        raise InvalidJwksSetting(
            f"invalid TLS option in sasl.jaas.config: {error.message}"
        ) from None
    except SSLCertVerificationError as error:
        raise JwksError(
            f"the server's certificate is not trusted ({error.verify_message}); for a private "
            'CA, add ssl.truststore.location="FILE" to the OAUTHBEARER sasl.jaas.config'
        ) from None
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise JwksError(f"the document cannot be read: {reason}") from None
    if len(document) > _DOCUMENT_BYTES_MAX:
        raise JwksError(f"the document is larger than {_DOCUMENT_BYTES_MAX} bytes")
    return document


def _download(url: str, tls: "Options | None") -> bytes:
    """Return the document at ``url``. As in Java, a redirect cannot switch to another scheme."""
    from kavka.runtime.http_client import HttpClient, Origin, proxy_for, target_of
    from kavka.security.tls.context import client_context

    scheme = urlsplit(url).scheme
    # Built for each fetch, which picks up a replaced trust store.
    context = client_context(tls).context if tls is not None and scheme == "https" else None
    for _ in range(_REDIRECTS_MAX + 1):
        origin = Origin.of(url)
        if origin.scheme != scheme:
            raise JwksError(f"the server redirects from {scheme} to {origin.scheme}")
        client = HttpClient(origin, timeout=_WAIT_SECONDS, tls=context, proxy=proxy_for(origin))
        with client.deadline(_REQUEST_SECONDS):
            response = client.send("GET", target_of(url))
            if 200 <= response.status < 300:
                return client.read(response, _DOCUMENT_BYTES_MAX)
        location = response.getheader("Location")
        if response.status not in _REDIRECTS or not location:
            raise JwksError(f"the server responded with HTTP status {response.status}")
        url = urljoin(url, quote(location, safe=punctuation, encoding="latin-1"))
    raise JwksError(f"the server redirects more than {_REDIRECTS_MAX} times")


# -- parsing -----------------------------------------------------------------------------------


def parse_keys(document: bytes) -> list[VerificationKey]:
    """Return the signature keys of a JWKS document, skipping unusable entries.

    Raises JwksError if the document has no usable key.
    """
    try:
        entries = json.loads(document)["keys"]
    except ValueError, KeyError, TypeError, RecursionError:
        raise JwksError('the document is not a JSON object with "keys"') from None
    if not isinstance(entries, list):
        raise JwksError('"keys" is not a list')
    keys = [key for entry in entries if isinstance(entry, dict) and (key := _parse_key(entry))]
    if not keys:
        raise JwksError(
            f"the document has no signature key of type RSA (at least {_RSA_BITS_MIN} bits), "
            "EC or OKP"
        )
    return keys


def _parse_key(entry: Mapping[str, Any]) -> VerificationKey | None:
    from jwt import PyJWK, PyJWTError

    try:
        if entry.get("use", "sig") != "sig" or "verify" not in entry.get("key_ops", ["verify"]):
            return None
        members, algorithms = _public_members(entry)
        public = PyJWK(members, min(algorithms)).key
        if members["kty"] == "RSA" and public.key_size < _RSA_BITS_MIN:
            return None
        if entry.get("alg") is not None:
            algorithms &= {entry["alg"]}
    except PyJWTError, TokenError, ValueError, KeyError, TypeError, AttributeError, OverflowError:
        return None
    key_id = entry.get("kid")
    return VerificationKey(key_id if isinstance(key_id, str) else None, algorithms, public)


def _public_members(entry: Mapping[str, Any]) -> tuple[dict[str, Any], frozenset[str]]:
    """Return a JWK without its private members, and the algorithms that its type allows."""
    from jwt.utils import base64url_encode

    def number(name: str, size: int = 0) -> str:
        value = base64url_decode(entry[name])
        if size:  # some issuers drop or add leading zeros, which Kafka accepts and PyJWT does not
            value = int.from_bytes(value).to_bytes(size)
        return base64url_encode(value).decode()

    match entry["kty"]:
        case "RSA":
            return {"kty": "RSA", "n": number("n"), "e": number("e")}, RSA_ALGORITHMS
        case "EC":
            algorithm, size = _EC_CURVES[entry["crv"]]
            point = {"x": number("x", size), "y": number("y", size)}
            return {"kty": "EC", "crv": entry["crv"], **point}, frozenset({algorithm})
        case "OKP":
            return {"kty": "OKP", "crv": entry["crv"], "x": number("x")}, frozenset({"EdDSA"})
    raise ValueError("unsupported key type")
