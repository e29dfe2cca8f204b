"""DescribeCertificates (private API): the certificate chains and trusted CAs of TLS listeners."""

from typing import TYPE_CHECKING, Final

from kavka.broker.requests.deferred import respond_in_task
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30009_describe_certificates import (
    DescribeCertificatesRequest,
    DescribeCertificatesResponse,
    ListenerCertificates,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Pending, Request
    from kavka.broker.security.tls.settings import TlsSettings
    from kavka.config.broker import BrokerConfig

_LOCATION: Final = "ssl.keystore.location"
_TEXT: Final = "ssl.keystore.key"


def handle(broker: "Broker", request: "Request", body: DescribeCertificatesRequest) -> "Pending":
    require_cluster(broker, request, Operation.CLUSTER_ACTION)
    return respond_in_task(broker, _describe(broker))


def error_response(
    code: ErrorCode, body: DescribeCertificatesRequest
) -> DescribeCertificatesResponse:
    return DescribeCertificatesResponse(error_code=code)


async def _describe(broker: "Broker") -> DescribeCertificatesResponse:
    await broker.tls.settled()
    staging = await broker.loop.run_in_executor(None, broker.tls.staging)
    return DescribeCertificatesResponse(
        seal=staging.seal.public,
        directory=staging.directory,
        listeners=await broker.loop.run_in_executor(
            None, _listeners, broker.config, broker.tls.in_use()
        ),
    )


def _listeners(config: "BrokerConfig", in_use: "list[TlsSettings]") -> list[ListenerCertificates]:
    without_overrides = config.with_dynamic(config.dynamic_default, {})
    listeners = []
    for live in in_use:
        name, loaded = live.listener, live.loaded
        override = config.dynamic_broker.get(f"listener.name.{name.lower()}.{_LOCATION}", "")
        listeners.append(
            ListenerCertificates(
                listener=name,
                of_brokers=live.of_brokers,
                replaced=override.strip() in live.files,
                as_text=config.listener_value(name, _TEXT) is not None,
                chains=list(loaded.chains),
                built_in=_chains(without_overrides, name),
                trusted=list(loaded.trusted),
                required=[each.certificate for each in loaded.required],
            )
        )
    return listeners


def _chains(config: "BrokerConfig", listener: str) -> list[bytes]:
    from kavka.config.option import ConfigError
    from kavka.security.tls.context import chains_of, options_of

    try:
        return chains_of(options_of(config, listener))
    except ConfigError:  # a file was removed after loading; the listener keeps what it loaded
        return []
