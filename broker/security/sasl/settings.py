"""The SASL settings of one listener (KIP-86, KIP-103, KIP-368)."""

from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.broker.security.sasl.jwt import ClaimRules
from kavka.config.jaas import JaasEntry
from kavka.config.option import ConfigError, Value
from kavka.config.security_table import UNSECURED_TOKENS
from kavka.security.credentials import JAAS_CONFIG, jaas_entry

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.security.tls.context import Options

PLAIN: Final = "PLAIN"
OAUTHBEARER: Final = "OAUTHBEARER"

_UNSECURED_VALIDATOR: Final = "unsecuredValidator"


def enabled_mechanisms(config: "BrokerConfig", listener: str) -> list[str]:
    """Return the listener's mechanisms. Raises ConfigError if there is none."""
    value = config.listener_value(listener, "sasl.enabled.mechanisms")
    assert isinstance(value, tuple)
    names = list(dict.fromkeys(value))
    if not names:
        raise ConfigError(
            "sasl.enabled.mechanisms",
            f"sasl.enabled.mechanisms is empty, but listener {listener} needs a mechanism",
        )
    return names


def max_session_ms(config: "BrokerConfig", listener: str, mechanism: str) -> int:
    """Return the maximum session lifetime for a mechanism; 0 means unlimited."""
    value = config.listener_value(listener, "connections.max.reauth.ms", mechanism)
    assert isinstance(value, int)
    return value


class TokenSettings(NamedTuple):
    """OAUTHBEARER validation settings. Without ``jwks_url``, tokens are unsecured."""

    rules: ClaimRules
    jwks_url: str | None
    refresh_seconds: float
    backoff_seconds: float
    tls: "Options | None" = None
    """TLS options for an HTTPS ``jwks_url``; None for the defaults."""


def has_token_validator(config: "BrokerConfig", listener: str) -> bool:
    """Return whether the listener's settings say how OAUTHBEARER tokens are validated."""
    names = ("sasl.oauthbearer.jwks.endpoint.url", "sasl.server.callback.handler.class")
    return any(config.listener_value(listener, name, OAUTHBEARER) for name in names)


def token_settings(config: "BrokerConfig", listener: str) -> TokenSettings:
    """Return the listener's OAUTHBEARER settings.

    Raises ConfigError unless a JWKS URL or Kafka's unsecured validator is configured.
    """

    def value(name: str) -> Value:
        return config.listener_value(listener, f"sasl.oauthbearer.{name}", OAUTHBEARER)

    def text(name: str) -> str | None:
        found = value(name)
        assert found is None or isinstance(found, str)
        return found or None

    def number(name: str) -> int:
        found = value(name)
        assert isinstance(found, int)
        return found

    refresh = number("jwks.endpoint.refresh.ms") / 1000
    interval = number("jwks.endpoint.retry.backoff.ms") / 1000
    handler = config.listener_value(listener, "sasl.server.callback.handler.class", OAUTHBEARER)
    if handler == UNSECURED_TOKENS:
        rules = _unsecured_rules(jaas_entry(config, listener, OAUTHBEARER))
        return TokenSettings(rules, None, refresh, interval)
    url = text("jwks.endpoint.url")
    if url is None:
        raise ConfigError(
            "sasl.oauthbearer.jwks.endpoint.url",
            f"OAUTHBEARER on listener {listener} needs sasl.oauthbearer.jwks.endpoint.url, the "
            "URL of the issuer's signing keys",
        )
    audiences = value("expected.audience")
    assert isinstance(audiences, tuple)
    rules = ClaimRules(
        subject_claim=text("sub.claim.name") or "sub",
        scope_claim=text("scope.claim.name") or "scope",
        audiences=audiences,
        issuer=text("expected.issuer"),
        skew_ms=number("clock.skew.seconds") * 1000,
    )
    tls = None
    if url.lower().startswith("https:"):
        tls = _jwks_tls_options(jaas_entry(config, listener, OAUTHBEARER))
    return TokenSettings(rules, url, refresh, interval, tls)


def _jwks_tls_options(entry: JaasEntry | None) -> "Options | None":
    """Return the TLS options for fetching the JSON Web Key Set (JWKS) over HTTPS.

    As in Kafka, these options are taken from the ``ssl.*`` options of the JAAS entry.
    """
    if entry is None or not any(name.startswith("ssl.") for name in entry.options):
        return None
    from kavka.security.tls.context import Options

    def text(name: str) -> str | None:
        return entry.options.get(f"ssl.{name}") or None

    def items(name: str) -> tuple[str, ...]:
        return tuple((text(name) or "").replace(",", " ").split())

    return Options(
        key_store=text("keystore.location"),
        key_store_password=text("keystore.password"),
        key_password=text("key.password"),
        key_text=text("keystore.key"),
        chain_text=text("keystore.certificate.chain"),
        trust_store=text("truststore.location"),
        trust_store_password=text("truststore.password"),
        trust_text=text("truststore.certificates"),
        client_auth="none",
        versions=items("enabled.protocols") or ("TLSv1.2", "TLSv1.3"),
        suites=items("cipher.suites"),
        check_host_name=True,  # Kafka's HTTPS client has no switch for this either
        strict=False,
    )


def _unsecured_rules(entry: JaasEntry | None) -> ClaimRules:
    options = {} if entry is None else entry.options

    def option(name: str, default: str) -> str:
        return options.get(_UNSECURED_VALIDATOR + name) or default

    skew = option("AllowableClockSkewMs", "0")
    if not (skew.isascii() and skew.isdigit() and len(skew) < 10):
        raise ConfigError(
            JAAS_CONFIG,
            f"{_UNSECURED_VALIDATOR}AllowableClockSkewMs of {JAAS_CONFIG} must be a number",
        )
    return ClaimRules(
        subject_claim=option("PrincipalClaimName", "sub"),
        scope_claim=option("ScopeClaimName", "scope"),
        required_scopes=option("RequiredScope", "").split(),
        skew_ms=int(skew),
    )
