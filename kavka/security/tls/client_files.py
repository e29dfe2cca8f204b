"""Generates connection settings for a listener, in the format of each client library."""

import json
from collections.abc import Callable
from typing import Final, NamedTuple

from kavka.config.jaas import LOGIN_MODULES
from kavka.config.listeners import Endpoint


class Login(NamedTuple):
    """SASL credentials. The password defaults to a placeholder."""

    mechanism: str = "PLAIN"
    user: str = "access_user"
    password: str = "**********"


class Trust(NamedTuple):
    """The files that clients verify the broker with."""

    store: str  # path of client.truststore.jks
    password: str
    certificate: str  # path of ca.crt
    check_host_name: bool = True


class Target(NamedTuple):
    """The listener and credentials to generate settings for."""

    endpoint: Endpoint  # as advertised
    login: Login
    trust: Trust
    others: tuple[Endpoint, ...] = ()  # the same listener on the other brokers
    console: str = ""  # its URL, for Kavka's commands

    @property
    def encrypted(self) -> bool:
        """Whether the listener uses TLS."""
        return self.endpoint.protocol.endswith("SSL")

    @property
    def authenticated(self) -> bool:
        """Whether the listener requires SASL."""
        return self.endpoint.protocol.startswith("SASL_")

    @property
    def addresses(self) -> list[str]:
        """The bootstrap addresses."""
        return [
            f"[{each.host}]:{each.port}" if ":" in each.host else f"{each.host}:{each.port}"
            for each in (self.endpoint, *self.others)
        ]

    @property
    def servers(self) -> str:
        """The value of ``bootstrap.servers``."""
        return ",".join(self.addresses)


def java(target: Target) -> str:
    """Return ``client.properties`` for Java clients and tools."""
    lines = [f"bootstrap.servers={target.servers}"]
    if target.authenticated:
        login = target.login
        lines += [
            f"sasl.jaas.config={LOGIN_MODULES[login.mechanism]} required \\",
            f'username="{_jaas(login.user)}" \\',
            f'password="{_jaas(login.password)}";',
            f"sasl.mechanism={login.mechanism}",
        ]
    lines.append(f"security.protocol={target.endpoint.protocol}")
    if target.encrypted:
        check = "https" if target.trust.check_host_name else ""
        lines += [
            '# Paths are written with "/", also on Windows.',
            f"ssl.truststore.location={_slashes(target.trust.store)}",
            f"ssl.truststore.password={target.trust.password}",
            f"ssl.endpoint.identification.algorithm={check}",
        ]
    if target.console:  # other clients reject unknown keys
        lines.append(f"console.url={target.console}")
    return _escape_non_ascii("\n".join((*lines, "")))


def librdkafka(target: Target) -> str:
    """Return settings for librdkafka, which kcat and Confluent's clients use."""
    lines = [
        f"bootstrap.servers={target.servers}",
        f"security.protocol={target.endpoint.protocol.lower()}",
    ]
    if target.authenticated:
        login = target.login
        lines += [
            f"sasl.mechanism={login.mechanism}",
            f"sasl.username={login.user}",
            f"sasl.password={login.password}",
        ]
    if target.encrypted:
        check = "https" if target.trust.check_host_name else "none"
        lines += [
            f"ssl.ca.location={_slashes(target.trust.certificate)}",
            f"ssl.endpoint.identification.algorithm={check}",
        ]
    return "\n".join((*lines, ""))


def _keywords(target: Target) -> dict[str, object]:
    """Return the keyword arguments that kafka-python and aiokafka share."""
    values: dict[str, object] = {
        "bootstrap_servers": target.addresses,
        "security_protocol": target.endpoint.protocol,
    }
    if target.authenticated:
        login = target.login
        values |= {
            "sasl_mechanism": login.mechanism,
            "sasl_plain_username": login.user,
            "sasl_plain_password": login.password,
        }
    return values


def kafka_python(target: Target) -> str:
    """Return Python source with keyword arguments for kafka-python."""
    values = _keywords(target)
    if target.encrypted:
        values |= {
            "ssl_cafile": _slashes(target.trust.certificate),
            "ssl_check_hostname": target.trust.check_host_name,
        }
    body = "".join(f"    {name!r}: {value!r},\n" for name, value in values.items())
    return f"# KafkaProducer(**CLIENT), KafkaConsumer(**CLIENT)\nCLIENT = {{\n{body}}}\n"


