"""Adds a SASL_SSL listener to any broker, with the same user and the same kind of key."""

from typing import Final

from bench.brokers import Broker
from tests.support import secured
from tests.support.broker_process import free_port
from tests.support.tls_broker import generate, values

USER: Final = "bench"


class Secured:
    """A broker's SASL_SSL listener and its client settings. Create it before the broker starts."""

    def __init__(self, broker: Broker) -> None:
        address = f"127.0.0.1:{free_port()}"
        settings = broker.settings
        for name in ("listeners", "advertised.listeners"):
            if name in settings:
                settings[name] += f",SASL_SSL://{address}"
        settings["listener.security.protocol.map"] = (
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL"
        )
        settings["sasl.enabled.mechanisms"] = "PLAIN"
        settings["listener.name.sasl_ssl.plain.sasl.jaas.config"] = secured.jaas([USER])
        certs = broker.directory / "certs"
        generate(certs)
        settings.update(values(certs / "server.tls.properties"))

        authority, password = str(certs / "ca.crt"), secured.secret(USER)
        login = "org.apache.kafka.common.security.plain.PlainLoginModule required"
        common = {
            "bootstrap.servers": address,
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": "PLAIN",
        }
        self.librdkafka = {
            **common,
            "ssl.ca.location": authority,
            "sasl.username": USER,
            "sasl.password": password,
        }
        self.java = {
            **common,
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": authority,
            "sasl.jaas.config": f'{login} username="{USER}" password="{password}";',
        }
