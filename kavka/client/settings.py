"""Client configuration in Kafka's properties format, and connections built from it.

Files written for Kafka's tools work unchanged: the setting names, line continuations and JAAS
syntax are Java's, and stores may be JKS, PKCS12 or PEM. Settings unrelated to connecting are
ignored. :mod:`kavka.client.client_file` also reads librdkafka's files.
"""

import asyncio
import base64
import json
import re
import secrets
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import unquote, urlsplit

from kavka.client.connection import DEFAULT_TIMEOUT, ClusterClient, Connector
from kavka.config import jaas, properties
from kavka.config.option import ConfigError
from kavka.config.text_files import TextError, read_text
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.sasl.client import (
    OAuthBearerClient,
    PlainClient,
    SaslClient,
    SaslClientError,
    ScramClient,
)
from kavka.protocol.sasl.scram import MECHANISMS
from kavka.wire_client import PLAINTEXT, BrokerAddress, BrokerClient, ClientSecurity

if TYPE_CHECKING:
    from ssl import SSLContext

    from kavka.security.tls.context import LoadedContext, Options

CLIENT_ID: Final = "kavka"
DEFAULT_SERVERS: Final = "127.0.0.1:9092"
ADDITIONAL_AUTHORITIES: Final = "ssl.additional.certificates"
"""The private property with CAs in PEM format that are trusted along with the system's."""
_PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
_BEARER: Final = "OAUTHBEARER"
_SERVER: Final = re.compile(r"(?:[A-Za-z][A-Za-z0-9_]*://)?(?:\[([^\]]+)\]|([^:\[\]/\s]*)):(\d+)")
_FILE_BYTES_MAX: Final = 1 << 20
_CONNECT_SECONDS: Final = 10.0
_NONCE_BYTES: Final = 20
_CLAIM: Final = "unsecuredLoginStringClaim_"
_TOKEN_URL: Final = "sasl.oauthbearer.token.endpoint.url"


class ClientSettings(NamedTuple):
    """Bootstrap servers and security settings. The ``repr`` contains no secrets."""

    servers: tuple[tuple[str, int], ...]
    protocol: str
    mechanism: str
    login: jaas.JaasEntry | None
    values: dict[str, str]  # all settings in the file

    def __repr__(self) -> str:
        return f"<ClientSettings {self.protocol} {self.servers}>"

    @property
    def encrypted(self) -> bool:
        return self.protocol.endswith("SSL")

    @property
    def authenticated(self) -> bool:
        return self.protocol.startswith("SASL_")

    @property
    def user_and_password(self) -> tuple[str, str] | None:
        options = self.login.options if self.login is not None else {}
        if "username" in options and "password" in options:
            return options["username"], options["password"]
        return None


def read_file(path: str) -> dict[str, str]:
    """Read a file of Java properties. Raises ConfigError."""
    return parse_file(path, read_file_text(path))