def sarama(target: Target) -> str:
    """Return Go source that configures Sarama."""
    lines = [
        "package kafka",
        "",
        "import (",
        *(['\t"crypto/tls"', '\t"crypto/x509"', '\t"os"', ""] if target.encrypted else []),
        '\t"github.com/IBM/sarama"',
        ")",
        "",
        f"var Brokers = []string{{{', '.join(map(_go, target.addresses))}}}",
        "",
        "func Config() (*sarama.Config, error) {",
        "\tconfig := sarama.NewConfig()",
    ]
    if target.authenticated:
        login = target.login
        lines += [
            "\tconfig.Net.SASL.Enable = true",
            f"\tconfig.Net.SASL.Mechanism = {_go(login.mechanism)}",
            f"\tconfig.Net.SASL.User = {_go(login.user)}",
            f"\tconfig.Net.SASL.Password = {_go(login.password)}",
        ]
    if target.encrypted:
        skip = "false" if target.trust.check_host_name else "true"
        lines += [
            f"\tpem, err := os.ReadFile({_go(_slashes(target.trust.certificate))})",
            "\tif err != nil {",
            "\t\treturn nil, err",
            "\t}",
            "\troots := x509.NewCertPool()",
            "\troots.AppendCertsFromPEM(pem)",
            "\tconfig.Net.TLS.Enable = true",
            f"\tconfig.Net.TLS.Config = &tls.Config{{RootCAs: roots, InsecureSkipVerify: {skip}}}",
        ]
    return "\n".join((*lines, "\treturn config, nil", "}", ""))


def aiokafka(target: Target) -> str:
    """Return Python source with keyword arguments for aiokafka."""
    values = _keywords(target)
    lines = ["# AIOKafkaProducer(**CLIENT), AIOKafkaConsumer(**CLIENT)"]
    settings = [f"    {name!r}: {value!r}," for name, value in values.items()]
    if target.encrypted:
        lines += [
            "import ssl",
            "",
            "from aiokafka.helpers import create_ssl_context",
            "",
            f"CONTEXT = create_ssl_context(cafile={_slashes(target.trust.certificate)!r})",
            f"CONTEXT.check_hostname = {target.trust.check_host_name}",
            "# From Python 3.13, a CA would otherwise need a key usage extension.",
            "CONTEXT.verify_flags &= ~ssl.VERIFY_X509_STRICT",
        ]
        settings.append("    'ssl_context': CONTEXT,")
    return "\n".join((*lines, "CLIENT = {", *settings, "}", ""))


def kafkajs(target: Target) -> str:
    """Return JavaScript source that creates a KafkaJS client."""
    lines = ["const { Kafka } = require('kafkajs')"]
    settings = [f"  brokers: {json.dumps(target.addresses)},"]
    if target.encrypted:
        lines.append("const { readFileSync } = require('fs')")
        settings += [
            "  ssl: {",
            f"    ca: [readFileSync({json.dumps(_slashes(target.trust.certificate))})],",
        ]
        if not target.trust.check_host_name:
            settings.append("    checkServerIdentity: () => undefined,")
        settings.append("  },")
    if target.authenticated:
        login = target.login
        sasl = {"mechanism": login.mechanism.lower(), "username": login.user}
        settings.append(f"  sasl: {json.dumps({**sasl, 'password': login.password})},")
    return "\n".join((*lines, "", "module.exports = new Kafka({", *settings, "})", ""))


FORMS: Final[tuple[tuple[str, Callable[[Target], str]], ...]] = (
    ("java-{}.properties", java),
    ("librdkafka-{}.conf", librdkafka),
    ("kafka-python-{}.py", kafka_python),
    ("aiokafka-{}.py", aiokafka),
    ("sarama-{}.go", sarama),
    ("kafkajs-{}.js", kafkajs),
)
"""The files to generate: each name template, with the function that renders the content.

A template has a placeholder for the listener's port.
"""


def _slashes(path: str) -> str:
    return path.replace("\\", "/")


def _escape_non_ascii(text: str) -> str:
    """Escape non-ASCII characters, because Java reads properties files as ISO 8859-1."""

    def units(character: str) -> str:
        code = character.encode("utf-16-be").hex()
        return "".join(f"\\u{code[at : at + 4]}" for at in range(0, len(code), 4))

    return "".join(each if each.isascii() else units(each) for each in text)


def _jaas(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\\", "\\\\")


def _go(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
