"""A dynamic SASL setting without a listener's prefix applies to new connections."""

from kavka.broker.embed import EmbeddedBroker
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from kavka.protocol.messages.k44_incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from tests.unit.broker.security.sasl.harness import connect

SETTINGS = {
    "listeners": "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "SCRAM-SHA-512",
}


def offered(broker: EmbeddedBroker) -> list[str]:
    with connect(broker, "SASL_PLAINTEXT") as client:
        request = SaslHandshakeRequest(mechanism="SCRAM-SHA-512")
        return list(client.call(request, SaslHandshakeResponse, 1).mechanisms)


def test_mechanisms_are_changed_without_a_prefix() -> None:
    both = ["SCRAM-SHA-256", "SCRAM-SHA-512"]
    change = AlterableConfig(
        name="sasl.enabled.mechanisms", config_operation=0, value=",".join(both)
    )
    resource = AlterConfigsResource(resource_type=4, resource_name="1", configs=[change])
    with EmbeddedBroker(SETTINGS) as broker, connect(broker, "PLAINTEXT") as admin:
        assert offered(broker) == ["SCRAM-SHA-512"]
        request = IncrementalAlterConfigsRequest(resources=[resource])
        assert not admin.call(request, IncrementalAlterConfigsResponse, 0).responses[0].error_code
        assert offered(broker) == both