def read_file_text(path: str) -> str:
    """Read and decode a properties file. Raises ConfigError."""
    try:
        with open(path, "rb") as file:
            data = file.read(_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError("", f"Cannot read {path}: {error.strerror}") from None
    if len(data) > _FILE_BYTES_MAX:
        raise ConfigError("", f"{path} is too large for a client properties file")
    try:
        return properties.decode(data)
    except properties.PropertiesError as error:
        raise ConfigError("", f"Cannot parse {path}: {error}") from None


def parse_file(path: str, text: str) -> dict[str, str]:
    """Parse the text of the properties file at ``path``. Raises ConfigError."""
    try:
        return {each.name: each.value for each in properties.parse(text)}
    except properties.PropertiesError as error:
        raise ConfigError("", f"Cannot parse {path}: {error}") from None


def parse_servers(text: str) -> tuple[tuple[str, int], ...]:
    """Parse ``host:port,host:port``. Raises ConfigError."""
    servers = []
    for each in filter(None, map(str.strip, text.split(","))):
        match = _SERVER.fullmatch(each)
        if match is None or not 0 < int(match[3]) < 65536:
            raise ConfigError("bootstrap.servers", f"Invalid address {each}. Use HOST:PORT")
        servers.append((match[1] or match[2] or "localhost", int(match[3])))
    if not servers:
        raise ConfigError("bootstrap.servers", "No address was given. Use HOST:PORT")
    return tuple(servers)


def parse_settings(values: Mapping[str, str], servers: str | None = None) -> ClientSettings:
    """Validate Kafka client properties, and return them as :class:`ClientSettings`.

    If ``servers`` is given, it overrides ``bootstrap.servers``. Raises ConfigError with a message
    that says what to change.
    """
    values = {name: value.strip() for name, value in values.items()}
    protocol = values.get("security.protocol", "PLAINTEXT").upper()
    if protocol not in _PROTOCOLS:
        raise ConfigError(
            "security.protocol",
            f"Invalid security.protocol={protocol}. Expected one of {', '.join(_PROTOCOLS)}",
        )
    mechanism, login = "", None
    if protocol.startswith("SASL_"):
        mechanism = values.get("sasl.mechanism", "GSSAPI").upper()
        login = _login(mechanism, values)
    return ClientSettings(
        parse_servers(servers or values.get("bootstrap.servers") or DEFAULT_SERVERS),
        protocol,
        mechanism,
        login,
        values,
    )


def _login(mechanism: str, values: Mapping[str, str]) -> jaas.JaasEntry:
    known = ("PLAIN", *MECHANISMS, _BEARER)
    if mechanism not in known:
        origin = "" if "sasl.mechanism" in values else " (the default, since it is not set)"
        raise ConfigError(
            "sasl.mechanism",
            f"Invalid sasl.mechanism={mechanism}{origin}. Expected one of {', '.join(known)}",
        )
    text = values.get("sasl.jaas.config")
    if not text and mechanism == _BEARER:  # a token file needs no JAAS options
        text = f"{jaas.LOGIN_MODULES[_BEARER]} required;"
    if not text:
        raise ConfigError(
            "sasl.jaas.config",
            f"sasl.mechanism={mechanism} requires sasl.jaas.config with a username, or "
            "sasl.username and sasl.password",
        )
    try:
        entry = jaas.parse_one(text)
    except jaas.JaasError as error:
        raise ConfigError("sasl.jaas.config", f"sasl.jaas.config: {error}") from None
    missing = [name for name in ("username", "password") if name not in entry.options]
    if mechanism != _BEARER and missing:
        raise ConfigError(
            "sasl.jaas.config", f'sasl.jaas.config is missing {" and ".join(missing)}="…"'
        )
    return entry


# -- connections ----------------------------------------------------------------------------


def open_cluster(settings: ClientSettings, *, timeout: float = DEFAULT_TIMEOUT) -> ClusterClient:
    """Return a client for these settings. It connects on first use."""
    return ClusterClient(
        settings.servers, connector(settings), timeout=timeout, verifies_cluster=True
    )


def connector(settings: ClientSettings) -> Connector:
    """Return a function that opens connections with these settings."""
    context: SSLContext | None = None
    client_id = settings.values.get("client.id") or CLIENT_ID

    async def connect(address: BrokerAddress) -> BrokerClient:
        nonlocal context
        if settings.encrypted and context is None:
            context = await asyncio.to_thread(tls_context, settings)  # key derivation is slow
        security = PLAINTEXT
        if settings.protocol != "PLAINTEXT":
            security = ClientSecurity(
                tls=None if context is None else lambda: context,
                check_hostname=verifies_hostname(settings.values),
                handshake=_handshake(settings) if settings.authenticated else None,
            )
        return await BrokerClient.connect(
            address,
            client_id,
            request_timeout=DEFAULT_TIMEOUT,
            connect_timeout=_CONNECT_SECONDS,
            security=security,
        )

    return connect


def _handshake(settings: ClientSettings) -> Callable[[BrokerClient], Awaitable[None]]:
    from kavka.wire_client import authenticate

    async def log_in(connection: BrokerClient) -> None:
        try:
            await authenticate(connection, settings.mechanism, sasl_client(settings))
        except SaslClientError as error:
            assert settings.login is not None
            name = settings.login.options.get("username")
            subject = f"{name!r}" if name else "the token"
            raise KafkaError(
                ErrorCode.SASL_AUTHENTICATION_FAILED,
                f"Cannot authenticate {subject} with {settings.mechanism}: {error}",
            ) from None

    return log_in


def sasl_client(settings: ClientSettings) -> SaslClient:
    """Return a SASL client for one authentication exchange.

    Raises ConfigError if the mechanism is OAUTHBEARER and no token is available.
    """
    assert settings.login is not None
    options = settings.login.options
    if settings.mechanism == _BEARER:
        return OAuthBearerClient(_token(settings))
    username, password = options["username"], options["password"]
    if settings.mechanism == "PLAIN":
        return PlainClient(username, password)
    return ScramClient(
        MECHANISMS[settings.mechanism],
        username,
        password,
        secrets.token_urlsafe(_NONCE_BYTES),
        token=options.get("tokenauth", "").lower() == "true",
    )


def _token(settings: ClientSettings) -> str:
    """Return the OAUTHBEARER token from the configured file.

    If no file is configured, build an unsigned test token from the claims in the JAAS options.
    """
    assert settings.login is not None
    url = settings.values.get(_TOKEN_URL)
    if url:
        parts = urlsplit(url)
        if parts.scheme != "file":
            raise ConfigError(
                _TOKEN_URL,
                f"{_TOKEN_URL} must be a file URL. Save the token to a file and use file:///PATH",
            )
        try:
            return read_text(unquote(parts.path), _FILE_BYTES_MAX).strip()
        except TextError as error:
            raise ConfigError(_TOKEN_URL, f"Cannot read the token from {url}: {error}") from None
    options = settings.login.options
    claims: dict[str, object] = {
        name.removeprefix(_CLAIM): value
        for name, value in options.items()
        if name.startswith(_CLAIM)
    }
    if not claims:
        raise ConfigError(
            _TOKEN_URL, f"OAUTHBEARER requires a token. Set {_TOKEN_URL}=file:///PATH"
        )
    now = int(time.time())
    lifetime = int(options.get("unsecuredLoginLifetimeSeconds", "3600"))
    parts_of_token = ({"alg": "none"}, {"iat": now, "exp": now + lifetime, **claims})
    return "".join(f"{_encoded(part)}." for part in parts_of_token)


def _encoded(part: Mapping[str, object]) -> str:
    return base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=")


# -- TLS ------------------------------------------------------------------------------------


def verifies_hostname(values: Mapping[str, str]) -> bool:
    """Return whether host name verification is enabled."""
    return bool(values.get("ssl.endpoint.identification.algorithm", "https"))


def has_trust_store(values: Mapping[str, str]) -> bool:
    """Return whether the settings trust their own CAs instead of the system's."""
    return bool(values.get("ssl.truststore.location") or values.get("ssl.truststore.certificates"))


def tls_context(settings: ClientSettings) -> "SSLContext":
    """Build the client's TLS context. Raises ConfigError.

    *Blocks* while reading and decrypting the key store and the trust store.
    """
    return load_tls(settings).context


def load_tls(settings: ClientSettings) -> "LoadedContext":
    """Return the client's TLS context with its certificates. *Blocks*. Raises ConfigError."""
    from kavka.security.tls.context import client_context

    loaded = client_context(_tls_options(settings.values))
    add_authorities(loaded.context, settings.values)
    return loaded


def add_authorities(context: "SSLContext", values: Mapping[str, str]) -> None:
    """Let a context that trusts the system's CAs also trust those that the settings add."""
    if values.get(ADDITIONAL_AUTHORITIES) and not has_trust_store(values):
        context.load_verify_locations(cadata=values[ADDITIONAL_AUTHORITIES])


def _tls_options(values: Mapping[str, str]) -> "Options":
    from kavka.security.tls.context import Options

    def text(name: str) -> str | None:
        return values.get(name) or None

    def members(name: str, default: str = "") -> tuple[str, ...]:
        return tuple(filter(None, map(str.strip, values.get(name, default).split(","))))

    return Options(
        key_store=text("ssl.keystore.location"),
        key_store_password=text("ssl.keystore.password"),
        key_password=text("ssl.key.password"),
        key_text=text("ssl.keystore.key"),
        chain_text=text("ssl.keystore.certificate.chain"),
        trust_store=text("ssl.truststore.location"),
        trust_store_password=text("ssl.truststore.password"),
        trust_text=text("ssl.truststore.certificates"),
        client_auth="none",
        versions=members("ssl.enabled.protocols", "TLSv1.2,TLSv1.3"),
        suites=members("ssl.cipher.suites"),
        check_host_name=verifies_hostname(values),
        strict=False,
    )
