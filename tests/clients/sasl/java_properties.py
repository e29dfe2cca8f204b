"""The SASL properties of Java clients."""

from collections.abc import Callable

from tests.clients.sasl.conftest import PASSWORD, USER, quoted

SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
OAUTH_MODULE = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
FileOf = Callable[[str], str]


def escaped(value: str) -> str:
    """Escape a value for a properties file."""
    return value.replace("\\", "\\\\")


def scram_file(mechanism: str, user: str = USER, password: str = PASSWORD, extra: str = "") -> str:
    return f"""\
security.protocol=SASL_PLAINTEXT
sasl.mechanism={mechanism}
sasl.jaas.config={SCRAM_MODULE} required \\
  username={escaped(quoted(user))} \\
  password={escaped(quoted(password))}{extra};
"""
